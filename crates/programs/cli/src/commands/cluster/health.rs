//! Presents alerts, what the data survives, and the progress of recovery.

use jiff::tz::TimeZone;
use serde_json::{Value, json};
use types::Timestamp;
use types::problem::{Span, Text};
use wire::{AlertGroup, v1};

use crate::ui::text;

/// Returns the alerts, the progress of recovery, and what the data survives.
pub fn lines(alerts: &[v1::Alert], status: &v1::ClusterStatus) -> Vec<String> {
    let survival = status.survival.iter().map(|survival| survival_line(status, survival));
    let groups = AlertGroup::all(alerts);
    groups.iter().map(group_text).chain(status.recovery.and_then(recovery_line)).chain(survival).collect()
}

fn survival_line(status: &v1::ClusterStatus, survival: &v1::Survival) -> String {
    let scrub = text::time_of(survival.scrub_time).map(|time| format!("Oldest scrub: {}.", text::time(time)));
    status.survival_sentences().into_iter().chain(scrub).collect::<Vec<_>>().join("\n")
}

/// Returns what the data survives as JSON.
pub fn survival_value(survival: &v1::Survival) -> Value {
    json!({
        "nodes": survival.nodes,
        "locations": survival.locations,
        "single_parity_backup": survival.backup_name(),
        "metadata_copies": survival.metadata_copies,
        "metadata_copy_lag_seconds": survival.metadata_copy_lag.map(|lag| lag.seconds + i64::from(lag.nanos > 0)),
        "oldest_scrub": text::exact_time_of(survival.scrub_time),
    })
}

/// Describes a cause, with its consequences and the remedies indented beneath it. Times are local.
fn group_text(group: &AlertGroup<'_>) -> String {
    let zone = TimeZone::system();
    let printable = |text: String| client::printable(text.as_bytes()).to_string();
    let shown = |text: Text| printable(text.in_zone(&zone));
    let v1::Alert { code, start_time, .. } = group.cause;
    let since = text::time_of(*start_time).map(|time| format!(", since {}", shown(Span::time(time).into())));
    let severity = group.severity().name();
    let mut lines = vec![
        format!("! {} [{severity} {code}{}]", shown(group.cause.summary_text()), since.unwrap_or_default()),
        format!("  {}", shown(group.risk_text())),
    ];
    for alert in &group.consequences {
        lines.push(format!("    - {} [{} {}]", shown(alert.summary_text()), alert.severity().name(), alert.code));
        lines.extend(group.further_risk(alert).map(|risk| format!("      {}", shown(risk))));
    }
    lines.extend(group.remedies().iter().map(|remedy| format!("  > {}", printable(remedy.for_shell()))));
    lines.join("\n")
}

/// Returns alerts as JSON.
pub fn alerts_value(alerts: &[v1::Alert]) -> Value {
    let value = |alert: &v1::Alert| {
        json!({
            "code": alert.code,
            "subject": alert.subject,
            "subjects": alert.subjects,
            "severity": alert.severity().name(),
            "since": text::exact_time_of(alert.start_time),
            "summary": alert.summary,
            "risk": alert.risk,
            "remedy": alert.remedy,
            "remedies": alert.remedies,
            "error_codes": alert.error_codes,
            "causes": alert.causes,
        })
    };
    alerts.iter().map(value).collect()
}

fn recovery_line(recovery: v1::RecoveryProgress) -> Option<String> {
    let v1::RecoveryProgress { under_replicated_bytes, misplaced_bytes, bytes_per_second, time_left, .. } = recovery;
    if under_replicated_bytes == 0 && misplaced_bytes == 0 {
        return None;
    }
    let at = |seconds: u64| Timestamp { seconds: i64::try_from(seconds).unwrap_or(i64::MAX), nanoseconds: 0 };
    let pace = time_left.map(wire::whole_seconds).map_or_else(
        || "nothing is being copied".to_owned(),
        |left| format!("copying {}/s, about {} left", text::bytes(bytes_per_second), text::between(at(0), at(left))),
    );
    let missing = text::bytes(under_replicated_bytes);
    let misplaced = text::bytes(misplaced_bytes);
    Some(format!("recovery: {missing} under-replicated, {misplaced} to move; {pace}"))
}

/// Returns the progress of recovery as JSON.
pub fn recovery_value(status: &v1::ClusterStatus) -> Value {
    let recovery = status.recovery.unwrap_or_default();
    json!({
        "under_replicated_bytes": recovery.under_replicated_bytes,
        "misplaced_bytes": recovery.misplaced_bytes,
        "bytes_per_second": recovery.bytes_per_second,
        "seconds_left": recovery.time_left.map(wire::whole_seconds),
        "moving_groups": recovery.moving_groups,
    })
}
