//! `holdfast audit`: who administered what.

use clap::Args;
use runtime::Clock;
use serde_json::{Value, json};
use types::Timestamp;
use wire::v1;
use wire::v1::principal::Principal;

use super::cluster;
use crate::error::CliError;
use crate::invocation::Invocation;
use crate::text;

/// Which records of the audit log to show: the newest, the last one first.
#[derive(Debug, Args)]
pub struct Arguments {
    /// Those since a time, such as 2026-01-31T12:00:00Z, or since so long ago, such as 12h or 30d
    #[arg(long, value_name = "TIME", value_parser = since)]
    since: Option<Timestamp>,
    /// Those before a revision: the last one of a list goes on with the next list
    #[arg(long, value_name = "REVISION")]
    before: Option<u64>,
    /// At most so many
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1024))]
    limit: u32,
}

pub async fn run(arguments: Arguments, invocation: &mut Invocation) -> Result<(), CliError> {
    let Arguments { since, before, limit } = arguments;
    let request = v1::ListAuditRequest { before, since: since.map(Into::into), limit };
    let log = invocation.connect().await?.audit_log(request).await?;
    let rows: Vec<_> = log.records.iter().map(|record| (cells(record), value(record))).collect();
    invocation.output.table(&["REVISION", "TIME", "BY", "THROUGH", "ACTION", "OF", "RESULT"], &rows)?;
    let is_last = log.records.len() < limit as usize;
    if is_last && since.is_none() && log.forgotten > 0 {
        let v1::ListAuditResponse { forgotten, forgotten_until, .. } = log;
        let line =
            format!("{forgotten} older records, until revision {forgotten_until}, have made room for newer ones");
        invocation.output.result(line, &json!({ "forgotten": forgotten, "until": forgotten_until }))?;
    }
    Ok(())
}

/// A point in time, or how long ago it was.
fn since(typed: &str) -> Result<Timestamp, String> {
    let Ok(ago) = typed.parse::<jiff::Span>() else { return cluster::time(typed) };
    let ago = ago.to_duration(jiff::SpanRelativeTo::days_are_24_hours()).map_err(|error| error.to_string())?;
    let now = Clock::real().wall();
    Ok(Timestamp { seconds: now.seconds.saturating_sub(ago.as_secs()), nanoseconds: now.nanoseconds })
}

fn name_of(record: &v1::AuditRecord) -> String {
    match record.principal.as_ref().and_then(|by| by.principal.as_ref()) {
        Some(Principal::Admin(name)) => format!("admin {name}"),
        Some(Principal::User(uid)) => format!("user {uid}"),
        Some(Principal::Token(fingerprint)) => format!("token {fingerprint}"),
        Some(Principal::Node(node)) => format!("node {node}"),
        None => "-".to_owned(),
    }
}

fn time(record: &v1::AuditRecord) -> Option<Timestamp> {
    record.at?.try_into().ok()
}

fn cells(record: &v1::AuditRecord) -> Vec<String> {
    let visible = |text: &str| client::printable(text.as_bytes());
    let result = match &record.refused {
        Some(refused) => format!("refused: {}", visible(&refused.message)),
        None => "done".to_owned(),
    };
    vec![
        record.revision.to_string(),
        time(record).map_or_else(|| "-".to_owned(), text::time),
        visible(&name_of(record)),
        format!("node {}", record.through),
        record.action.clone(),
        visible(&record.object),
        result,
    ]
}

fn value(record: &v1::AuditRecord) -> Value {
    let by = match record.principal.as_ref().and_then(|by| by.principal.as_ref()) {
        Some(Principal::Admin(name)) => json!({ "admin": name }),
        Some(Principal::User(uid)) => json!({ "user": uid }),
        Some(Principal::Token(fingerprint)) => json!({ "token": fingerprint }),
        Some(Principal::Node(node)) => json!({ "node": node }),
        None => Value::Null,
    };
    let refused = record.refused.as_ref();
    json!({
        "revision": record.revision,
        "time": time(record).map(text::decimal),
        "by": by,
        "through": record.through,
        "request": record.request,
        "action": record.action,
        "of": record.object,
        "refused": refused.map(|refused| json!({ "code": refused.code, "message": refused.message })),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_may_be_told_by_how_long_ago_it_was() {
        assert_eq!(since("1970-01-01T00:00:07Z"), Ok(Timestamp { seconds: 7, nanoseconds: 0 }));
        let (day, hour) = (since("1d").unwrap().seconds, since("1h").unwrap().seconds);
        assert!((82_799..=82_801).contains(&(hour - day)), "{hour} {day}");
        for wrong in ["", "yesterday", "12", "2026-01-31"] {
            assert!(since(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_record_tells_by_whom_and_why_it_was_refused() {
        let by = |principal| Some(v1::Principal { principal: Some(principal) });
        let refused = v1::Error { code: "in_use".to_owned(), message: "it is in use".to_owned(), ..Default::default() };
        let record = v1::AuditRecord {
            revision: 9,
            at: Some(v1::Timestamp { seconds: 7, nanoseconds: 0 }),
            principal: by(Principal::Admin("ada".to_owned())),
            through: 3,
            request: "0123456789ab-1".to_owned(),
            action: "site.remove".to_owned(),
            object: "clo\nud".to_owned(),
            refused: Some(refused),
        };
        let cells = cells(&record);
        assert_eq!(cells[..5], ["9", "1970-01-01T00:00:07Z", "admin ada", "node 3", "site.remove"]);
        assert!(!cells[5].contains('\n'), "a terminal does not obey it");
        assert_eq!(cells[6], "refused: it is in use");
        let value = value(&record);
        assert_eq!((&value["by"]["admin"], &value["refused"]["code"]), (&json!("ada"), &json!("in_use")));
        let done = v1::AuditRecord { refused: None, principal: by(Principal::User(0)), ..record };
        assert_eq!((name_of(&done), self::value(&done)["refused"].is_null()), ("user 0".to_owned(), true));
    }
}
