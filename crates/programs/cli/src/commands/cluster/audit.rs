//! `holdfast audit`: shows the audit log, newest event first.

use clap::Args;
use runtime::Clock;
use serde_json::{Value, json};
use types::Timestamp;
use wire::v1;
use wire::v1::principal::Principal;

use super::file_audit::{self, FileOptions};
use crate::accounts::{prefetch, user_name};
use crate::ui::{row, text};
use crate::{CliError, Invocation, Result};

/// Arguments of `audit`.
#[derive(Debug, Args)]
pub struct Arguments {
    #[command(flatten)]
    range: Range,
    #[command(flatten)]
    files: FileOptions,
}

/// The options that select a part of either log.
#[derive(Debug, Args)]
pub struct Range {
    /// Show events since a time (2026-01-31T12:00:00Z) or within a duration (12h, 30d)
    #[arg(long, value_name = "TIME", value_parser = since)]
    pub since: Option<Timestamp>,
    /// Show events before this revision; pass the last revision shown to get the next page
    #[arg(long, value_name = "REVISION")]
    pub before: Option<u64>,
    /// Show at most this many events: up to 1024, or 100000 with --files
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub limit: u32,
}

pub async fn run(arguments: Arguments, invocation: &mut Invocation) -> Result<()> {
    let Arguments { range, files } = arguments;
    if files.files {
        let client = invocation.connect().await?;
        return Box::pin(file_audit::run(files, range, &client, &mut invocation.output)).await;
    }
    let Range { since, before, limit } = range;
    if limit > wire::PAGE_SIZE_MAX {
        return Err(CliError::usage(format!("without --files, --limit can be at most {}", wire::PAGE_SIZE_MAX)));
    }
    let request = v1::ListAuditRequest { before, since: since.map(Into::into), page_size: limit, ..Default::default() };
    let client = invocation.connect().await?;
    let log = client.audit_log(request).await?;
    let cluster = client.status().await.unwrap_or_default();
    prefetch(&client, &Vec::from_iter(log.records.iter().filter_map(v1::AuditRecord::uid)), &[]).await;
    let rows = log.records.iter().map(|record| (cells(record, &cluster), value(record)));
    invocation.output.table(&["REVISION", "TIME", "PRINCIPAL", "NODE", "ACTION", "RESOURCE", "RESULT"], rows)?;
    let is_last_page = log.next_page_token.is_empty();
    if is_last_page && since.is_none() && log.truncated > 0 {
        let v1::ListAuditResponse { truncated, truncated_until, .. } = log;
        let line = format!("the log was truncated up to revision {truncated_until} ({truncated} events)");
        invocation.output.result(line, &json!({ "truncated": truncated, "truncated_until": truncated_until }))?;
    }
    Ok(())
}

/// Parses an RFC 3339 time, or a duration before now.
fn since(input: &str) -> Result<Timestamp, String> {
    let Ok(ago) = input.parse::<jiff::Span>() else { return text::parse_time(input) };
    let ago = ago.to_duration(jiff::SpanRelativeTo::days_are_24_hours()).map_err(|error| error.to_string())?;
    let now = Clock::real().wall();
    Ok(Timestamp { seconds: now.seconds.saturating_sub(ago.as_secs()), nanoseconds: now.nanoseconds })
}

fn cells(record: &v1::AuditRecord, cluster: &v1::ClusterStatus) -> Vec<String> {
    let escape = |text: &str| client::printable(text.as_bytes());
    let rejection = record.error.as_ref().map(|error| format!("rejected: {}", escape(&error.message)));
    let result = rejection.unwrap_or_else(|| "ok".to_owned()) + &record.repetitions();
    let time = text::or_dash(text::time_of(record.at).map(text::time));
    let principal = escape(&record.principal_name(user_name, |node| cluster.node_name(node)));
    let node = cluster.node_name(record.node);
    row![record.revision, time, principal, node, record.action, escape(&record.resource), result]
}

/// Returns an object whose only key is the kind of principal.
pub fn principal_value(principal: Option<&v1::Principal>) -> Value {
    match principal.and_then(|principal_of| principal_of.principal.as_ref()) {
        Some(Principal::Admin(name)) => json!({ "admin": name }),
        Some(Principal::Operator(name)) => json!({ "operator": name }),
        Some(Principal::Viewer(name)) => json!({ "viewer": name }),
        Some(Principal::Client(name)) => json!({ "client": name }),
        Some(Principal::User(uid)) => json!({ "user": uid }),
        Some(Principal::Token(fingerprint)) => json!({ "token": fingerprint }),
        Some(Principal::Node(node)) => json!({ "node": node }),
        Some(Principal::Anonymous(_)) => json!({ "anonymous": true }),
        None => Value::Null,
    }
}

fn value(record: &v1::AuditRecord) -> Value {
    let error = record.error.as_ref();
    json!({
        "revision": record.revision,
        "time": text::exact_time_of(record.at),
        "principal": principal_value(record.principal.as_ref()),
        "address": text::non_empty(&record.address),
        "count": record.count,
        "node": record.node,
        "request_id": record.request_id,
        "action": record.action,
        "resource": record.resource,
        "error": error.map(|error| json!({ "code": error.code, "message": error.message })),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn since_accepts_a_time_or_a_duration() {
        assert_eq!(since("1970-01-01T00:00:07Z"), Ok(Timestamp { seconds: 7, nanoseconds: 0 }));
        let day = since("1d").unwrap().seconds;
        let hour = since("1h").unwrap().seconds;
        assert!((82_799..=82_801).contains(&(hour - day)), "{hour} {day}");
        for invalid in ["", "yesterday", "12", "2026-01-31"] {
            assert!(since(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn record_shows_principal_and_error() {
        let principal_of = |principal| Some(v1::Principal { principal: Some(principal) });
        let error = v1::Error { code: "in_use".to_owned(), message: "it is in use".to_owned(), ..Default::default() };
        let record = v1::AuditRecord {
            revision: 9,
            at: Some(v1::Timestamp { seconds: 7, nanos: 0 }),
            principal: principal_of(Principal::Admin("ada".to_owned())),
            node: 3,
            request_id: "0123456789ab-1".to_owned(),
            action: "site.remove".to_owned(),
            resource: "clo\nud".to_owned(),
            error: Some(error),
            count: 1,
            address: String::new(),
        };
        let node = Some(v1::Node { id: 3, name: "nas".to_owned(), ..Default::default() });
        let cluster =
            v1::ClusterStatus { nodes: vec![v1::NodeStatus { node, ..Default::default() }], ..Default::default() };
        let cells = cells(&record, &cluster);
        assert_eq!(cells[..5], ["9", "1970-01-01T00:00:07Z", "admin ada", "nas", "site.remove"]);
        assert!(!cells[5].contains('\n'), "control characters are escaped");
        assert_eq!(cells[6], "rejected: it is in use");
        let value = value(&record);
        assert_eq!((&value["principal"]["admin"], &value["error"]["code"]), (&json!("ada"), &json!("in_use")));
        let accepted = v1::AuditRecord { error: None, principal: principal_of(Principal::User(0)), ..record };
        assert_eq!(self::cells(&accepted, &cluster)[2], "user root");
        assert!(self::value(&accepted)["error"].is_null());
    }
}
