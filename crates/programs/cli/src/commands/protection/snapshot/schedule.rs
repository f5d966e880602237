//! `holdfast snapshot schedule`: automatic snapshots and their retention.

use clap::{Args, Subcommand};
use client::Client;
use policy::{Name, SchedulePatch};
use serde_json::{Value, json};
use types::SnapshotSchedule;
use wire::v1;

use crate::Result;
use crate::commands::cluster::status;
use crate::commands::examples;
use crate::commands::protection::settings;
use crate::ui::Output;

/// Snapshot schedule commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create a schedule; without a --keep option all its snapshots are kept
    #[command(mut_arg("schedule", |arg| arg.required(true)))]
    #[command(after_help = examples(&[
        "holdfast snapshot schedule create hourly --schedule '@every 1h' --keep-last 24 --keep-daily 7",
        "holdfast snapshot schedule create daily --schedule @daily --keep-last 30 --lock-for 7d",
        "holdfast snapshot schedule create finance --path /finance --schedule @daily --keep-monthly 84",
    ]))]
    Create(Flags),
    /// Change settings of a schedule
    ///
    /// A count of 0 removes a retention rule. Retention is applied when the next snapshot is taken.
    #[command(after_help = examples(&["holdfast snapshot schedule update hourly --keep-weekly 4"]))]
    Update {
        #[command(flatten)]
        flags: Flags,
        /// Reset settings to their defaults
        #[arg(long, value_name = "SETTING", value_delimiter = ',')]
        #[arg(value_parser = settings::clearable(SchedulePatch::SETTINGS, "schedule"))]
        clear: Vec<String>,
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
    /// Show a schedule
    #[command(after_help = examples(&["holdfast snapshot schedule show hourly"]))]
    Show {
        /// Schedule name
        name: String,
    },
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
    patch: SchedulePatch,
}

pub async fn run(command: Command, client: &Client, output: &mut Output) -> Result<()> {
    let schedules = match command {
        Command::Create(Flags { name, patch }) => {
            let mut new = SnapshotSchedule { name: name.0, ..SnapshotSchedule::default() };
            patch.apply(&mut new);
            client.create_snapshot_schedule(new.clone()).await?;
            vec![new]
        }
        Command::Update { flags, clear } => {
            let mut new = client.snapshot_schedule(&flags.name.0).await?;
            settings::clear(SchedulePatch::SETTINGS, &clear, &mut new)?;
            flags.patch.apply(&mut new);
            client.update_snapshot_schedule(new.clone()).await?;
            vec![new]
        }
        Command::Pause { ref name } | Command::Resume { ref name } => {
            let mut new = client.snapshot_schedule(name).await?;
            new.schedule.paused = matches!(command, Command::Pause { .. });
            client.update_snapshot_schedule(new.clone()).await?;
            vec![new]
        }
        Command::List => client.snapshot_schedules().await?,
        Command::Show { name } => {
            let fields = settings::snapshot_schedule_fields(&client.snapshot_schedule(&name).await?);
            return settings::show([vec![("name", json!(name))], fields].concat(), output);
        }
        Command::Delete { name } => {
            client.delete_snapshot_schedule(v1::DeleteScheduleRequest { name }).await?;
            return Ok(());
        }
    };
    let statuses = client.schedule_status().await?.snapshot_schedules;
    let rows = schedules.iter().filter_map(|schedule| {
        let status = statuses.iter().find(|status| status.name == schedule.name)?;
        let settings = settings::snapshot_schedule_fields(schedule);
        let fields = [vec![("name", json!(schedule.name))], settings, status::fields(status)];
        let path = schedule.path.as_deref().map_or_else(|| "/".to_owned(), |path| client::printable(path.as_bytes()));
        Some((
            [status::cells(status), vec![schedule.retention.summary(), path]].concat(),
            Value::from_iter(fields.concat()),
        ))
    });
    output.table(&[&["NAME"][..], &status::COLUMNS, &["KEEP", "PATH"]].concat(), rows)
}
