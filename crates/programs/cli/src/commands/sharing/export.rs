//! `holdfast export`: manages the directory trees that are shared with clients.

use std::net::IpAddr;

use clap::{Args, Subcommand};
use client::{Client, FilePath, LastLink, MountCommands, printable};
use serde_json::{Value, json};
use types::{ErrorKind, FileKind, Lin, Network};
use wire::v1;

use super::address;
use crate::commands::examples;
use crate::commands::files::fs::acl;
use crate::error::CliError;
use crate::invocation::Invocation;
use crate::ui::output::{Format, notify, warn};
use crate::ui::text;

/// Export commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Share a directory with users in the client role, and optionally over NFS and SMB
    #[command(after_help = examples(&[
        "holdfast export create home /home --nfs --clients 192.0.2.0/24",
        "holdfast export create finance /finance --smb --address 192.0.2.51 --allow group:finance=write --allow user:carl=read",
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
pub struct Create {
    /// Export name
    name: String,
    /// Directory to share, which is created if it is missing; the export follows it if it is renamed
    path: String,
    /// Give access only to these, such as group:finance=write or user:carl=read, also to existing files that are not private
    /// or closed [default: an existing directory keeps its permissions, and every account may write to a new one]
    #[arg(long, value_name = "WHO=LEVEL", value_parser = acl::parse_entry)]
    allow: Vec<v1::AclEntry>,
    /// Admit clients only from these networks [default: client certificates and SMB users from anywhere]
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
    #[command(flatten)]
    smb: SmbOptions,
    /// Require SMB clients to encrypt
    #[arg(long, requires = "smb")]
    encrypt: bool,
    /// Let no SMB client cache files, so that a file is safe from a node's crash once the program has closed it
    #[arg(long, requires = "smb")]
    no_caching: bool,
    /// Also record in the file audit who reads files
    #[arg(long)]
    audit_reads: bool,
    /// Block a user or host automatically if it appears to encrypt files
    #[arg(long)]
    block_suspects: bool,
}

/// The options that make an export an SMB share.
#[derive(Debug, Args)]
struct SmbOptions {
    /// Also serve it as an SMB share of the same name; see `holdfast smb`
    #[arg(long, requires = "address")]
    smb: bool,
    /// Floating address of the SMB share; a new one is created if another is in its subnet
    #[arg(long, value_name = "IP", requires = "smb")]
    address: Option<IpAddr>,
}

impl SmbOptions {
    fn address(&self) -> String {
        self.address.map(|ip| ip.to_string()).unwrap_or_default()
    }
}

/// Arguments of `export update`.
#[derive(Debug, Args)]
#[group(required = true, multiple = true, args = [
    "clients", "no_clients", "read_only", "read_write", "root_squash", "no_root_squash", "nfs", "no_nfs", "insecure", "secure",
    "smb", "no_smb", "encrypt", "no_encrypt", "allow", "disallow", "block", "unblock", "audit_reads", "no_audit_reads",
    "block_suspects", "no_block_suspects", "caching", "no_caching",
])]
pub struct Update {
    /// Export name
    name: String,
    /// Replace the networks that clients may connect from
    #[arg(long, value_name = "CIDR", value_delimiter = ',')]
    clients: Vec<Network>,
    /// Remove all networks: admit client certificates and SMB users from anywhere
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
    #[command(flatten)]
    smb: SmbOptions,
    /// Stop serving it over SMB
    #[arg(long, conflicts_with = "smb")]
    no_smb: bool,
    /// Require SMB clients to encrypt
    #[arg(long, conflicts_with = "no_smb")]
    encrypt: bool,
    /// Let SMB clients choose whether to encrypt
    #[arg(long, conflicts_with = "encrypt")]
    no_encrypt: bool,
    /// Let SMB clients cache files if nothing else serves them
    #[arg(long)]
    caching: bool,
    /// Let no SMB client cache files, so that a file is safe from a node's crash once the program has closed it
    #[arg(long, conflicts_with = "caching")]
    no_caching: bool,
    /// Give access, or change its level, such as group:finance=write or user:carl=read, also to existing files that are not
    /// private or closed
    #[arg(long, value_name = "WHO=LEVEL", value_parser = acl::parse_entry)]
    allow: Vec<v1::AclEntry>,
    /// Remove an entry, such as user:carl or everyone, from existing files too
    #[arg(long, value_name = "WHO")]
    disallow: Vec<String>,
    /// Refuse these hosts or networks over every protocol, even if --clients admits them
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    block: Vec<Network>,
    /// Undo --block
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    unblock: Vec<Network>,
    /// Also record in the file audit who reads files
    #[arg(long)]
    audit_reads: bool,
    /// Record only changes and denials
    #[arg(long, conflicts_with = "audit_reads")]
    no_audit_reads: bool,
    /// Block a user or host automatically if it appears to encrypt files
    #[arg(long)]
    block_suspects: bool,
    /// Only raise an alert if files appear to be encrypted
    #[arg(long, conflicts_with = "block_suspects")]
    no_block_suspects: bool,
}

pub async fn run(command: Command, invocation: &mut Invocation) -> Result<(), CliError> {
    let client = invocation.connect().await?;
    let format = invocation.output.format();
    let exports = match command {
        Command::Create(arguments) => {
            vec![
                with_address(arguments.smb.address, &client, format, Box::pin(create(arguments, &client, format)))
                    .await?,
            ]
        }
        Command::Update(arguments) => {
            let ip = arguments.smb.address;
            vec![with_address(ip, &client, format, Box::pin(update(arguments, &client))).await?]
        }
        Command::List => client.exports().await?,
        Command::Show { name } => return show(name, &client, invocation).await,
        Command::Delete { name } => {
            return Ok(client.delete_export(v1::DeleteExportRequest { name }).await.map(drop)?);
        }
    };
    acl::wait_for_job(exports.first().and_then(|export| export.acl_job), &client, &invocation.output).await?;
    for export in exports.iter().filter(|export| !export.smb_problem.is_empty()) {
        warn(format, &format!("the SMB share {} is unavailable: {}", export.name, export.smb_problem));
    }
    let rows: Vec<_> = exports.iter().map(|export| (cells(export), value(export))).collect();
    invocation.output.table(&HEADINGS, &rows)
}

/// Changes an export after creating its floating address, if that is new and another one tells its subnet and interface.
async fn with_address<E: Into<CliError>>(
    ip: Option<IpAddr>,
    client: &Client,
    format: Format,
    change: impl Future<Output = Result<v1::Export, E>>,
) -> Result<v1::Export, CliError> {
    let Some(ip) = ip else { return change.await.map_err(Into::into) };
    let existing = client.floating_addresses().await?;
    let is_new = existing.iter().all(|other| address::ip(&other.address) != Some(ip));
    let like = |other: &v1::Address| {
        let subnet = other.address.parse::<Network>().ok().filter(|subnet| is_new && subnet.contains(ip))?;
        let address = format!("{ip}/{}", subnet.prefix_length());
        Some(v1::CreateAddressRequest { address, interface: other.interface.clone(), validate_only: false })
    };
    let Some(request) = existing.iter().find_map(like) else { return change.await.map_err(Into::into) };
    let v1::Address { address, interface, .. } = client.create_address(request).await?;
    let result = change.await.map_err(Into::into);
    if result.is_ok() || client.delete_address(v1::DeleteAddressRequest { address: address.clone() }).await.is_err() {
        notify(format, &format!("Created address {address} on {interface}."));
    }
    result
}

async fn create(arguments: Create, client: &Client, format: Format) -> Result<v1::Export, CliError> {
    let Create {
        name,
        path,
        allow,
        clients,
        read_only,
        no_root_squash,
        nfs,
        insecure,
        smb,
        encrypt,
        no_caching,
        audit_reads,
        block_suspects,
    } = arguments;
    if encrypt || no_caching || audit_reads || block_suspects || !allow.is_empty() {
        // A node of release 0.2.0 would ignore these options, but refuses this request.
        client.get_acl(v1::GetAclRequest { path: "/".into() }).await?;
    }
    let path = FilePath::new(path)?.absolute();
    let text = String::from_utf8_lossy(path.as_bytes()).into_owned();
    let root = match directory(client, &text).await {
        Err(CliError::Client(error)) if error.kind() == ErrorKind::NotFound => None,
        found => Some(found?),
    };
    let clients = texts(clients);
    let request = v1::CreateExportRequest {
        name,
        root: root.map_or(0, |root| root.0),
        path: text,
        clients,
        read_only,
        no_root_squash,
        nfs,
        insecure,
        smb_address: smb.address(),
        smb_encrypt: encrypt,
        smb_no_caching: no_caching,
        allow: acl::resolve_entries(client, allow).await?,
        audit_reads,
        block_suspects,
        validate_only: false,
    };
    let export = client.create_export(request).await.map_err(CliError::at(&path))?;
    if root.is_none() && format != Format::Json {
        notify(format, &format!("Created directory {path} with access for {}.", allowed(&export)));
    }
    Ok(export)
}

async fn update(mut arguments: Update, client: &Client) -> Result<v1::Export, CliError> {
    if !arguments.allow.is_empty() || !arguments.disallow.is_empty() {
        let current = client.get_export(v1::GetExportRequest { name: arguments.name.clone() }).await?;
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
    if arguments.block.is_empty() && arguments.unblock.is_empty() {
        return Ok(client.update_export(arguments.into()).await?);
    }
    let current = client.get_export(v1::GetExportRequest { name: arguments.name.clone() }).await?;
    let blocked = edit_blocked(current.blocked, &arguments.block, &arguments.unblock)?;
    let mut request = v1::UpdateExportRequest::from(arguments);
    // With the etag, this cannot undo a block that somebody adds meanwhile.
    request.export = request.export.map(|export| v1::Export { blocked, etag: current.etag, ..export });
    Ok(client.update_export(request).await?)
}

fn edit_blocked(mut blocked: Vec<String>, block: &[Network], unblock: &[Network]) -> Result<Vec<String>, CliError> {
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

fn allowed(export: &v1::Export) -> String {
    match &export.allow[..] {
        [] => "only the directory's owner".to_owned(),
        entries => entries.iter().map(acl::entry_text).collect::<Vec<_>>().join(", "),
    }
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
            ("smb_address", update.smb.smb || update.no_smb),
            ("smb_encrypt", update.encrypt || update.no_encrypt),
            ("smb_no_caching", update.caching || update.no_caching),
            ("allow", !update.allow.is_empty() || !update.disallow.is_empty()),
            ("blocked", !update.block.is_empty() || !update.unblock.is_empty()),
            ("audit_reads", update.audit_reads || update.no_audit_reads),
            ("block_suspects", update.block_suspects || update.no_block_suspects),
        ];
        let paths: Vec<_> = given.into_iter().filter_map(|(path, is_given)| is_given.then_some(path)).collect();
        let Update { name, clients, read_only, root_squash, nfs, insecure, smb, encrypt, allow, .. } = update;
        let export = v1::Export {
            name,
            clients: texts(clients),
            read_only,
            root_squash,
            nfs,
            insecure,
            smb_address: smb.address(),
            smb_encrypt: encrypt,
            allow,
            smb_no_caching: update.no_caching,
            audit_reads: update.audit_reads,
            block_suspects: update.block_suspects,
            ..v1::Export::default()
        };
        Self { export: Some(export), update_mask: Some(wire::mask(&paths)), validate_only: false }
    }
}

fn texts(networks: Vec<Network>) -> Vec<String> {
    networks.into_iter().map(Into::into).collect()
}

async fn show(name: String, client: &Client, invocation: &mut Invocation) -> Result<(), CliError> {
    let export = &client.get_export(v1::GetExportRequest { name }).await?;
    let servers = if export.nfs { client.nfs_servers().await? } else { Vec::new() };
    let MountCommands { fuse, nfs, smb } = MountCommands::new(export, &servers);
    let field = |(heading, cell): (&&str, String)| format!("{:9}{cell}", heading.to_lowercase() + ":");
    let mut lines: Vec<_> = HEADINGS.iter().zip(cells(export)).map(field).collect();
    lines.push(format!("allow:   {}", allowed(export)));
    lines.extend([String::new(), "Mount it with one of:".to_owned()]);
    lines.extend(nfs.iter().chain([&fuse]).map(|command| format!("  {command}")));
    lines.extend(smb.map(|share| format!("SMB clients connect to {}.", share.url)));
    if !export.smb_problem.is_empty() {
        lines.push(format!("The SMB share is unavailable: {}.", export.smb_problem));
    }
    if export.smb_encrypt {
        lines.push("SMB clients must encrypt.".to_owned());
    }
    if export.smb_no_caching {
        lines.push("SMB clients may not cache files.".to_owned());
    }
    if export.audit_reads {
        lines.push("The file audit also records reads.".to_owned());
    }
    if export.block_suspects {
        lines.push("A user or host that appears to encrypt files is blocked automatically.".to_owned());
    }
    if !export.smb_warning.is_empty() {
        lines.push(format!("Warning: {}.", export.smb_warning));
    }
    if !export.nfs {
        lines.push("NFS clients are not admitted: see `holdfast export update --nfs`.".to_owned());
    } else if nfs.is_empty() {
        lines.push("No node serves NFS: set `[nfs] listen` in their configuration.".to_owned());
    }
    if export.current_path.is_empty() {
        lines.truncate(HEADINGS.len());
        lines.push(
            "Its directory has been removed, so it cannot be mounted: restore it, or delete the export.".to_owned(),
        );
    }
    let value = text::merged(value(export), json!({ "nfs_mount_commands": nfs, "mount_command": fuse }));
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
    let smb = match (export.smb_address.as_str(), export.smb_node.as_str()) {
        ("", _) => "off".to_owned(),
        (address, "") if export.smb_problem.is_empty() => format!("{address} (starting)"),
        (address, "") => format!("{address} (unavailable)"),
        (address, node) => format!("{address} on {node}"),
    };
    let mut clients = if export.clients.is_empty() { "-".to_owned() } else { export.clients.join(",") };
    if !export.blocked.is_empty() {
        clients = format!("{clients} (blocked: {})", export.blocked.join(","));
    }
    vec![
        export.name.clone(),
        path,
        clients,
        if export.read_only { "read-only" } else { "read-write" }.to_owned(),
        if export.root_squash { "squashed" } else { "trusted" }.to_owned(),
        nfs.to_owned(),
        smb,
    ]
}

fn value(export: &v1::Export) -> Value {
    let known = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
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
        "smb_address": known(&export.smb_address),
        "smb_node": known(&export.smb_node),
        "smb_problem": known(&export.smb_problem),
        "smb_warning": known(&export.smb_warning),
        "smb_encrypt": export.smb_encrypt,
        "smb_no_caching": export.smb_no_caching,
        "blocked": export.blocked,
        "audit_reads": export.audit_reads,
        "block_suspects": export.block_suspects,
        "allow": Vec::from_iter(export.allow.iter().map(acl::entry_value)),
    })
}
