//! `holdfast status PATH`: tells when and where a path was last backed up and verified.

use client::{FilePath, printable};
use serde_json::{Value, json};
use wire::v1;
use wire::v1::path_protection::State;

use super::{exposure_summary, exposure_value, utc};
use crate::ui::text;
use crate::{CliError, Invocation, Result};

pub async fn run(path: std::ffi::OsString, invocation: &mut Invocation) -> Result<()> {
    let path = FilePath::new(path.into_encoded_bytes()).map_err(CliError::usage)?.absolute();
    let name = printable(path.as_bytes());
    let path = path.as_bytes();
    let v1::DescribePathResponse { exists, policies } =
        invocation.connect().await?.path_protection(v1::DescribePathRequest { path: path.to_vec().into() }).await?;
    if !exists && policies.is_empty() {
        return Err(CliError::NotFound { what: "path", name });
    }
    let has = |state| policies.iter().any(|policy| policy.state() == state);
    // The best protection that any policy gives.
    let restorable = [State::Current, State::Journaled, State::Changed];
    let others = [State::Suspect, State::Damaged, State::Pending, State::Removed];
    let best = restorable.into_iter().chain(others).find(|state| has(*state));
    let (state, summary) = match best {
        Some(State::Removed) if !exists => ("deleted", "deleted since the last backup"),
        None | Some(State::Removed) => ("unprotected", "covered by no policy"),
        Some(state) => describe(state),
    };
    let mut lines = vec![format!("{name}: {summary}")];
    lines.extend(policies.iter().flat_map(details));
    let policies: Vec<_> = policies.iter().map(value).collect();
    let value = json!({ "path": text::name(path), "exists": exists, "state": state, "policies": policies });
    invocation.output.result(lines.join("\n"), &value)?;
    match best {
        Some(state) if restorable.contains(&state) => Ok(()),
        Some(State::Removed) if !exists => Ok(()),
        _ => Err(CliError::Unhealthy { subjects: format!("{name} ({summary})") }),
    }
}

/// Returns a state's name in JSON, and its description.
const fn describe(state: State) -> (&'static str, &'static str) {
    match state {
        State::Current => ("current", "backed up, and unchanged since"),
        State::Journaled => ("journaled", "in the journal, and unchanged since"),
        State::Changed => ("changed", "changed since the last backup"),
        State::Pending => ("pending", "not backed up yet"),
        State::Damaged => ("damaged", "cannot be restored completely from the last backup"),
        State::Suspect => ("suspect", "backed up, but the repository may be damaged: see `holdfast status`"),
        State::Removed => ("removed", "in the last backup, but will not be in the next"),
        State::Unspecified => ("unknown", "unknown"),
    }
}

fn details(policy: &v1::PathProtection) -> Vec<String> {
    let partly = if policy.partly { " (only the policy's paths below it)" } else { "" };
    let state = describe(policy.state()).1;
    let mut lines =
        vec![format!("  policy {} to site {} ({}): {state}{partly}", policy.policy, policy.site, policy.url)];
    if policy.backup.is_some() {
        for (label, event) in events(policy) {
            let when = event.map(|event| format!("{} (backup {})", utc(event.time.unwrap_or_default()), event.backup));
            lines.push(format!("    {:<12}{}", label.replace('_', " "), when.as_deref().unwrap_or("never")));
        }
    }
    if let Some(exposure) = &policy.exposure {
        lines.push(format!("    {:<12}{}", "unprotected", exposure_summary(exposure)));
    }
    lines
}

const fn events(policy: &v1::PathProtection) -> [(&'static str, Option<v1::PathBackup>); 3] {
    [("backed_up", policy.backup), ("verified", policy.verified), ("data_read", policy.data_read)]
}

fn value(policy: &v1::PathProtection) -> Value {
    let event = |event: v1::PathBackup| json!({ "backup": event.backup, "time": utc(event.time.unwrap_or_default()).to_string() });
    let fields = [
        ("policy", json!(policy.policy)),
        ("site", json!(policy.site)),
        ("url", json!(policy.url)),
        ("state", json!(describe(policy.state()).0)),
        ("partly", json!(policy.partly)),
        ("exposure", json!(policy.exposure.as_ref().map(exposure_value))),
    ];
    fields.into_iter().chain(events(policy).map(|(name, found)| (name, json!(found.map(event))))).collect()
}
