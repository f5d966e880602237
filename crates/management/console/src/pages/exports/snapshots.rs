//! The snapshot schedule of one share, set in words, and the space that its snapshots hold.

use std::collections::BTreeSet;
use std::time::Duration;

use client::Client;
use maud::{Markup, html};
use policy::defaults;
use types::{Retention, ScheduleSpec, SnapshotSchedule};
use wire::v1;

use crate::form::{self, Fields};
use crate::ui::Tone;
use crate::{Page, PageError, Result, ui};

pub const SECTION: &str = "snapshots";

/// The value of a choice that leaves a setting as it is, because no other choice expresses it.
const UNCHANGED: &str = "unchanged";
/// The value of the choice that deletes the schedule.
const NEVER: &str = "never";

/// One option of a menu. Its position is its value.
struct Choice<T> {
    words: &'static str,
    setting: T,
}

const fn choice<T>(words: &'static str, setting: T) -> Choice<T> {
    Choice { words, setting }
}

const fn keep(daily: u32, weekly: u32, monthly: u32) -> Retention {
    Retention { last: 24, hourly: 0, daily, weekly, monthly, yearly: 0 }
}

const fn days(count: u64) -> Duration {
    Duration::from_hours(24 * count)
}

const FREQUENCIES: [Choice<&str>; 4] = [
    choice("Every 15 minutes", "@every 15m"),
    choice("Every hour", "@every 1h"),
    choice("Every day", "@daily"),
    choice("Every week", "@weekly"),
];
const RETENTIONS: [Choice<Retention>; 5] = [
    choice("The last 24, and one a day for a week", keep(7, 0, 0)),
    choice("The last 24, and one a day for a month", keep(31, 0, 0)),
    choice("As for a month, and one a week for a year", keep(31, 53, 0)),
    choice("As for a month, and one a month for 7 years", keep(31, 0, 84)),
    choice("As for a month, and one a month for 10 years", keep(31, 0, 120)),
];
const LOCKS: [Choice<Option<Duration>>; 3] =
    [choice("Not locked", None), choice("For a week", Some(days(7))), choice("For 30 days", Some(days(30)))];

/// Returns the value of the choice that has a setting.
fn value_of<T: PartialEq>(choices: &[Choice<T>], setting: &T) -> String {
    let position = choices.iter().position(|choice| choice.setting == *setting);
    position.map_or_else(|| UNCHANGED.to_owned(), |position| position.to_string())
}

/// Returns the setting that a form has chosen, or `None` to leave it as it is.
fn chosen<T: Copy>(fields: &Fields, name: &'static str, choices: &[Choice<T>]) -> Result<Option<T>> {
    if fields.text(name) == UNCHANGED {
        return Ok(None);
    }
    let choice = fields.text(name).parse().ok().and_then(|position: usize| choices.get(position));
    Ok(Some(choice.ok_or_else(|| PageError::invalid("Choose one of the options.").at(name))?.setting))
}

fn path_of(schedule: &SnapshotSchedule) -> &str {
    schedule.path.as_deref().unwrap_or("/")
}

/// Returns the first schedule that covers exactly the share's directory. A share follows its directory when that is renamed, and a
/// schedule does not. So failing that, it returns one that is blocked at a former path of the directory.
async fn own_schedule<'a>(
    client: &Client,
    schedules: &'a [SnapshotSchedule],
    export: &v1::Export,
) -> Result<Option<&'a SnapshotSchedule>> {
    if let Some(own) = schedules.iter().find(|schedule| path_of(schedule).as_bytes() == export.current_path) {
        return Ok(Some(own));
    }
    let mut blocked = client.schedule_status().await?.snapshot_schedules;
    blocked.retain(|status| status.health() == v1::Health::Blocked);
    if blocked.is_empty() {
        return Ok(None);
    }
    let snapshots = client.snapshots().await?.into_iter().filter(|snapshot| snapshot.directory().0 == export.root);
    let former =
        BTreeSet::from_iter(snapshots.map(|snapshot| snapshot.path().to_string()).chain([export.path.clone()]));
    let is_blocked = |schedule: &&SnapshotSchedule| blocked.iter().any(|status| status.name == schedule.name);
    Ok(schedules.iter().filter(is_blocked).find(|schedule| former.contains(path_of(schedule))))
}

/// Creates, changes or deletes the share's schedule.
pub async fn save(page: &Page, export: &v1::Export, fields: &Fields) -> Result<String> {
    let path = String::from_utf8(export.current_path.to_vec()).ok().filter(|path| !path.is_empty());
    let path = path.ok_or_else(|| PageError::invalid("A schedule cannot name the folder of this share."))?;
    let client = page.client().await?;
    let schedules = client.snapshot_schedules().await?;
    let existing = own_schedule(&client, &schedules, export).await?;
    if fields.text("frequency") == NEVER {
        if let Some(SnapshotSchedule { name, .. }) = existing {
            client.delete_snapshot_schedule(v1::DeleteScheduleRequest { name: name.clone() }).await?;
        }
        return Ok("The share has no schedule of its own. Its snapshots are kept, and no longer expire.".to_owned());
    }
    let mut schedule = existing.cloned().unwrap_or_else(|| {
        let base = if export.name.parse::<policy::Name>().is_ok() { &export.name } else { "share" };
        SnapshotSchedule {
            name: defaults::unused_name(base, |name| schedules.iter().any(|other| other.name == name)),
            schedule: ScheduleSpec { timezone: page.zone_name().map(str::to_owned), ..ScheduleSpec::default() },
            ..SnapshotSchedule::default()
        }
    });
    schedule.path = Some(path);
    let expression = chosen(fields, "frequency", &FREQUENCIES)?.map(str::to_owned);
    schedule.schedule.expression = expression.or(schedule.schedule.expression);
    schedule.retention = chosen(fields, "keep", &RETENTIONS)?.unwrap_or(schedule.retention);
    schedule.lock_for = chosen(fields, "lock", &LOCKS)?.unwrap_or(schedule.lock_for);
    let notice = format!("Saved schedule {}.", schedule.name);
    match existing {
        Some(_) => client.update_snapshot_schedule(schedule).await?,
        None => client.create_snapshot_schedule(schedule).await?,
    }
    Ok(notice)
}

pub async fn card(page: &Page, export: &v1::Export, submitted: &Fields) -> Result<Markup> {
    let client = page.client().await?;
    let schedules = client.snapshot_schedules().await?;
    let schedule = own_schedule(&client, &schedules, export).await?;
    let space = client.retained_space().await?;
    let is_whole = export.current_path == b"/"[..];
    let held = if is_whole { Some(&space.snapshot_bytes) } else { space.bytes_by_directory.get(&export.root) };
    let mut facts = vec![("Space held", html! { (web::format::bytes(held.copied().unwrap_or_default())) })];
    if let Some(schedule) = schedule {
        let link = html! { a href=(crate::pages::schedules::url(&schedule.name)) { (schedule.name) } };
        facts.push(("Schedule", html! { (link) ": " (ui::schedule(&schedule.schedule)) }));
        facts.push(("Keeps", html! { (schedule.retention.summary()) }));
        if path_of(schedule).as_bytes() != export.current_path && !export.current_path.is_empty() {
            let advice = " The folder has been renamed. Save the schedule to continue with the new name.";
            facts.push(("State", html! { (ui::badge(Tone::Warn, "stopped")) (advice) }));
        }
    }
    let body = html! {
        @if is_whole {
            p.muted { "This share has all files, so these are the snapshots and the schedule of the whole cluster." }
        } @else {
            p.muted { "These snapshots cover only this share, and hold no space for other files." }
        }
        (ui::facts(&facts))
        (ui::measurement(&space, page.now()))
        @if page.may("Schedules/Create") && !export.current_path.is_empty() { (schedule_form(page, export, schedule, submitted)) }
    };
    Ok(ui::card("Snapshots of this share", body))
}

fn schedule_form(page: &Page, export: &v1::Export, schedule: Option<&SnapshotSchedule>, submitted: &Fields) -> Markup {
    let expression = schedule.and_then(|schedule| schedule.schedule.expression.as_deref());
    let frequency = expression.map_or_else(|| NEVER.to_owned(), |expression| value_of(&FREQUENCIES, &expression));
    let keep = schedule.map_or_else(|| "0".to_owned(), |schedule| value_of(&RETENTIONS, &schedule.retention));
    let lock = value_of(&LOCKS, &schedule.and_then(|schedule| schedule.lock_for));
    let initial = Fields::of(&[("frequency", &frequency), ("keep", &keep), ("lock", &lock)]);
    let fields = submitted.section_or(SECTION, &initial);
    let menu = |name: &str, label: &str, hint: &str, words: &[&str], extra: Option<(&str, &str)>| {
        let values = Vec::from_iter((0..words.len()).map(|position| position.to_string()));
        let unchanged = (initial.text(name) == UNCHANGED).then_some((UNCHANGED, "As it is"));
        let listed = values.iter().map(String::as_str).zip(words.iter().copied());
        fields.select(name, label, hint, &Vec::from_iter(unchanged.into_iter().chain(extra).chain(listed)))
    };
    let lock_hint = "Nobody can delete a locked snapshot, not even an admin.";
    let controls = html! {
        (form::section(SECTION))
        (menu("frequency", "Take a snapshot", "", &FREQUENCIES.map(|choice| choice.words), Some((NEVER, "Never"))))
        (menu("keep", "Keep", "Older ones are deleted at the next run.", &RETENTIONS.map(|choice| choice.words), None))
        (menu("lock", "Lock each", lock_hint, &LOCKS.map(|choice| choice.words), None))
        button.primary { "Save schedule" }
    };
    html! { (fields.error(page)) (page.form(&super::url(&export.name), controls)) }
}
