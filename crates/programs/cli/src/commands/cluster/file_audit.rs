//! `holdfast audit --files`: shows who has changed which file, newest event first.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;

use clap::Args;
use clap::builder::PossibleValuesParser;
use client::{Client, printable};
use serde_json::{Value, json};
use types::{FileAction, Network, Timestamp};
use wire::v1;
use wire::v1::principal::Principal;

use super::audit::{Range, principal_value};
use crate::Result;
use crate::ui::{Output, text};

/// The options of `audit` that concern files.
#[derive(Debug, Args)]
pub struct FileOptions {
    /// Show who created, changed, renamed, deleted or was denied files, instead of the administrative actions
    #[arg(long)]
    pub files: bool,
    /// Only this file or directory, by the path from the cluster's root that it had at the time
    #[arg(long, requires = "files")]
    path: Option<OsString>,
    /// Only this user: the name of an account or a certificate, or a UID
    #[arg(long, requires = "files")]
    user: Option<String>,
    /// Only this host or network
    #[arg(long, value_name = "CIDR", requires = "files")]
    address: Option<Network>,
    /// Only this action
    #[arg(long, requires = "files")]
    #[arg(value_parser = PossibleValuesParser::new(FileAction::ALL.iter().map(|action| action.name())))]
    action: Option<String>,
    /// Set the size limit of the file audit, such as 2GiB; 0 turns it off
    #[arg(long, value_name = "SIZE", requires = "files", value_parser = text::parse_bytes)]
    #[arg(conflicts_with_all = ["path", "user", "address", "action", "since", "before", "limit"])]
    set_size: Option<u64>,
}

/// The pages of a query, joined.
#[derive(Default)]
struct Listing {
    events: Vec<v1::FileEvent>,
    /// Whether the limit has ended the query.
    has_more: bool,
    status: v1::FileAuditStatus,
}

pub async fn run(options: FileOptions, range: Range, client: &Client, output: &mut Output) -> Result<()> {
    let FileOptions { path, user, address, action, set_size, .. } = options;
    if let Some(bytes) = set_size {
        return resize(bytes, client, output).await;
    }
    let request = v1::ListFileEventsRequest {
        path: path.unwrap_or_default().into_vec().into(),
        user: user.unwrap_or_default(),
        address: address.map(String::from).unwrap_or_default(),
        action: action.unwrap_or_default(),
        since: range.since.map(Into::into),
        before: range.before,
        ..Default::default()
    };
    let listing = Box::pin(fetch(request, range.limit, client)).await?;
    let rows = listing.events.iter().map(|event| (cells(event), value(event)));
    output.table(&["TIME", "USER", "ADDRESS", "PROTOCOL", "ACTION", "PATH"], rows)?;
    if let Some(last) = listing.events.last().filter(|_| listing.has_more) {
        output.line(format!("older events may follow: raise --limit, or continue with --before {}", last.revision))?;
    }
    let Some(line) = listing.gap(range.since) else { return Ok(()) };
    output.result(line, &text::merged(json!({ "gap": true }), status_value(&listing.status)))
}

/// Reads pages until it has `limit` events. A page is empty if none of the events that the node has examined match.
async fn fetch(mut request: v1::ListFileEventsRequest, limit: u32, client: &Client) -> Result<Listing> {
    let mut listing = Listing::default();
    loop {
        request.page_size = limit.saturating_sub(u32::try_from(listing.events.len()).unwrap_or(limit));
        if request.page_size == 0 {
            return Ok(Listing { has_more: true, ..listing });
        }
        let page = client.file_events(request.clone()).await?;
        listing.events.extend(page.events);
        listing.status = page.status.unwrap_or_default();
        if page.next_page_token.is_empty() {
            return Ok(listing);
        }
        request.page_token = page.next_page_token;
    }
}

impl Listing {
    /// Describes the gap in the file audit, if the listing may lack changes because of it.
    fn gap(&self, since: Option<Timestamp>) -> Option<String> {
        if self.status.bytes_max == 0 {
            return Some("the file audit is off: turn it on with `holdfast audit --files --set-size 1GiB`".to_owned());
        }
        let end = text::time_of(self.status.complete_since)?;
        let ends_earlier =
            self.has_more && self.events.last().is_some_and(|last| last.revision > self.status.complete_after);
        let is_reached = !ends_earlier && since.is_none_or(|since| since <= end);
        is_reached.then(|| format!("the file audit has a gap: changes before {} may be missing", text::time(end)))
    }
}

async fn resize(bytes: u64, client: &Client, output: &mut Output) -> Result<()> {
    let status = client.resize_file_audit(v1::ResizeFileAuditRequest { bytes }).await?;
    let line = match status.bytes_max {
        0 => "turned the file audit off; changes from now on cannot be looked up, or undone for one user".to_owned(),
        limit => format!("the file audit uses {} of at most {}", text::bytes(status.bytes), text::bytes(limit)),
    };
    output.summary(line, &status_value(&status))
}

fn status_value(status: &v1::FileAuditStatus) -> Value {
    json!({
        "bytes": status.bytes,
        "bytes_max": status.bytes_max,
        "complete_after": status.complete_after,
        "complete_since": text::exact_time_of(status.complete_since),
    })
}

/// Returns the cells USER, ADDRESS and PROTOCOL. A UID that is only asserted is shown with the certificate that asserts it.
pub fn actor_cells(actor: &v1::Actor) -> [String; 3] {
    let name = Some(actor.user.clone()).filter(|name| !name.is_empty());
    let caller = match actor.principal.as_ref().and_then(|principal| principal.principal.as_ref()) {
        Some(Principal::Client(client)) if actor.verified && *client == actor.user => None,
        Some(Principal::Client(client)) => Some(format!("client {client}")),
        Some(Principal::Admin(admin)) => Some(format!("admin {admin}")),
        Some(Principal::User(uid)) => Some(format!("local uid {uid}")),
        Some(Principal::Node(node)) => Some(format!("node {node}")),
        _ => None,
    };
    let user = match (name.or(actor.uid.map(|uid| format!("uid {uid}"))), caller) {
        (Some(user), Some(caller)) => format!("{user} of {caller}"),
        (user, caller) => user.or(caller).unwrap_or_default(),
    };
    let cell = |text: &str| if text.is_empty() { "-".to_owned() } else { printable(text.as_bytes()) };
    [cell(&user), cell(&actor.address), cell(&actor.protocol)]
}

/// Returns the JSON fields that say who has accessed a file.
pub fn actor_value(actor: &v1::Actor) -> Value {
    json!({
        "user": text::non_empty(&actor.user),
        "uid": actor.uid,
        "verified": actor.verified,
        "principal": principal_value(actor.principal.as_ref()),
        "address": text::non_empty(&actor.address),
        "protocol": actor.protocol,
    })
}

fn cells(event: &v1::FileEvent) -> Vec<String> {
    let [user, address, protocol] = actor_cells(&event.actor.clone().unwrap_or_default());
    let time = text::time_of(event.at).map_or_else(|| "-".to_owned(), text::time);
    let times = if event.count > 1 { format!(" ({} times)", event.count) } else { String::new() };
    let shown = |path: &[u8]| printable(path) + if event.directory && !path.ends_with(b"/") { "/" } else { "" };
    let arrow = (!event.new_path.is_empty()).then(|| format!(" -> {}", shown(&event.new_path)));
    let others = Vec::from_iter(event.other_paths.iter().map(|path| shown(path))).join(", ");
    let more = if event.has_more_paths { ", and more" } else { "" };
    let also = (!others.is_empty()).then(|| format!(" (also {others}{more})"));
    let path = shown(&event.path) + &arrow.or(also).unwrap_or_default();
    vec![time, user, address, protocol, format!("{}{times}", event.action), path]
}

fn value(event: &v1::FileEvent) -> Value {
    let fields = json!({
        "revision": event.revision,
        "time": text::exact_time_of(event.at),
        "action": event.action,
        "path": text::name(&event.path),
        "new_path": (!event.new_path.is_empty()).then(|| text::name(&event.new_path)),
        "other_paths": Vec::from_iter(event.other_paths.iter().map(|path| text::name(path))),
        "has_more_paths": event.has_more_paths,
        "lin": event.lin,
        "directory": event.directory,
        "count": event.count,
    });
    text::merged(fields, actor_value(&event.actor.clone().unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn asserted_user_is_shown_with_its_certificate() {
        let user = |client: &str, verified| {
            let principal = Some(v1::Principal { principal: Some(Principal::Client(client.to_owned())) });
            let [user, ..] =
                actor_cells(&v1::Actor { user: "bob".into(), uid: Some(7), principal, verified, ..Default::default() });
            user
        };
        assert_eq!([user("bob", true), user("eve", false)], ["bob", "bob of client eve"]);
        assert_eq!(actor_cells(&v1::Actor { uid: Some(7), ..Default::default() }), ["uid 7", "-", "-"]);
    }

    #[test]
    fn gap_is_reported_only_if_the_listing_reaches_it() {
        let at = |seconds| Timestamp { seconds, nanoseconds: 0 };
        let complete_since = Some(at(100).into());
        let status = v1::FileAuditStatus { bytes: 1, bytes_max: 2, complete_after: 50, complete_since };
        let has_gap = |revision, has_more, since| {
            let events = vec![v1::FileEvent { revision, ..Default::default() }];
            Listing { events, has_more, status }.gap(since).is_some()
        };
        assert!(has_gap(60, false, None) && has_gap(60, false, Some(at(99))) && has_gap(40, true, None));
        assert!(!has_gap(60, true, None) && !has_gap(60, false, Some(at(101))));
        assert!(Listing::default().gap(None).unwrap().contains("is off"));
    }
}
