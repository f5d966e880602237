//! The protection that `holdfast protect` and the console set up, unless they are told otherwise.

use types::{PolicySpec, Retention, ScheduleSpec, SiteId, SnapshotSchedule};

const POLICY_NAME: &str = "daily";

/// Returns a nightly policy whose backups reach back a year. `timezone` is an IANA name, or `None` for UTC.
pub fn policy(site: SiteId, paths: &[&str], timezone: Option<&str>) -> PolicySpec {
    PolicySpec {
        schedule: schedule("30 2 * * *", timezone),
        retention: Retention { last: 7, daily: 14, weekly: 8, monthly: 12, ..Retention::default() },
        ..PolicySpec::new(POLICY_NAME, site, paths)
    }
}

/// Returns an hourly schedule whose snapshots reach back a week. `timezone` decides where a day ends.
pub fn snapshot_schedule(timezone: Option<&str>) -> SnapshotSchedule {
    SnapshotSchedule {
        name: "hourly".to_owned(),
        schedule: schedule("@every 1h", timezone),
        retention: Retention { last: 24, daily: 7, ..Retention::default() },
        ..SnapshotSchedule::default()
    }
}

/// Returns `base`, or else the first of `base-2`, `base-3` and so on that is not taken.
pub fn unused_name(base: &str, is_taken: impl Fn(&str) -> bool) -> String {
    let mut name = base.to_owned();
    let mut number = 1_u32;
    while is_taken(&name) {
        number += 1;
        name = format!("{base}-{number}");
    }
    name
}

fn schedule(expression: &str, timezone: Option<&str>) -> ScheduleSpec {
    ScheduleSpec { expression: Some(expression.to_owned()), timezone: timezone.map(str::to_owned), paused: false }
}
