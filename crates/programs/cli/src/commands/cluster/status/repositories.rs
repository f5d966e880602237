//! The verification status of each site's repository.

use std::time::Duration;

use client::printable;
use serde_json::{Value, json};
use wire::v1;
use wire::v1::read_data::Amount;

use super::utc;
use crate::Result;
use crate::ui::problem;
use crate::ui::{Output, text};

pub fn print(sites: &[v1::SiteVerification], output: &mut Output) -> Result<()> {
    let headings = ["SITE", "STATUS", "VERIFICATION", "PRESENCE CHECKED", "ALL DATA READ SINCE", "LAST DRILL"];
    output.section(&headings, sites.iter().map(cells).collect())?;
    for site in sites {
        output.lines(site.notes().into_iter().map(problem::worded))?;
        output.lines(lock_line(site))?;
        output.lines(site.damaged_files.iter().map(|file| format!("! {}: {}", site.site, file_line(file))))?;
    }
    Ok(())
}

/// Says until when Object Lock protects a site's backups, if that is known.
pub fn lock_line(site: &v1::SiteVerification) -> Option<String> {
    let mode = text::non_empty(&site.lock_mode).map(|mode| format!(", in {mode} mode")).unwrap_or_default();
    Some(format!("Object Lock protects all backups at {} until {}{mode}.", site.site, utc(site.locked_until?)))
}

fn cells(site: &v1::SiteVerification) -> Vec<String> {
    let time = |time: Option<_>| time.map_or_else(|| "never".to_owned(), |time| utc(time).to_string());
    let drill = site.drill.as_ref().map_or_else(
        || time(None),
        |drill| format!("{} {}", if drill.failure.is_none() { "passed" } else { "failed" }, time(drill.time)),
    );
    vec![site.site.clone(), site.health().to_owned(), schedule(site), time(site.verified), time(site.data_read), drill]
}

/// Describes how often a site is verified and how much is read.
pub fn schedule(site: &v1::SiteVerification) -> String {
    match jiff::SignedDuration::try_from(Duration::from_secs(site.interval.map_or(0, wire::whole_seconds))) {
        Ok(interval) if !interval.is_zero() => format!("{} every {interval:#}", amount(site)),
        _ => "daily listing".to_owned(),
    }
}

fn amount(site: &v1::SiteVerification) -> String {
    match site.read_data.and_then(|read| read.amount).unwrap_or(Amount::Bytes(0)) {
        Amount::Percent(percent) => format!("{percent}%"),
        Amount::Bytes(bytes) => text::bytes(bytes),
    }
}

pub fn value(site: &v1::SiteVerification) -> Value {
    let time = |time: Option<_>| time.map(|time| utc(time).to_string());
    json!({
        "name": site.site,
        "health": site.health(),
        "problems": problem::values(&site.problems),
        "interval_seconds": site.interval.map_or(0, wire::whole_seconds),
        "read_data": amount(site),
        "last_verified": time(site.verified),
        "all_data_read_since": time(site.data_read),
        "pass_seconds": site.pass_duration.map(wire::whole_seconds),
        "accepts_presence": site.accepts_presence,
        "archived_objects": site.archived_objects,
        "locked_until": time(site.locked_until),
        "lock_mode": text::non_empty(&site.lock_mode),
        "next_run": time(site.next_run),
        "last_drill": site.drill.as_ref().map(|drill| json!({
            "time": time(drill.time), "passed": drill.failure.is_none(), "paths": drill.paths, "bytes": drill.bytes,
        })),
        "drills_passed": site.drills_passed,
        "drills_failed": site.drills_failed,
        "lost_objects": site.lost_objects,
        "damaged_files_total": site.damaged_files_total,
        "damaged_files": site.damaged_files.iter().map(file_value).collect::<Vec<_>>(),
    })
}

pub fn file_line(file: &v1::DamagedFile) -> String {
    let backups = match (file.first_backup, file.last_backup) {
        (first, last) if first == last => format!("backup {first}"),
        (first, last) => format!("backups {first} to {last}"),
    };
    format!("{} is lost from {backups} of policy {}", printable(&file.path), file.policy)
}

pub fn file_value(file: &v1::DamagedFile) -> Value {
    let backups = json!({ "first": file.first_backup, "last": file.last_backup });
    json!({ "path": text::name(&file.path), "policy": file.policy, "backups": backups })
}
