//! `holdfast repo list --points`: lists every time that can be restored.

use std::cmp::Reverse;

use repo::{BackupInfo, Interval, RepoError, Repository};
use serde_json::{Value, json};

use crate::error::Result;
use crate::ui::output::{Output, warn};
use crate::ui::text;

/// Lists the backups and the intervals of their journals, newest first. Fails afterwards if a journal has a gap.
pub async fn list(repository: &Repository, output: &mut Output) -> Result<()> {
    let journals = repository.journals().await?;
    let mut points: Vec<_> =
        repository.backups().iter().map(|backup| (backup.snapshot_time, row(backup, None))).collect();
    let mut gaps = Vec::new();
    for tail in journals.tails() {
        let Some(anchor) = journals.anchor(tail.journal) else { continue };
        let end = match Box::pin(journals.read(tail)).await {
            Ok(_) => u64::MAX,
            Err(error) => {
                let RepoError::JournalGap { number, .. } = error else { return Err(error.into()) };
                gaps.push(error);
                number
            }
        };
        let intact = journals.intervals().iter().filter(|found| found.journal == tail.journal && found.number < end);
        points.extend(intact.map(|interval| (interval.time, row(anchor, Some(*interval)))));
    }
    points.sort_by_key(|(time, _)| Reverse(*time));
    let rows: Vec<_> = points.into_iter().map(|(_, row)| row).collect();
    output.table(&["TIME", "POLICY", "BACKUP", "INTERVAL"], &rows)?;
    let last = gaps.pop();
    gaps.iter().for_each(|gap| warn(output.format(), gap));
    last.map_or(Ok(()), |gap| Err(gap.into()))
}

fn row(backup: &BackupInfo, interval: Option<Interval>) -> (Vec<String>, Value) {
    let time = text::exact_time(interval.map_or(backup.snapshot_time, |interval| interval.time));
    let number = interval.map(|interval| interval.number);
    let value = json!({ "time": time, "policy": backup.policy, "backup": backup.epoch, "interval": number });
    let number = number.map_or_else(|| "-".to_owned(), |number| number.to_string());
    (vec![time, backup.policy.clone(), backup.epoch.to_string(), number], value)
}
