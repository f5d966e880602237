//! `holdfast link`: manages share links.

mod slot;

use std::ffi::OsString;
use std::time::Duration;

use clap::{Args, Subcommand};
use client::{FilePath, LastLink, printable};
use serde_json::{Value, json};
use types::{FileKind, Timestamp};
use wire::v1;

use crate::accounts::{prefetch, user_name};
use crate::commands::examples;
use crate::ui::{Format, Output, print_stderr, text, warn};
use crate::{CliError, Invocation, Result};

/// Share link commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Print a secret link to a read-only web page for a file or directory
    ///
    /// Anyone who has the link can download whatever you can read beneath the path: for an admin, every file,
    /// whatever its permissions. The link is not stored, and cannot be shown again. Links must have been turned on, by
    /// `holdfast link serve` or by a `[share]` table in the configuration of a node.
    #[command(after_help = examples(&["holdfast link create /photos/2026 --expires 7d"]))]
    Create(Create),
    /// List links with their access figures
    #[command(after_help = examples(&["holdfast link list"]))]
    List,
    /// Show a link's accesses by content and by region
    #[command(after_help = examples(&["holdfast link show 5f0c2a9be417"]))]
    Show(Link),
    /// Disable a link at once and for good, and cancel its bookings
    #[command(after_help = examples(&["holdfast link revoke 5f0c2a9be417"]))]
    Revoke(Link),
    /// Serve links on all nodes, over HTTPS with the console's certificate
    #[command(after_help = examples(&["holdfast link serve", "holdfast link serve --port 8443", "holdfast link serve --off"]))]
    Serve {
        /// TCP port
        #[arg(long, default_value_t = 7403, value_parser = clap::value_parser!(u16).range(1024..))]
        port: u16,
        /// Stop serving links, except on nodes with a `[share]` table; they work again once they are served
        #[arg(long, conflicts_with = "port")]
        off: bool,
    },
    /// Offer, list and book the spaces for sponsors on shared pages
    #[command(subcommand, after_help = examples(&["holdfast link slot list"]))]
    Slot(slot::Command),
}

/// Arguments of `link create`.
#[derive(Debug, Args)]
pub struct Create {
    /// Absolute path in the cluster; the link follows it if it is renamed, and ends if it is replaced
    path: OsString,
    /// Disable the link after this time, such as 12h or 7d [default: never]
    #[arg(long, value_name = "DURATION", value_parser = text::parse_duration)]
    expires: Option<Duration>,
    /// Share from this export, with the permissions of the calling process [default for a client: its first]
    #[arg(long, value_name = "NAME")]
    export: Option<String>,
}

/// The link that a command is about.
#[derive(Debug, Args)]
pub struct Link {
    /// Link ID, or the link itself
    #[arg(value_name = "ID")]
    link: String,
}

impl From<Link> for v1::ShareRequest {
    fn from(Link { link }: Link) -> Self {
        Self { link }
    }
}

pub async fn run(command: Command, invocation: &mut Invocation) -> Result<()> {
    let shares = match command {
        Command::Create(arguments) => return create(arguments, invocation).await,
        Command::List => invocation.connect().await?.shares().await?,
        Command::Show(link) => {
            let client = invocation.connect().await?;
            let share = client.share(link.into()).await?;
            prefetch(&client, &[share.owner], &[]).await;
            return show(&share, &mut invocation.output);
        }
        Command::Revoke(link) => vec![invocation.connect().await?.revoke_share(link.into()).await?],
        Command::Serve { port, off } => return switch(if off { 0 } else { port }, invocation).await,
        Command::Slot(command) => return Box::pin(slot::run(command, invocation)).await,
    };
    invocation.output.table(&HEADINGS, shares.iter().map(|share| (cells(share), value(share))))?;
    if invocation.output.format() == Format::Text && shares.iter().any(|share| share.state() == v1::ShareState::Removed)
    {
        invocation.output.summary(format!("\n{REMOVED}"), &Value::Null)?;
    }
    Ok(())
}

async fn switch(port: u16, invocation: &mut Invocation) -> Result<()> {
    let request = v1::SetLinkListenerRequest { port: port.into() };
    let v1::LinkListener { url, port, .. } = invocation.connect().await?.set_link_listener(request).await?;
    let line = if port == 0 { "turned links off".to_owned() } else { format!("serving links at {url}") };
    invocation.output.summary(line, &json!({ "port": port, "url": url }))
}

const REMOVED: &str = "removed: the link no longer works, because its file or directory was deleted or replaced.";
const FILE_NOTE: &str = "The link stops working if the file is replaced, as by `fs put` and many editors. To avoid that, \
                         share its directory.";
const UNCONFINED_WARNING: &str = "an admin's link publishes every file beneath the directory, even those that only \
                                  their owner may read (mode 0600); with --export, an export's permissions apply";

/// Prints only the link to standard output, so that scripts can capture it.
async fn create(Create { path, expires, export }: Create, invocation: &mut Invocation) -> Result<()> {
    let path = absolute_path(path)?;
    invocation.select_export(export)?;
    let client = invocation.connect().await?;
    let is_confined = invocation.has_export();
    let lifetime = expires.map(wire::duration_message);
    // Only selects the advice. The server reports what is wrong with the path.
    let kind = client.resolve(&path, LastLink::Keep, None).await.ok().map(|attributes| attributes.kind);
    let request = v1::CreateShareRequest { path: path.as_bytes().to_vec().into(), lifetime, with_export_rights: false };
    let v1::CreateShareResponse { share, url } = client.create_share(request).await?;
    let share = share.unwrap_or_default();
    let output = &mut invocation.output;
    if output.is_verbose() {
        match kind {
            Some(FileKind::File) => print_stderr(format_args!("{FILE_NOTE}")),
            Some(FileKind::Directory) if !is_confined => warn(Format::Text, &UNCONFINED_WARNING),
            _ => {}
        }
        let until = time(share.expires).unwrap_or_else(|| "it is revoked".to_owned());
        let path = printable(&share.path);
        let id = &share.id;
        print_stderr(format_args!("Published {path} as {id} until {until}. The link is shown only once:"));
    }
    output.result(&url, &text::merged(value(&share), json!({ "url": url })))
}

/// Other commands resolve a relative path from the root. Here, `.` typed inside a mount would then publish everything.
fn absolute_path(path: OsString) -> Result<FilePath> {
    let given = path.into_encoded_bytes();
    let absolute = FilePath::new(given.clone())?.absolute();
    let is_disguised_root = absolute.as_bytes() == b"/" && given != b"/";
    if given.starts_with(b"/") && !is_disguised_root {
        return Ok(absolute);
    }
    let message = format!("cannot share {}: give its absolute path in the cluster, such as /photos", printable(&given));
    Err(CliError::usage(message))
}

fn show(share: &v1::Share, output: &mut Output) -> Result<()> {
    let field = |(heading, cell): (&&str, String)| format!("{:11}{cell}", heading.to_lowercase() + ":");
    let mut lines: Vec<_> = HEADINGS.iter().zip(cells(share)).map(field).collect();
    lines.push(format!("creator:   {}", share.creator));
    if share.state() == v1::ShareState::Removed {
        lines.push(format!("\n{REMOVED}"));
    }
    if let Some(slot) = share.slot.as_ref().filter(|slot| slot.offered) {
        lines.push(format!("slot:      {} a day, credited to user {}", slot.price, user_name(share.owner)));
    }
    let tables = json!({ "contents": share.contents, "regions": share.regions });
    output.result(lines.join("\n"), &text::merged(value(share), tables))?;
    for (heading, table) in [("CONTENT", &share.contents), ("REGION", &share.regions)] {
        let rows = table.iter().map(|(key, counts)| [vec![printable(key.as_bytes())], count_cells(*counts)].concat());
        output.section(&[heading, "VIEWS", "DOWNLOADS", "SENT"], rows.collect())?;
    }
    Ok(())
}

const HEADINGS: [&str; 7] = ["ID", "PATH", "STATE", "EXPIRES", "VIEWS", "DOWNLOADS", "SENT"];

fn cells(share: &v1::Share) -> Vec<String> {
    let expires = time(share.expires).unwrap_or_else(|| "never".to_owned());
    let link = vec![share.id.clone(), printable(&share.path), share.state().name(), expires];
    [link, count_cells(share.total.unwrap_or_default())].concat()
}

fn count_cells(counts: v1::AccessCounts) -> Vec<String> {
    vec![counts.views.to_string(), counts.downloads.to_string(), text::bytes(counts.bytes)]
}

fn value(share: &v1::Share) -> Value {
    let link = json!({
        "id": share.id,
        "path": text::name(&share.path),
        "creator": share.creator,
        "owner": share.owner,
        "state": share.state().name(),
        "created": time(share.created),
        "expires": time(share.expires),
        "slot": share.slot.as_ref().map(slot::value),
    });
    text::merged(json!(share.total.unwrap_or_default()), link)
}

fn time(time: Option<v1::Timestamp>) -> Option<String> {
    time.map(|time| text::time(Timestamp { seconds: time.seconds, nanoseconds: 0 }))
}
