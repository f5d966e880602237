//! Snapshot schedules.

use axum::extract::{Form, Path};
use axum::response::Response;
use maud::{Markup, html};
use policy::{CHECKED, SchedulePatch, defaults};
use types::SnapshotSchedule;
use wire::v1;

use crate::form::{Fields, Frame};
use crate::presets::Presets;
use crate::{Page, PageError, PageResult, Result, ui};

/// The key in [`SchedulePatch::SETTINGS`], the label and the hint of each optional control.
const SETTINGS: [(&str, &str, &str); 3] = [
    ("path", "Folder", "Such as `/finance`. If empty, the snapshots cover all files."),
    ("timezone", "Time zone", "Such as `Europe/Berlin`. If empty, UTC."),
    ("lock_for", "Lock each for", "Nobody can delete a locked snapshot."),
];
/// The key and the label of each retention rule.
const RULES: [(&str, &str); 6] = [
    ("keep_last", "Last"),
    ("keep_hourly", "Hourly"),
    ("keep_daily", "Daily"),
    ("keep_weekly", "Weekly"),
    ("keep_monthly", "Monthly"),
    ("keep_yearly", "Yearly"),
];
const NEW_SCHEDULE: Frame<'static> = Frame::new("New schedule", "/schedules", "Schedules/Create", "Create schedule");

pub async fn list(page: Page) -> PageResult {
    render(&page, &fields_of(&defaults::snapshot_schedule(page.zone_name()))).await
}

pub async fn create(page: Page, Form(fields): Form<Fields>) -> PageResult {
    match Box::pin(submit(&page, &fields)).await {
        Ok(()) => Ok(page.redirect("/schedules", format!("Created schedule {}.", fields.text("name")))),
        Err(error) => render(&page, &fields.rejected(error)).await,
    }
}

pub fn url(name: &str) -> String {
    format!("/schedules/{}", web::name::encode(name.as_bytes()))
}

pub async fn edit(page: Page, Path(name): Path<String>) -> PageResult {
    let schedule = page.client().await?.snapshot_schedule(&name).await?;
    Ok(render_editor(&page, &name, &fields_of(&schedule)))
}

fn fields_of(schedule: &SnapshotSchedule) -> Fields {
    let texts: Vec<_> = SchedulePatch::SETTINGS.iter().map(|setting| (setting.key, (setting.text)(schedule))).collect();
    // A switch that is off has no value.
    let values: Vec<_> =
        texts.iter().filter(|(_, text)| !text.is_empty()).map(|(key, text)| (*key, text.as_str())).collect();
    Fields::of(&values)
}

pub async fn update(page: Page, Path(name): Path<String>, Form(fields): Form<Fields>) -> PageResult {
    Ok(match Box::pin(save(&page, &name, &fields)).await {
        Ok(()) => page.redirect("/schedules", format!("Updated schedule {name}.")),
        Err(error) => render_editor(&page, &name, &fields.rejected(error)),
    })
}

pub async fn delete(page: Page, Path(name): Path<String>) -> PageResult {
    let notice = format!("Deleted schedule {name}. Its snapshots are kept.");
    page.client().await?.delete_snapshot_schedule(v1::DeleteScheduleRequest { name }).await?;
    Ok(page.redirect("/schedules", notice))
}

async fn submit(page: &Page, fields: &Fields) -> Result<()> {
    let schedule = parse(fields.text("name"), fields)?;
    Ok(page.client().await?.create_snapshot_schedule(schedule).await?)
}

async fn save(page: &Page, name: &str, fields: &Fields) -> Result<()> {
    let client = page.client().await?;
    let modified = client.snapshot_schedule(name).await?.modified;
    let schedule = SnapshotSchedule { modified, ..parse(name, fields)? };
    Ok(client.update_snapshot_schedule(schedule).await?)
}

fn parse(name: &str, fields: &Fields) -> Result<SnapshotSchedule> {
    let mut schedule = SnapshotSchedule { name: name.to_owned(), ..SnapshotSchedule::default() };
    for setting in SchedulePatch::SETTINGS {
        fields.parse(setting.key, &label(setting.key), |text| (setting.set)(&mut schedule, text))?;
    }
    if schedule.schedule.expression.is_none() {
        return Err(PageError::invalid("Choose when the schedule runs.").at("schedule"));
    }
    Ok(schedule)
}

fn label(key: &str) -> String {
    let setting = SETTINGS.iter().find(|(other, ..)| *other == key).map(|(_, label, _)| (*label).to_owned());
    let rule = RULES.iter().find(|(other, _)| *other == key).map(|(_, label)| format!("Keep {}", label.to_lowercase()));
    setting.or(rule).unwrap_or_else(|| "Schedule".to_owned())
}

async fn render(page: &Page, fields: &Fields) -> PageResult {
    let client = page.client().await?;
    let schedules = client.snapshot_schedules().await?;
    let statuses = client.schedule_status().await?.snapshot_schedules;
    let status = |name: &str| statuses.iter().find(|status| status.name == name).cloned().unwrap_or_default();
    let rows = html! { @for schedule in &schedules { (row(page, schedule, &status(&schedule.name))) } };
    let empty = ui::empty(
        "No snapshot schedules",
        "A schedule takes snapshots of all files or of one folder, and deletes the old ones.",
    );
    let list =
        ui::table_or(&["Name", "Covers", "Runs", "Keeps", "Status", "Last snapshot", "Next run", ""], rows, empty);
    let name = fields.required("name", "Name", "The names of its snapshots start with it.");
    let body =
        html! { (ui::live("schedules", list)) (fields.card(page, &NEW_SCHEDULE, html! { (name) (controls(fields)) })) };
    Ok(fields.respond(page.render("Snapshot schedules", body)))
}

fn render_editor(page: &Page, name: &str, fields: &Fields) -> Response {
    let action = url(name);
    let frame = Frame::new(name, &action, "Schedules/Update", "Save schedule");
    let controls = html! {
        (controls(fields))
        label.check { input type="checkbox" name="paused" value=(CHECKED) checked[fields.is_checked("paused")]; "Paused" }
    };
    fields.respond(page.render("Edit snapshot schedule", fields.card(page, &frame, controls)))
}

fn controls(fields: &Fields) -> Markup {
    html! {
        div.fields {
            (fields.preset("schedule", "Schedule", "", &Presets::schedules("Choose when")))
            @for (key, label, hint) in SETTINGS {
                @if key == "lock_for" { (fields.preset(key, label, hint, &Presets::periods("Not locked"))) } @else { (fields.input(key, label, hint)) }
            }
        }
        h3 { "Snapshots to keep" }
        p.muted { "A snapshot is kept if any rule selects it. Without a rule, all are kept." }
        div.fields.narrow { @for (key, label) in RULES { (fields.input(key, label, "")) } }
    }
}

fn row(page: &Page, schedule: &SnapshotSchedule, status: &v1::ScheduleStatus) -> Markup {
    let action = format!("{}/delete", url(&schedule.name));
    let question = "Delete this schedule? Its snapshots are kept, and no longer expire.";
    html! {
        tr {
            td { (ui::name(schedule.name.as_bytes())) }
            td { @if let Some(path) = &schedule.path { (ui::name(path.as_bytes())) } @else { "All files" } }
            td { (ui::schedule(&schedule.schedule)) }
            td {
                (schedule.retention.summary())
                @if let Some(period) = schedule.lock_for { div.muted { "locked for " (policy::exact_duration(period)) } }
            }
            td { (ui::states(status)) @if let Some(problem) = &status.problem { div { (crate::problem::note(page, problem)) } } }
            td { (ui::ago_or(page.now(), status.last_success, "never")) }
            td { (ui::ago_or(page.now(), status.next_run, "not scheduled")) }
            td { div.actions {
                @if page.may("Schedules/Update") { a.button href=(url(&schedule.name)) { "Edit" } }
                (page.button_for("Schedules/Delete", &action, "Delete", Some(question)))
            } }
        }
    }
}
