//! `holdfast cluster holds`: shows why blocks are being kept, or releases a hold.

use serde_json::{Value, json};
use wire::v1;

use crate::error::CliError;
use crate::invocation::Invocation;
use crate::ui::text;

pub async fn run(release: Option<String>, invocation: &mut Invocation) -> Result<(), CliError> {
    let client = invocation.connect().await?;
    if let Some(id) = release {
        client.release_hold(v1::ReleaseHoldRequest { id: id.clone() }).await?;
        let line = format!("released the hold {id}; the blocks that only it has kept will be deleted");
        return invocation.output.summary(line, &json!({ "released": id }));
    }
    let holds = client.holds().await?;
    if holds.is_empty() {
        return invocation.output.line("there is no hold: unused blocks are deleted as usual");
    }
    holds.iter().try_for_each(|hold| invocation.output.result(describe(hold), &value(hold)))
}

fn describe(hold: &v1::Hold) -> String {
    let since = text::time_of(hold.start_time).map(|time| format!(", since {}", text::time(time))).unwrap_or_default();
    let kept = hold.kept_bytes.map_or_else(|| "blocks that are still being counted".to_owned(), text::bytes);
    let summary = client::printable(hold.summary.as_bytes());
    format!("{}{since}: keeps {kept}\n  {summary}\n  {}\n  {}", hold.id, hold.risk, hold.remedy)
}

fn value(hold: &v1::Hold) -> Value {
    json!({
        "id": hold.id,
        "since": text::exact_time_of(hold.start_time),
        "kept_bytes": hold.kept_bytes,
        "summary": hold.summary,
        "risk": hold.risk,
        "remedy": hold.remedy,
    })
}
