//! `holdfast snapshot schedule`: automatic cluster-wide snapshots and their retention.

use clap::{Args, Subcommand};
use client::Client;
use serde_json::{Value, json};
use types::{Retention, SnapshotSchedule};

use crate::commands::settings::{self, Name, RetentionFlags, ScheduleFlags};
use crate::commands::{examples, status};
use crate::error::CliError;
use crate::ui::output::Output;

/// Snapshot schedule commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create a schedule; without a --keep option all its snapshots are kept
    #[command(mut_arg("schedule", |arg| arg.required(true)))]
    #[command(after_help = examples(&[
        "holdfast snapshot schedule create hourly --schedule '@every 1h' --keep-last 24 --keep-daily 7",
    ]))]
    Create(Flags),
    /// Change settings of a schedule
    ///
    /// A count of 0 removes a retention rule. Retention is applied when the next snapshot is taken.
    #[command(after_help = examples(&["holdfast snapshot schedule update hourly --keep-weekly 4"]))]
    Update {
        #[command(flatten)]
        flags: Flags,
        /// Reset a setting to its default
        #[arg(long, value_name = "SETTING", value_parser = ["webhook"])]
        clear: Option<String>,
    },
    /// Pause snapshot creation and expiry
    #[command(after_help = examples(&["holdfast snapshot schedule pause hourly"]))]
    Pause {
        /// Schedule name
        name: String,
    },
    /// Resume a schedule from the next scheduled time
    #[command(after_help = examples(&["holdfast snapshot schedule resume hourly"]))]
    Resume {
        /// Schedule name
        name: String,
    },
    /// List schedules with their last success and next run
    #[command(after_help = examples(&["holdfast snapshot schedule list"]))]
    List,
    /// Delete a schedule and keep its snapshots
    #[command(after_help = examples(&["holdfast snapshot schedule delete hourly"]))]
    Delete {
        /// Schedule name
        name: String,
    },
}

/// The settings of `create` and `update`.
#[derive(Debug, Args)]
pub struct Flags {
    /// Schedule name, also used as the prefix of snapshot names
    name: Name,
    #[command(flatten)]
    timing: ScheduleFlags,
    #[command(flatten)]
    retention: RetentionFlags,
}

impl Flags {
    /// Returns `old` with the given flags applied.
    fn apply_to(self, old: SnapshotSchedule) -> SnapshotSchedule {
        let retention = self.retention.apply_to(old.retention);
        SnapshotSchedule { name: self.name.0, schedule: self.timing.apply_to(old.schedule), retention }
    }
}

pub async fn run(command: Command, client: &Client, output: &mut Output) -> Result<(), CliError> {
    let schedules = match command {
        Command::Create(flags) => {
            let new = flags.apply_to(SnapshotSchedule::default());
            client.create_snapshot_schedule(new.clone()).await?;
            vec![new]
        }
        Command::Update { flags, clear } => {
            let mut old = find(client, &flags.name.0).await?;
            old.schedule.webhook.take_if(|_| clear.is_some());
            let new = flags.apply_to(old);
            client.update_snapshot_schedule(new.clone()).await?;
            vec![new]
        }
        Command::Pause { ref name } | Command::Resume { ref name } => {
            let mut new = find(client, name).await?;
            new.schedule.paused = matches!(command, Command::Pause { .. });
            client.update_snapshot_schedule(new.clone()).await?;
            vec![new]
        }
        Command::List => client.snapshot_schedules().await?,
        Command::Delete { name } => return Ok(client.delete_snapshot_schedule(name).await?),
    };
    let statuses = client.schedule_status().await?.snapshot_schedules;
    let rows = schedules.iter().filter_map(|schedule| {
        let status = statuses.iter().find(|status| status.name == schedule.name)?;
        let fields = [
            vec![("name", json!(schedule.name))],
            settings::snapshot_schedule_fields(schedule),
            status::fields(status),
        ];
        Some(([status::cells(status), vec![describe(schedule.retention)]].concat(), Value::from_iter(fields.concat())))
    });
    output.table(&[&["NAME"][..], &status::COLUMNS, &["KEEP"]].concat(), &rows.collect::<Vec<_>>())
}

async fn find(client: &Client, name: &str) -> Result<SnapshotSchedule, CliError> {
    let found = client.snapshot_schedules().await?.into_iter().find(|schedule| schedule.name == name);
    found.ok_or_else(|| CliError::NotFound { what: "snapshot schedule", name: name.to_owned() })
}

fn describe(retention: Retention) -> String {
    let rules = settings::retention_rules(retention).into_iter().filter(|&(_, count)| count > 0);
    let rules: Vec<_> = rules.map(|(name, count)| format!("{} {count}", name.trim_start_matches("keep_"))).collect();
    if rules.is_empty() { "all".to_owned() } else { rules.join(", ") }
}
