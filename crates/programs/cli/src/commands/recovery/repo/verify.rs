//! `holdfast repo verify`: has the cluster verify a site's repository and heal it from live data.

use clap::Args;
use serde_json::{Value, json};
use wire::v1;
use wire::v1::read_data::Amount;

use crate::commands::cluster::job;
use crate::commands::cluster::status::repositories;
use crate::commands::protection::tiering_keys::grant_for_tiered_data;
use crate::ui::{Output, text};
use crate::{CliError, Invocation, Result};

/// Arguments of `repo verify`.
#[derive(Debug, Args)]
pub struct Arguments {
    #[command(flatten)]
    site: super::open::SiteSelector,
    /// Also read this much of the data (5%, 10GiB), continuing where the last verification stopped
    #[arg(long, value_name = "AMOUNT", num_args = 0..=1, default_missing_value = "100%", value_parser = parse_amount)]
    read_data: Option<Amount>,
    /// Instead of verifying now, change how often data is read: an interval (12h, 7d), or never. Objects are listed daily in any case
    #[arg(long, value_name = "INTERVAL", value_parser = parse_interval)]
    every: Option<u64>,
    /// With --every: allow 2+1 coding once a listing has shown the objects, without reading them
    #[arg(long, requires = "every", value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    accept_presence: Option<bool>,
    /// Return as soon as the job has started
    #[arg(long, conflicts_with = "every")]
    detach: bool,
}

pub async fn run(arguments: Arguments, invocation: &mut Invocation) -> Result<()> {
    let client = invocation.connect().await?;
    let output = &mut invocation.output;
    let site = arguments.site.find(&client).await?.id.0;
    let read_data = arguments.read_data.map(|amount| v1::ReadData { amount: Some(amount) });
    if let Some(interval_seconds) = arguments.every {
        let interval = Some(wire::seconds_message(interval_seconds));
        let request =
            v1::ScheduleVerificationRequest { site, interval, read_data, accept_presence: arguments.accept_presence };
        let status = client.schedule_verification(request).await?;
        let line = format!("verification of site {}: {}", status.site, repositories::schedule(&status));
        return output.result(line, &repositories::value(&status));
    }
    if let Some(kit) = &arguments.site.kit {
        grant_for_tiered_data(types::SiteId(site), kit, &client, output.format()).await;
    }
    let started = client.verify(v1::VerifyRequest { site, read_data }).await?;
    Box::pin(job::follow(&started, arguments.detach, &client, output)).await
}

/// Prints the report of a verification job, and fails if damage remains.
pub fn print(job: &str, report: &v1::VerifyReport, output: &mut Output) -> Result<()> {
    let status = report.status.clone().unwrap_or_default();
    for v1::VerifyFinding { name, problem, healed } in &report.findings {
        let line = format!("{name}: {problem}; {}", if *healed { "healed" } else { "not healed" });
        output.result(line, &json!({ "name": name, "message": problem, "healed": healed }))?;
    }
    for file in &status.damaged_files {
        output.result(repositories::file_line(file), &repositories::file_value(file))?;
    }
    let unhealed = report.findings.iter().filter(|finding| !finding.healed).count() as u64;
    let unhealed = unhealed.max(status.lost_objects);
    let outcome = match (report.findings_total, unhealed) {
        (0, _) => "no errors".to_owned(),
        (found, 0) => format!("{}, all healed", text::plural(found, "error")),
        (found, left) => format!("{}, {left} not healed", text::plural(found, "error")),
    };
    let value: Value = json!({
        "job": job,
        "site": status.site,
        "objects": report.objects,
        "bytes": report.bytes,
        "objects_read": report.objects_read,
        "bytes_read": report.bytes_read,
        "objects_archived": report.objects_archived,
        "errors": report.findings_total,
        "unhealed": unhealed,
        "damaged_files": status.damaged_files_total,
    });
    output.result(format!("verified {}: {outcome}", counts(report)), &value)?;
    if unhealed == 0 { Ok(()) } else { Err(CliError::DamageFound { findings: unhealed }) }
}

fn counts(report: &v1::VerifyReport) -> String {
    let archived = match report.objects_archived {
        0 => String::new(),
        count => format!(", skipped {count} in an archive class"),
    };
    let objects = text::plural(report.objects, "object");
    let bytes = text::bytes(report.bytes);
    format!("{objects} ({bytes}), read {} ({}){archived}", report.objects_read, text::bytes(report.bytes_read))
}

fn parse_amount(input: &str) -> Result<Amount, String> {
    if input.parse::<f64>().is_ok_and(|number| number > 0.0 && number <= 100.0) {
        return Err(format!("add a unit: {input}% or {input}GiB"));
    }
    let Some(percent) = input.strip_suffix('%') else { return text::parse_bytes(input).map(Amount::Bytes) };
    let percent = percent.parse::<f64>().ok().filter(|percent| (0.0..=100.0).contains(percent));
    percent.map(Amount::Percent).ok_or_else(|| "expected a percentage from 0% to 100%".to_owned())
}

/// Parses an interval into seconds; `never` is 0.
fn parse_interval(input: &str) -> Result<u64, String> {
    if input == "never" {
        return Ok(0);
    }
    let seconds = text::parse_duration(input).ok().map(|duration| duration.as_secs()).filter(|seconds| *seconds > 0);
    seconds.ok_or_else(|| "expected an interval such as 12h or 7d, or never".to_owned())
}
