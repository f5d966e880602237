//! `holdfast export`: manages the directory trees that are shared with clients.

use std::net::IpAddr;

use clap::{Arg, ArgAction, ArgGroup, ArgMatches, Args, FromArgMatches, Subcommand};
use client::{Client, ClientError, FilePath, LastLink, MountCommands, printable};
use policy::{ExportPatch, Setting};
use serde_json::{Value, json};
use types::{ErrorKind, Export, FileKind, Lin, Network};
use wire::v1;

use super::address;
use crate::commands::examples;
use crate::commands::files::fs::acl;
use crate::ui::{Format, notify, row, text, warn};
use crate::{CliError, Invocation, Result};

/// Export commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Share a directory with users in the client role, and optionally over NFS and SMB
    #[command(after_help = examples(&[
        "holdfast export create projects /projects --nfs --clients 192.0.2.0/24",
        "holdfast export create finance /finance --smb --allow group:finance=write --allow user:carl=read",
        "holdfast export create home /home --smb --homes",
        "holdfast export create media /media --clients 192.0.2.7,2001:db8::/32 --read-only",
    ]))]
    Create(Create),
    /// List exports
    #[command(after_help = examples(&["holdfast export list"]))]
    List,
    /// Show an export and the commands that mount it
    #[command(after_help = examples(&["holdfast export show home"]))]
    Show {
        /// Export name
        name: String,
    },
    /// Change an export; mounted clients are affected at once
    #[command(after_help = examples(&[
        "holdfast export update home --clients 198.51.100.0/24 --read-only",
        "holdfast export update finance --allow group:auditors=read --disallow user:carl",
        "holdfast export update finance --block 192.0.2.7",
        "holdfast export update finance --recycle-bin 30d",
    ]))]
    Update(Update),
    /// Stop sharing a directory; its files are kept
    #[command(after_help = examples(&["holdfast export delete home"]))]
    Delete {
        /// Export name
        name: String,
    },
}

/// Arguments of `export create`.
#[derive(Debug, Args)]
#[command(
    mut_arg("nfs", |flag| flag.requires("clients")),
    mut_arg("insecure", |flag| flag.requires("nfs")),
    mut_arg("encrypt", |flag| flag.requires("smb")),
    mut_arg("no_caching", |flag| flag.requires("smb")),
)]
pub struct Create {
    /// Export name
    name: String,
    /// Directory to share, which is created if it is missing; the export follows it if it is renamed
    path: String,
    /// Give access only to these, such as group:finance=write or user:carl=read; the permissions of files restrict them
    /// further [default: an existing directory keeps its permissions, and every account may write to a new one]
    #[arg(long, value_name = "WHO=LEVEL", value_parser = acl::parse_entry)]
    allow: Vec<v1::AclEntry>,
    /// Also serve it as an SMB share of the same name, by default on a node's own addresses
    #[arg(long)]
    smb: bool,
    #[command(flatten)]
    patch: ExportPatch,
}

/// Arguments of `export update`.
#[derive(Debug, Args)]
#[command(
    group = at_least_one_change(),
    mut_arg("no-nfs", |flag| flag.conflicts_with("insecure")),
    mut_arg("no-smb", |flag| flag.conflicts_with_all(["smb", "encrypt"])),
)]
pub struct Update {
    /// Export name
    name: String,
    /// Also serve it as an SMB share of the same name, by default on a node's own addresses
    #[arg(long)]
    smb: bool,
    #[command(flatten)]
    patch: ExportPatch,
    #[command(flatten)]
    resets: Resets,
    /// Give access, or change its level, such as group:finance=write or user:carl=read; private and restricted files stay closed
    #[arg(long, value_name = "WHO=LEVEL", value_parser = acl::parse_entry)]
    allow: Vec<v1::AclEntry>,
    /// Remove an entry, such as user:carl or everyone, from the access list
    #[arg(long, value_name = "WHO")]
    disallow: Vec<String>,
    /// Refuse these hosts or networks over every protocol, even if --clients admits them
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    block: Vec<Network>,
    /// Undo --block
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    unblock: Vec<Network>,
}

fn at_least_one_change() -> ArgGroup {
    let keys = ExportPatch::SETTINGS.iter().map(|setting| setting.key);
    let opposites = ExportPatch::SETTINGS.iter().filter_map(|setting| Some(setting.opposite.as_ref()?.flag));
    let flags = keys.chain(opposites).chain(["smb", "allow", "disallow", "block", "unblock"]);
    ArgGroup::new("changes").required(true).multiple(true).args(flags)
}

/// The fields of an export that flags such as `--read-write` reset to their defaults.
#[derive(Debug)]
struct Resets(Vec<&'static str>);

impl Args for Resets {
    fn augment_args(command: clap::Command) -> clap::Command {
        command.args(ExportPatch::SETTINGS.iter().filter_map(|setting| {
            let opposite = setting.opposite.as_ref()?;
            let flag = Arg::new(opposite.flag).long(opposite.flag).help(opposite.help);
            Some(flag.action(ArgAction::SetTrue).conflicts_with(setting.key))
        }))
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for Resets {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let is_reset = |setting: &&Setting<Export>| {
            setting.opposite.as_ref().is_some_and(|opposite| matches.get_flag(opposite.flag))
        };
        Ok(Self(ExportPatch::SETTINGS.iter().filter(is_reset).map(|setting| setting.field).collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|resets| *self = resets)
    }
}

pub async fn run(command: Command, invocation: &mut Invocation) -> Result<()> {
    let client = invocation.connect().await?;
    let format = invocation.output.format();
    let exports = match command {
        Command::Create(arguments) => {
            let ip = arguments.patch.address;
            vec![with_address(ip, &client, format, Box::pin(create(arguments, &client, format))).await?]
        }
        Command::Update(arguments) => {
            let ip = arguments.patch.address;
            vec![with_address(ip, &client, format, Box::pin(update(arguments, &client))).await?]
        }
        Command::List => client.exports().await?,
        Command::Show { name } => return show(name, &client, invocation).await,
        Command::Delete { name } => {
            return Ok(client.delete_export(v1::DeleteExportRequest { name }).await.map(drop)?);
        }
    };
    for export in exports.iter().filter(|export| !export.smb_problem.is_empty()) {
        warn(format, &format!("the SMB share {} is unavailable: {}", export.name, export.smb_problem));
    }
    let row = |export| Ok((cells(export), value(export)?));
    let rows = exports.iter().map(row).collect::<Result<Vec<_>>>()?;
    invocation.output.table(&HEADINGS, rows)
}

/// Changes an export after creating its floating address, if that is new and another one tells its subnet and interface.
async fn with_address(
    ip: Option<IpAddr>,
    client: &Client,
    format: Format,
    change: impl Future<Output = Result<v1::Export>>,
) -> Result<v1::Export> {
    let Some(ip) = ip else { return change.await };
    let existing = client.floating_addresses().await?;
    let is_new = existing.iter().all(|other| address::ip(&other.address) != Some(ip));
    let like = |other: &v1::Address| {
        let subnet = other.address.parse::<Network>().ok().filter(|subnet| is_new && subnet.contains(ip))?;
        let address = format!("{ip}/{}", subnet.prefix_length());
        Some(v1::CreateAddressRequest { address, interface: other.interface.clone(), validate_only: false })
    };
    let Some(request) = existing.iter().find_map(like) else { return change.await };
    let v1::Address { address, interface, .. } = client.create_address(request).await?;
    let result = change.await;
    if result.is_ok() || client.delete_address(v1::DeleteAddressRequest { address: address.clone() }).await.is_err() {
        notify(format, &format!("Created address {address} on {interface}."));
    }
    result
}

async fn create(arguments: Create, client: &Client, format: Format) -> Result<v1::Export> {
    let Create { name, path, allow, smb, mut patch } = arguments;
    patch.address = patch.address.or(smb.then_some(Export::OWN_ADDRESS));
    let path = FilePath::new(path)?.absolute();
    let text = String::from_utf8_lossy(path.as_bytes()).into_owned();
    let root = match directory(client, &text).await {
        Err(CliError::Client(error)) if error.kind() == ErrorKind::NotFound => None,
        found => Some(found?),
    };
    let mut export = Export { name, root: root.unwrap_or(Lin(0)), path: text, ..Export::default() };
    patch.apply(&mut export);
    let export = v1::Export { allow: acl::resolve_entries(client, allow).await?, ..export.into() };
    let export = client.create_export(export.into()).await.map_err(CliError::at(&path))?;
    if root.is_none() && format != Format::Json {
        notify(format, &format!("Created directory {path} with access for {}.", allowed(&export)));
    }
    Ok(export)
}

async fn update(mut arguments: Update, client: &Client) -> Result<v1::Export> {
    if arguments.smb && arguments.patch.address.is_none() {
        // A share stays where it is.
        let current = client.get_export(v1::GetExportRequest { name: arguments.name.clone() }).await?;
        arguments.patch.address = settings(&current)?.smb_address.or(Some(Export::OWN_ADDRESS));
    }
    let changes_list = !arguments.allow.is_empty() || !arguments.disallow.is_empty();
    if !changes_list && arguments.block.is_empty() && arguments.unblock.is_empty() {
        return Ok(client.update_export(arguments.into()).await?);
    }
    let current = client.get_export(v1::GetExportRequest { name: arguments.name.clone() }).await?;
    if changes_list {
        let mut entries = acl::resolve_entries(client, current.allow).await?;
        for who in &arguments.disallow {
            let resolved = acl::resolve_trustee(client, who).await?;
            let missing = || CliError::usage(format!("the export has no entry for {who}: see `holdfast export show`"));
            entries.remove(entries.iter().position(|entry| entry.who == resolved).ok_or_else(missing)?);
        }
        // Of two entries for the same user or group, the last counts.
        entries.extend(acl::resolve_entries(client, arguments.allow).await?);
        arguments.allow = entries;
    }
    let blocked = edit_blocked(current.blocked, &arguments.block, &arguments.unblock)?;
    let mut request = v1::UpdateExportRequest::from(arguments);
    // With the etag, this cannot undo a block or a withdrawal that somebody has made meanwhile.
    request.export = request.export.map(|export| v1::Export { blocked, etag: current.etag, ..export });
    Ok(client.update_export(request).await?)
}

fn edit_blocked(mut blocked: Vec<String>, block: &[Network], unblock: &[Network]) -> Result<Vec<String>> {
    for network in unblock.iter().map(Network::to_string) {
        let missing = || CliError::usage(format!("the export has no block of {network}: see `holdfast export show`"));
        blocked.remove(blocked.iter().position(|other| *other == network).ok_or_else(missing)?);
    }
    for network in block.iter().map(Network::to_string) {
        if !blocked.contains(&network) {
            blocked.push(network);
        }
    }
    Ok(blocked)
}

/// Says who has access. A list that is not enforced may differ from the permissions that decide, so it is not shown.
fn allowed(export: &v1::Export) -> String {
    let entries = if export.has_access_list && !export.homes { &export.allow } else { &export.effective_access };
    let listed = entries.iter().map(acl::entry_text).collect::<Vec<_>>().join(", ");
    match (entries.is_empty(), export.homes) {
        (true, _) => "nobody".to_owned(),
        (false, true) => format!("{listed} (own home folder only)"),
        (false, false) => listed,
    }
}

/// Resolves a path that must lead to a directory.
pub async fn directory(client: &Client, path: &str) -> Result<Lin> {
    let found = client.resolve(&FilePath::new(path.to_owned())?, LastLink::Follow, None).await?;
    if found.kind != FileKind::Directory {
        return Err(CliError::usage(format!("{path} is not a directory")));
    }
    Ok(found.lin)
}

impl From<Update> for v1::UpdateExportRequest {
    fn from(update: Update) -> Self {
        let mut export = Export { name: update.name, ..Export::default() };
        update.patch.apply(&mut export);
        let mut fields = update.resets.0;
        // `insecure` is valid only with `nfs`, so `--no-nfs` resets both.
        fields.extend(fields.contains(&"nfs").then_some("insecure"));
        let set = ExportPatch::SETTINGS.iter().filter(|setting| setting.is_set(&export));
        fields.extend(set.map(|setting| setting.field));
        fields.extend((!update.allow.is_empty() || !update.disallow.is_empty()).then_some("allow"));
        fields.extend((!update.block.is_empty() || !update.unblock.is_empty()).then_some("blocked"));
        let export = v1::Export { allow: update.allow, ..export.into() };
        Self { export: Some(export), update_mask: Some(wire::mask(&fields)), validate_only: false }
    }
}

/// Decodes the settings of an export that the cluster has returned.
pub fn settings(export: &v1::Export) -> Result<Export, ClientError> {
    export.try_into().map_err(|source| ClientError::InvalidResponse { action: "get the export", source })
}

async fn show(name: String, client: &Client, invocation: &mut Invocation) -> Result<()> {
    let export = &client.get_export(v1::GetExportRequest { name }).await?;
    let servers = if export.nfs { client.nfs_servers().await? } else { Vec::new() };
    let MountCommands { fuse, nfs, smb } = MountCommands::new(export, &servers);
    let field = |(heading, cell): (&&str, String)| format!("{:9}{cell}", heading.to_lowercase() + ":");
    let mut lines: Vec<_> = HEADINGS.iter().zip(cells(export)).map(field).collect();
    lines.push(format!("allow:   {}", allowed(export)));
    if !export.limited_by_acl.is_empty() {
        let entries = export.limited_by_acl.iter().map(acl::entry_text).collect::<Vec<_>>().join(", ");
        lines.push(format!("         The directory's own permissions give only {entries}: see `holdfast fs acl`."));
    }
    lines.extend([String::new(), "Mount it with one of:".to_owned()]);
    lines.extend(nfs.iter().chain([&fuse]).map(|command| format!("  {command}")));
    lines.extend(smb.map(|share| format!("SMB clients connect to {}.", share.url)));
    if !export.smb_problem.is_empty() {
        lines.push(format!("The SMB share is unavailable: {}.", export.smb_problem));
    }
    let settings = settings(export)?;
    let changed = ExportPatch::SETTINGS.iter().filter(|setting| setting.is_set(&settings));
    if settings.smb_address == Some(Export::OWN_ADDRESS) {
        lines.push("One node serves the share on all its own addresses, so it does not fail over.".to_owned());
    }
    lines.extend(changed.filter_map(|setting| Some(setting.remark?.replace("{}", &(setting.text)(&settings)))));
    if !export.smb_warning.is_empty() {
        lines.push(format!("Warning: {}.", export.smb_warning));
        let remedies = export.smb_remedies.iter().map(types::problem::Remedy::from);
        lines.extend(remedies.map(|remedy| format!("  {}", remedy.for_shell())));
    }
    if !export.nfs {
        lines.push("NFS clients are not admitted: see `holdfast export update --nfs`.".to_owned());
    } else if nfs.is_empty() {
        lines.push("No node serves NFS: set `[nfs] listen` in their configuration.".to_owned());
    }
    if export.current_path.is_empty() {
        lines.truncate(HEADINGS.len());
        let note = "Its directory has been removed, so it cannot be mounted: restore it, or delete the export.";
        lines.push(note.to_owned());
    }
    let value = text::merged(value(export)?, json!({ "nfs_mount_commands": nfs, "mount_command": fuse }));
    invocation.output.result(lines.join("\n"), &value)
}

const HEADINGS: [&str; 7] = ["NAME", "PATH", "CLIENTS", "ACCESS", "ROOT", "NFS", "SMB"];

fn cells(export: &v1::Export) -> Vec<String> {
    let path = match &export.current_path[..] {
        [] => format!("{} (removed)", export.path),
        current if current == export.path.as_bytes() => export.path.clone(),
        current => format!("{} (now {})", export.path, printable(current)),
    };
    let nfs = match (export.nfs, export.insecure) {
        (false, _) => "off",
        (true, false) => "privileged ports",
        (true, true) => "any port",
    };
    let host = if export.smb_host.is_empty() { &export.smb_address } else { &export.smb_host };
    let smb = match (host.as_str(), export.smb_node.as_str()) {
        ("", _) => "off".to_owned(),
        (address, "") if export.smb_problem.is_empty() => format!("{address} (starting)"),
        (address, "") => format!("{address} (unavailable)"),
        (address, node) => format!("{address} on {node}"),
    };
    let mut clients = if export.clients.is_empty() { "-".to_owned() } else { export.clients.join(",") };
    if !export.blocked.is_empty() {
        clients = format!("{clients} (blocked: {})", export.blocked.join(","));
    }
    let access = if export.read_only { "read-only" } else { "read-write" };
    row![export.name, path, clients, access, if export.root_squash { "squashed" } else { "trusted" }, nfs, smb]
}

fn value(export: &v1::Export) -> Result<Value> {
    let settings = settings(export)?;
    let fields = ExportPatch::SETTINGS.iter().map(|setting| (setting.field, (setting.json)(&settings)));
    let others = json!({
        "name": export.name,
        "id": format!("{:016x}", export.id),
        "root": export.root,
        "path": export.path,
        "current_path": (!export.current_path.is_empty()).then(|| text::name(&export.current_path)),
        // The list of settings has the value of `--no-root-squash`, which is the opposite.
        "root_squash": export.root_squash,
        "smb_host": text::non_empty(&export.smb_host),
        "smb_node": text::non_empty(&export.smb_node),
        "smb_problem": text::non_empty(&export.smb_problem),
        "smb_warning": text::non_empty(&export.smb_warning),
        "smb_remedies": export.smb_remedies,
        "blocked": export.blocked,
        "allow": export.allow,
        "has_access_list": export.has_access_list,
        "limited_by_acl": export.limited_by_acl,
        "effective_access": export.effective_access,
    });
    Ok(text::merged(fields.collect(), others))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        update: Update,
    }

    fn parse(flags: &str) -> Result<v1::UpdateExportRequest, clap::Error> {
        Line::try_parse_from(["update", "home"].into_iter().chain(flags.split_whitespace()))
            .map(|line| line.update.into())
    }

    #[test]
    fn update_names_only_the_fields_that_its_flags_change() {
        let request = parse("--read-write --no-nfs --no-root-squash --audit-reads").unwrap();
        assert_eq!(request.update_mask.unwrap().paths, ["read_only", "nfs", "insecure", "root_squash", "audit_reads"]);
        let expected = v1::Export { name: "home".to_owned(), audit_reads: true, ..Default::default() };
        assert_eq!(request.export.unwrap(), expected);
        assert!(parse("--root-squash").unwrap().export.unwrap().root_squash);
    }

    #[test]
    fn update_needs_a_change_that_does_not_contradict_itself() {
        for flags in ["", "--read-only --read-write", "--no-nfs --insecure", "--smb --no-smb", "--encrypt --no-smb"] {
            assert!(parse(flags).is_err(), "{flags}");
        }
    }

    #[test]
    fn each_setting_is_a_field_that_a_mask_can_name() {
        let fields: Vec<_> = ExportPatch::SETTINGS.iter().map(|setting| setting.field).collect();
        wire::apply_mask(&v1::Export::default(), v1::Export::default(), Some(wire::mask(&fields))).unwrap();
    }
}
