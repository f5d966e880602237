//! `holdfast status`: summarizes the health of the cluster, backups, repositories and snapshot schedules.

mod exposure;
pub mod path;
pub mod repositories;
mod tiering;

use policy::schedule;
use serde_json::{Value, json};
use types::{JobId, Timestamp};
use wire::{AlertCode, JobName, v1};

use crate::commands::cluster;
use crate::commands::cluster::job;
use crate::commands::protection::settings::{self, Fields};
use crate::error::CliError;
use crate::invocation::Invocation;
use crate::ui::output::{Format, Output};
use crate::ui::text;

/// Headings for [`cells`], excluding the name column.
pub const COLUMNS: [&str; 4] = ["STATUS", "SCHEDULE", "LAST SUCCESS", "NEXT RUN"];

pub async fn run(invocation: &mut Invocation) -> Result<(), CliError> {
    let client = invocation.connect().await?;
    let output = &mut invocation.output;
    let (cluster, alerts) = futures::try_join!(client.status(), client.alerts())?;
    let health = cluster.health_name();
    // Without a quorum, or with damaged metadata, the other requests might only time out.
    let is_intact = cluster.nodes.iter().all(|node| node.metadata_damage.is_empty());
    let is_known = is_intact && cluster.ready && !alerts.iter().any(|alert| alert.is(AlertCode::NoQuorum));
    let (schedules, jobs, sites, tiered) = if is_known {
        futures::try_join!(
            client.schedule_status(),
            client.unresolved_jobs(),
            client.verification_status(),
            client.tiering_status()
        )?
    } else {
        Default::default()
    };
    let has_shards = cluster.pools.iter().any(|pool| pool.holds_shards);
    let pools = if has_shards { client.pools().await? } else { v1::ListPoolsResponse::default() };
    let failures = alerts.iter().filter(|alert| alert.is_failure());
    let subjects: Vec<_> = failures.map(|alert| client::printable(alert.key().as_bytes()).to_string()).collect();
    let v1::ScheduleStatusResponse { policies, snapshot_schedules, exposures } = schedules;
    if output.format() == Format::Json {
        let values = |statuses: &[_]| is_known.then(|| statuses.iter().map(value).collect::<Vec<_>>());
        let site_records = if jobs.is_empty() { Vec::new() } else { client.sites().await? };
        let value = json!({
            "healthy": subjects.is_empty(),
            "alerts": cluster::health::alerts_value(&alerts),
            "cluster_health": health,
            "cluster": cluster::value(&cluster),
            "shard_pools": cluster::pool::erasure_value(&pools),
            "jobs": jobs.iter().map(|of| job::value(of, &site_records)).collect::<Vec<_>>(),
            "policies": values(&policies),
            "exposure": is_known.then(|| exposures.iter().map(exposure::value).collect::<Vec<_>>()),
            "tiering": is_known.then(|| tiering::value(&tiered)),
            "snapshot_schedules": values(&snapshot_schedules),
            "sites": is_known.then(|| sites.iter().map(repositories::value).collect::<Vec<_>>()),
        });
        output.result("", &value)?;
    } else {
        print_cluster(&cluster, &alerts, output)?;
        cluster::pool::erasure_lines(&pools).into_iter().try_for_each(|line| output.line(line))?;
        for job in &jobs {
            output.line(job::status_line(job))?;
        }
        for (kind, statuses) in [("POLICY", &policies), ("SNAPSHOT SCHEDULE", &snapshot_schedules)] {
            output.section(&[&[kind][..], &COLUMNS].concat(), statuses.iter().map(cells).collect())?;
        }
        exposure::print(&exposures, output)?;
        repositories::print(&sites, output)?;
        tiering::print(&tiered, output)?;
    }
    if subjects.is_empty() { Ok(()) } else { Err(CliError::Unhealthy { subjects: subjects.join(", ") }) }
}

fn print_cluster(cluster: &v1::ClusterStatus, alerts: &[v1::Alert], output: &mut Output) -> Result<(), CliError> {
    let health = cluster.health_name();
    let online = cluster.nodes.iter().filter(|node| node.reachable).count();
    let members = text::count(cluster.nodes.len() as u64, "node", "nodes");
    output.line(format!("Cluster {}: {health}, {online} of {members} up", cluster.cluster))?;
    cluster::health::lines(alerts, cluster).into_iter().try_for_each(|line| output.line(line))
}

/// Returns the name and [`COLUMNS`] of a schedule, with times in its time zone.
pub fn cells(status: &v1::ScheduleStatus) -> Vec<String> {
    let spec = status.schedule.clone().unwrap_or_default();
    let zone = schedule::time_zone(spec.timezone.as_deref()).unwrap_or(jiff::tz::TimeZone::UTC);
    let local = |time| utc(time).to_zoned_datetime(zone.clone()).strftime("%F %T %Z").to_string();
    vec![
        status.name.clone(),
        status.states().join(", "),
        spec.expression.unwrap_or_else(|| "manual".to_owned()),
        status.last_success.map_or_else(|| "never".to_owned(), local),
        status.next_run.map_or_else(|| "-".to_owned(), local),
    ]
}

/// Returns the status of a schedule for JSON output. Times are RFC 3339, in UTC.
pub fn fields(status: &v1::ScheduleStatus) -> Fields {
    let time = |time: Option<_>| json!(time.map(|time| utc(time).to_string()));
    vec![
        ("health", json!(status.health_name())),
        ("problem", json!(status.problem)),
        ("warnings", json!(status.warnings)),
        ("consecutive_failures", json!(status.consecutive_failures)),
        ("last_success", time(status.last_success)),
        ("next_run", time(status.next_run)),
        ("running_job", json!(status.running_job.map(|id| JobName::backup(JobId(id)).to_string()))),
    ]
}

fn value(status: &v1::ScheduleStatus) -> Value {
    let settings = settings::schedule_fields(status.schedule.clone().unwrap_or_default().into());
    Value::from_iter([vec![("name", json!(status.name))], settings, fields(status)].concat())
}

fn utc(time: v1::Timestamp) -> jiff::Timestamp {
    schedule::utc(Timestamp { seconds: time.seconds, nanoseconds: 0 })
}
