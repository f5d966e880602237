//! `holdfast fs acl` and `access`: show, change and explain who may use a file.

use std::ffi::{OsStr, OsString};

use bytes::Bytes;
use clap::{ArgGroup, Args};
use client::{Client, printable};
use serde_json::json;
use wire::{JobName, v1};

use super::path;
use crate::accounts::{require_group, require_user, resolve_group, resolve_user};
use crate::commands::cluster::job;
use crate::ui::{Output, Row, row, text};
use crate::{CliError, Invocation, Result};

/// Arguments of `fs acl`.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("change").multiple(true))]
pub struct Arguments {
    /// File or directory
    path: OsString,
    /// Set an entry, such as group:finance=write, user:carl=read or everyone=none
    #[arg(long, value_name = "WHO=LEVEL", value_parser = parse_entry, group = "change")]
    set: Vec<v1::AclEntry>,
    /// Remove an entry, such as user:carl
    #[arg(long, value_name = "WHO", group = "change")]
    remove: Vec<String>,
    /// Replace all entries but the owner's by these, such as group:payroll=write
    #[arg(long, value_name = "WHO=LEVEL", value_parser = parse_entry, group = "change", conflicts_with_all = ["set", "remove"])]
    only: Vec<v1::AclEntry>,
    /// Also open private and restricted files, and remove an entry although another admits the same users
    #[arg(long, requires = "change")]
    force: bool,
    /// Show what would happen below the directory, and change nothing
    #[arg(long, requires = "recursive", conflicts_with = "detach")]
    dry_run: bool,
    /// Make the same change to everything below the directory; private and restricted files only lose access
    #[arg(short, long, requires = "change")]
    recursive: bool,
    /// Start the job that changes the files below, and return
    #[arg(long, requires = "recursive")]
    detach: bool,
}

pub async fn run(arguments: Arguments, invocation: &mut Invocation) -> Result<()> {
    let path = cluster_path(&arguments.path, invocation)?;
    let client = &invocation.connect().await?;
    let output = &mut invocation.output;
    if arguments.set.is_empty() && arguments.remove.is_empty() && arguments.only.is_empty() {
        let acl = client.get_acl(v1::GetAclRequest { path: path.clone() }).await?;
        return show(&path, &acl, None, output);
    }
    let set = resolve_entries(client, arguments.set).await?;
    let mut remove = Vec::new();
    for who in &arguments.remove {
        remove.push(resolve_trustee(client, who).await?);
    }
    let only = resolve_entries(client, arguments.only).await?;
    let Arguments { recursive, force, .. } = arguments;
    let request = v1::SetAclRequest { path: path.clone(), set, remove, only, recursive, force, ..Default::default() };
    if arguments.dry_run {
        return show_preview(&client.preview_acl(v1::PreviewAclRequest { change: Some(request) }).await?, output);
    }
    let refused = Box::pin(client.refused_open_files(path.clone())).await;
    let v1::SetAclResponse { acl, job } = client.set_acl(request).await?;
    if !arguments.detach {
        wait_for_job(job, client, output).await?;
    }
    Box::pin(client.disconnect_refused(path.clone(), &refused)).await?;
    show(&path, &acl.unwrap_or_default(), job.map(JobName::acl), output)
}

/// Parses a path for the `Permissions` service, which knows no exports.
fn cluster_path(text: &OsStr, invocation: &Invocation) -> Result<Bytes> {
    if invocation.has_export() {
        return Err(CliError::usage("this command is for admins: run it without an export, and give the full path"));
    }
    Ok(Bytes::copy_from_slice(path(text)?.absolute().as_bytes()))
}

/// Parses `WHO=LEVEL`. The cluster checks both parts.
pub fn parse_entry(text: &str) -> Result<v1::AclEntry, String> {
    let (who, level) =
        text.rsplit_once('=').ok_or("expected WHO=LEVEL, such as group:finance=write or user:carl=read")?;
    Ok(v1::AclEntry { who: who.to_owned(), level: level.to_owned() })
}

/// Replaces the name in `user:NAME` or `group:NAME` by its ID.
pub async fn resolve_trustee(client: &Client, who: &str) -> Result<String> {
    Ok(match who.split_once(':') {
        Some(("user", name)) => format!("user:{}", resolve_user(client, name).await?),
        Some(("group", name)) => format!("group:{}", resolve_group(client, name).await?),
        _ => who.to_owned(),
    })
}

/// Like [`resolve_trustee`], for each entry. It refuses this host's names, such as `staff`, which no account of the cluster would match.
pub async fn resolve_entries(client: &Client, mut entries: Vec<v1::AclEntry>) -> Result<Vec<v1::AclEntry>> {
    for entry in &mut entries {
        entry.who = match entry.who.split_once(':') {
            Some(("user", name)) => format!("user:{}", require_user(client, name).await?),
            Some(("group", name)) => format!("group:{}", require_group(client, name).await?),
            _ => continue,
        };
    }
    Ok(entries)
}

/// Waits for the job that changes the permissions of a tree, if there is one. Fails unless it succeeds.
async fn wait_for_job(number: Option<u64>, client: &Client, output: &Output) -> Result<()> {
    let Some(number) = number else { return Ok(()) };
    job::check_outcome(&Box::pin(job::watch(&JobName::acl(number), client, output)).await?)
}

/// Formats an entry as it is given on the command line.
pub fn entry_text(v1::AclEntry { who, level }: &v1::AclEntry) -> String {
    format!("{}={level}", printable(who.as_bytes()))
}

fn show_preview(preview: &v1::PreviewAclResponse, output: &mut Output) -> Result<()> {
    let v1::PreviewAclResponse { examined, changed, restricted, is_partial } = preview;
    let mut lines = vec![format!("Would change {changed} of {examined} files and directories below it.")];
    lines.extend(is_partial.then(|| "The tree is large, so only its upper levels were examined.".to_owned()));
    lines.extend(restricted.first().map(|_| "These are private or restricted, and would gain no access:".to_owned()));
    lines.extend(restricted.iter().map(|path| format!("  {path}")));
    let value = json!({ "examined": examined, "changed": changed, "restricted": restricted, "partial": is_partial });
    output.result(lines.join("\n"), &value)
}

fn show(path: &[u8], acl: &v1::FileAcl, job: Option<JobName>, output: &mut Output) -> Result<()> {
    let owner = acl.owner.clone().unwrap_or_default();
    let group = acl.group.clone().unwrap_or_default();
    let mut lines = vec![
        format!("path:  {}", printable(path)),
        format!("owner: {}", printable(owner.name.as_bytes())),
        format!("group: {}", printable(group.name.as_bytes())),
    ];
    for (heading, entries) in [("access:", &acl.entries), ("new files and directories:", &acl.inheritable)] {
        lines.extend(entries.first().map(|_| heading.to_owned()));
        lines.extend(entries.iter().map(|entry| format!("  {}", entry_text(entry))));
    }
    if acl.follows_access_list {
        lines.push("The users and groups follow an export's access list, until you change an entry here.".to_owned());
    }
    if acl.has_windows_acl {
        lines.push("A Windows ACL is stored too. Its finer rights apply only to SMB clients.".to_owned());
    }
    lines.extend(job.as_ref().map(|job| format!("job:   {job}")));
    let value = json!({
        "path": text::name(path),
        "owner": owner.name,
        "uid": owner.id,
        "group": group.name,
        "gid": group.id,
        "entries": acl.entries,
        "inheritable": acl.inheritable,
        "follows_access_list": acl.follows_access_list,
        "has_windows_acl": acl.has_windows_acl,
        "job": job.map(|job| job.to_string()),
    });
    output.result(lines.join("\n"), &value)
}

/// Arguments of `fs access`.
#[derive(Debug, Args)]
pub struct AccessArguments {
    /// File or directory
    path: OsString,
    /// Local or domain user, or a UID
    #[arg(long, value_name = "NAME")]
    user: String,
}

pub async fn access(arguments: AccessArguments, invocation: &mut Invocation) -> Result<()> {
    let request = v1::CheckAccessRequest { path: cluster_path(&arguments.path, invocation)?, user: arguments.user };
    let client = invocation.connect().await?;
    let rows: Vec<_> = client.check_access(request).await?.verdicts.iter().map(verdict_row).collect();
    invocation.output.table(&["ACTION", "ALLOWED", "ENTRY", "OF", "RULE"], rows)
}

fn verdict_row(v1::AccessVerdict { action, allowed, path, entry, reason }: &v1::AccessVerdict) -> Row {
    let deciding = text::or_dash(entry.as_ref().map(entry_text));
    let value =
        json!({ "action": action, "allowed": allowed, "path": text::name(path), "entry": entry, "reason": reason });
    (row![action, text::yes_no(*allowed), deciding, printable(path), reason], value)
}
