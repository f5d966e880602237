//! `holdfast export`: manages the directory trees that are shared with clients.

use clap::{Args, Subcommand};
use client::{Client, FilePath, LastLink, printable};
use serde_json::{Value, json};
use types::{FileKind, Lin, Network};
use wire::v1;

use crate::commands::examples;
use crate::error::CliError;
use crate::invocation::Invocation;
use crate::ui::text;

/// Export commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Share a directory with users in the client role, and optionally over NFS
    #[command(after_help = examples(&[
        "holdfast export create home /home --nfs --clients 192.0.2.0/24",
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
    #[command(after_help = examples(&["holdfast export update home --clients 198.51.100.0/24 --read-only"]))]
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
pub struct Create {
    /// Export name
    name: String,
    /// Directory to share; the export follows it if it is renamed
    path: String,
    /// Admit clients only from these networks [default: client certificates from anywhere]
    #[arg(long, value_name = "CIDR", value_delimiter = ',')]
    clients: Vec<Network>,
    /// Reject changes
    #[arg(long)]
    read_only: bool,
    /// Trust root on the clients, instead of mapping it to user 65534
    #[arg(long)]
    no_root_squash: bool,
    /// Also admit NFS clients from those networks, without authentication
    #[arg(long, requires = "clients")]
    nfs: bool,
    /// Admit NFS calls from unprivileged ports, which lets any user of a client act as any other
    #[arg(long, requires = "nfs")]
    insecure: bool,
}

/// Arguments of `export update`.
#[derive(Debug, Args)]
#[group(required = true, multiple = true, args = [
    "clients", "no_clients", "read_only", "read_write", "root_squash", "no_root_squash", "nfs", "no_nfs", "insecure", "secure",
])]
pub struct Update {
    /// Export name
    name: String,
    /// Replace the networks that clients may connect from
    #[arg(long, value_name = "CIDR", value_delimiter = ',')]
    clients: Vec<Network>,
    /// Remove all networks: admit client certificates from anywhere
    #[arg(long, conflicts_with = "clients")]
    no_clients: bool,
    /// Reject changes
    #[arg(long)]
    read_only: bool,
    /// Accept changes
    #[arg(long, conflicts_with = "read_only")]
    read_write: bool,
    /// Map root on the clients to user 65534
    #[arg(long)]
    root_squash: bool,
    /// Trust root on the clients
    #[arg(long, conflicts_with = "root_squash")]
    no_root_squash: bool,
    /// Also admit NFS clients from the export's networks, without authentication
    #[arg(long)]
    nfs: bool,
    /// Admit no NFS clients
    #[arg(long, conflicts_with_all = ["nfs", "insecure"])]
    no_nfs: bool,
    /// Admit NFS calls from unprivileged ports, which lets any user of a client act as any other
    #[arg(long)]
    insecure: bool,
    /// Admit NFS calls only from privileged ports
    #[arg(long, conflicts_with = "insecure")]
    secure: bool,
}

pub async fn run(command: Command, invocation: &mut Invocation) -> Result<(), CliError> {
    let client = invocation.connect().await?;
    let exports = match command {
        Command::Create(arguments) => vec![create(arguments, &client).await?],
        Command::Update(arguments) => vec![client.update_export(arguments.into()).await?],
        Command::List => client.exports().await?,
        Command::Show { name } => return show(name, &client, invocation).await,
        Command::Delete { name } => {
            return Ok(client.delete_export(v1::DeleteExportRequest { name }).await.map(drop)?);
        }
    };
    let rows: Vec<_> = exports.iter().map(|export| (cells(export), value(export))).collect();
    invocation.output.table(&HEADINGS, &rows)
}

async fn create(arguments: Create, client: &Client) -> Result<v1::Export, CliError> {
    let Create { name, path, clients, read_only, no_root_squash, nfs, insecure } = arguments;
    let path = FilePath::new(path)?.absolute();
    let text = String::from_utf8_lossy(path.as_bytes()).into_owned();
    let root = directory(client, &text).await?.get();
    let clients = texts(clients);
    let request = v1::CreateExportRequest { name, root, path: text, clients, read_only, no_root_squash, nfs, insecure };
    client.create_export(request).await.map_err(CliError::at(&path))
}

/// Resolves a path that must lead to a directory.
pub async fn directory(client: &Client, path: &str) -> Result<Lin, CliError> {
    let found = client.resolve(&FilePath::new(path.to_owned())?, LastLink::Follow, None).await?;
    if found.kind != FileKind::Directory {
        return Err(CliError::usage(format!("{path} is not a directory")));
    }
    Ok(found.lin)
}

impl From<Update> for v1::UpdateExportRequest {
    fn from(update: Update) -> Self {
        let given = [
            ("clients", update.no_clients || !update.clients.is_empty()),
            ("read_only", update.read_only || update.read_write),
            ("root_squash", update.root_squash || update.no_root_squash),
            ("nfs", update.nfs || update.no_nfs),
            ("insecure", update.insecure || update.secure || update.no_nfs),
        ];
        let paths: Vec<_> = given.into_iter().filter_map(|(path, is_given)| is_given.then_some(path)).collect();
        let Update { name, clients, read_only, root_squash, nfs, insecure, .. } = update;
        let export = v1::Export {
            name,
            clients: texts(clients),
            read_only,
            root_squash,
            nfs,
            insecure,
            ..v1::Export::default()
        };
        Self { export: Some(export), update_mask: Some(wire::mask(&paths)) }
    }
}

fn texts(networks: Vec<Network>) -> Vec<String> {
    networks.into_iter().map(Into::into).collect()
}

async fn show(name: String, client: &Client, invocation: &mut Invocation) -> Result<(), CliError> {
    let export = &client.get_export(v1::GetExportRequest { name }).await?;
    let nodes = client.status().await?.nodes;
    let nfs: Vec<_> =
        nodes.iter().filter(|_| export.nfs).filter_map(|node| nfs_mount_command(export, &node.nfs_address)).collect();
    let fuse = format!("holdfast mount /mnt/{0} --export {0}", export.name);
    let field = |(heading, cell): (&&str, String)| format!("{:9}{cell}", heading.to_lowercase() + ":");
    let mut lines: Vec<_> = HEADINGS.iter().zip(cells(export)).map(field).collect();
    lines.extend([String::new(), "Mount it with one of:".to_owned()]);
    lines.extend(nfs.iter().chain([&fuse]).map(|command| format!("  {command}")));
    if !export.nfs {
        lines.push("NFS clients are not admitted: see `holdfast export update --nfs`.".to_owned());
    } else if nfs.is_empty() {
        lines.push("No node serves NFS: set `[nfs] listen` in their configuration.".to_owned());
    }
    if export.current_path.is_empty() {
        lines.truncate(HEADINGS.len());
        lines
            .push("Its directory has been removed, so it cannot be mounted: delete it and create it again.".to_owned());
    }
    let value = text::merged(value(export), json!({ "nfs_mount_commands": nfs, "mount_command": fuse }));
    invocation.output.result(lines.join("\n"), &value)
}

/// Linux negotiates the version, and needs to be told only what is unusual.
fn nfs_mount_command(export: &v1::Export, address: &str) -> Option<String> {
    let (host, port) = address.rsplit_once(':')?;
    let options = match (port, export.read_only) {
        ("2049", false) => String::new(),
        ("2049", true) => "-o ro ".to_owned(),
        (_, false) => format!("-o port={port} "),
        (_, true) => format!("-o port={port},ro "),
    };
    Some(format!("mount -t nfs {options}{} /mnt/{}", shell_word(format!("{host}:{}", export.path)), export.name))
}

fn shell_word(word: String) -> String {
    let is_plain = word.chars().all(|letter| letter.is_alphanumeric() || "/:._-".contains(letter));
    if is_plain { word } else { format!("'{}'", word.replace('\'', r"'\''")) }
}

const HEADINGS: [&str; 6] = ["NAME", "PATH", "CLIENTS", "ACCESS", "ROOT", "NFS"];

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
    vec![
        export.name.clone(),
        path,
        if export.clients.is_empty() { "-".to_owned() } else { export.clients.join(",") },
        if export.read_only { "read-only" } else { "read-write" }.to_owned(),
        if export.root_squash { "squashed" } else { "trusted" }.to_owned(),
        nfs.to_owned(),
    ]
}

fn value(export: &v1::Export) -> Value {
    json!({
        "name": export.name,
        "id": format!("{:016x}", export.id),
        "root": export.root,
        "path": export.path,
        "current_path": (!export.current_path.is_empty()).then(|| text::name(&export.current_path)),
        "clients": export.clients,
        "read_only": export.read_only,
        "root_squash": export.root_squash,
        "nfs": export.nfs,
        "insecure": export.insecure,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_command_is_ready_for_a_shell() {
        let export = v1::Export { name: "home".to_owned(), path: "/home".to_owned(), ..Default::default() };
        assert_eq!(nfs_mount_command(&export, "nas-1:2049").unwrap(), "mount -t nfs nas-1:/home /mnt/home");
        let export = v1::Export { path: "/Ann's files".to_owned(), read_only: true, ..export };
        let command = nfs_mount_command(&export, "[::1]:7").unwrap();
        assert!(command.ends_with(r"-o port=7,ro '[::1]:/Ann'\''s files' /mnt/home"), "{command}");
    }
}
