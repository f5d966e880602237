//! What the editor's unsaved settings would do: the next runs, and which backups would be kept.

use std::iter::successors;
use std::time::Duration;

use axum::Form;
use axum::extract::Path;
use futures::future::join_all;
use jiff::tz::TimeZone;
use maud::{Markup, html};
use policy::schedule::{self, Calendar, Simulation};
use types::{Copies, PolicySpec, SiteId, Timestamp};
use web::format;
use wire::v1;

use super::draft::{Errors, NAME};
use super::editor::{Controls, Editor};
use super::fields::{FIELDS, Section};
use crate::ui::{self, Tone};
use crate::{Page, PageError, PageResult};

const NEXT_RUNS: usize = 5;
/// The most backups listed. The summary counts all.
const ROWS_MAX: usize = 400;
/// A site that is down must not hold up the rest of the preview for long.
const SITE_TIMEOUT: Duration = Duration::from_secs(10);

/// Previews changes to the policy that the path names, or a new policy if it names none.
pub async fn show(page: Page, id: Option<Path<u64>>, Form(controls): Form<Controls>) -> PageResult {
    Ok(web::html(preview(&Editor::open(page, id.map(|Path(id)| id)).await?, controls).await))
}

async fn preview(editor: &Editor, controls: Controls) -> Markup {
    let (draft, spec, mut errors) = editor.parse(controls).await;
    // What has yet to be typed is not a mistake.
    errors.retain(|key, _| !draft.text(key).is_empty());
    let warnings = warnings(editor, &spec, &errors);
    let is_needed = |section: Section| matches!(section, Section::Schedule | Section::Retention);
    let is_valid = !FIELDS.iter().any(|field| is_needed(field.section) && errors.contains_key(field.key));
    let zone = schedule::time_zone(spec.schedule.timezone.as_deref());
    let (Ok(zone), true) = (zone, is_valid) else { return warnings };

    // A new policy inherits the backups of a deleted one with the same name.
    let is_known = |site: &SiteId| !spec.name.is_empty() && editor.inventory.site(*site).is_some();
    let sites = spec.sites.iter().copied().take(Copies::SITES_MAX).filter(is_known);
    let sites = join_all(sites.map(|site| existing_backups(editor, &spec, site, &zone))).await;
    let now = Timestamp { seconds: editor.page.now(), nanoseconds: 0 };
    let forecast = move || {
        let calendar = Calendar::of(&spec.schedule).ok().flatten();
        let simulation = calendar.as_ref().map(|calendar| steady_state(calendar, &spec, &zone, now));
        let words = html! { @if let Some(calendar) = &calendar { p { (calendar.describe()) } } };
        (html! { (words) (next_runs(calendar.as_ref(), &spec, &zone, now)) }, simulation)
    };
    let (runs, simulation) = runtime::blocking(forecast).await;
    html! {
        (warnings)
        (ui::card("Next runs", runs))
        @for site in &sites { (site) }
        @if let Some(simulation) = simulation { (ui::card("Retention in the long run", simulation)) }
    }
}

fn warnings(editor: &Editor, spec: &PolicySpec, errors: &Errors) -> Markup {
    let labels = [(NAME, "Name")].into_iter().chain(FIELDS.iter().map(|field| (field.key, field.label)));
    let former = editor.spec().map(|spec| spec.definition.paths.as_slice()).unwrap_or_default();
    html! {
        @for (key, label) in labels {
            @if let Some(error) = errors.get(key) {
                (ui::alert(Tone::Bad, html! { strong { (label) } ": " (ui::message(error)) }))
            }
        }
        @for path in spec.expiring_paths(former) {
            (ui::alert(Tone::Warn, html! {
                (ui::name(path.as_bytes())) " would no longer be backed up, and its backups would expire. "
                "To keep one, hold it under " a href="/backups" { "Backups" } "."
            }))
        }
    }
}

fn next_runs(calendar: Option<&Calendar>, spec: &PolicySpec, zone: &TimeZone, now: Timestamp) -> Markup {
    let Some(calendar) = calendar else { return html! { p { "Without a schedule, the policy runs only on demand." } } };
    let slots = successors(calendar.next_after(now), |slot| calendar.next_after(*slot)).take(NEXT_RUNS);
    let table =
        ui::Table::of(slots)
            .styled("Time", "nowrap", |slot| local(slot.seconds, zone))
            .styled("", "nowrap", |slot| ui::ago(now.seconds, slot.seconds));
    html! {
        @if spec.schedule.paused { p { "The policy is paused, and runs at these times only once it is resumed." } }
        div #next-runs { (table) }
    }
}

/// Shows what the rules would keep if the policy had always run on this schedule.
fn steady_state(calendar: &Calendar, spec: &PolicySpec, zone: &TimeZone, now: Timestamp) -> Markup {
    let Simulation { kept, is_truncated } = Simulation::of(calendar, spec.retention, zone, now);
    let minimum = html! {
        @if let Some(period) = spec.keep_within {
            p { "Every backup is kept for at least " (policy::exact_duration(period)) ", whatever the other rules select." }
        }
    };
    let Some(oldest) = kept.keys().next() else {
        if spec.keep_within.is_some() {
            return minimum;
        }
        return html! { p { "Without retention rules, every backup is kept and the site keeps growing." } };
    };
    let table = ui::Table::of(kept.iter().rev().take(ROWS_MAX))
        .styled("Backup of", "nowrap", |(slot, _)| local(slot.seconds, zone))
        .column("Kept by", |(_, rules)| rules.join(", "));
    let (more, earlier) = if is_truncated { ("at least ", " or earlier") } else { ("", "") };
    html! {
        p {
            "Had the policy always run on this schedule, it would now have "
            strong { (more) (format::plural(kept.len() as u64, "backup", "backups")) }
            ", the oldest from " span.nowrap { (local(oldest.seconds, zone)) } (earlier) "."
        }
        (minimum)
        div.scroll { (table) }
    }
}

/// Shows what the rules would do to the backups at a site, if it has any.
async fn existing_backups(editor: &Editor, spec: &PolicySpec, site: SiteId, zone: &TimeZone) -> Markup {
    let request = v1::PreviewRetentionRequest { spec: Some(spec.clone().into()), site: site.0 };
    let mut client = editor.page.api().repositories();
    let body = match editor.page.clock().timeout(SITE_TIMEOUT, client.preview_retention(request)).await {
        Ok(Ok(response)) if response.get_ref().backups.is_empty() => return html! {},
        Ok(Ok(response)) => decisions(&response.get_ref().backups, zone),
        Ok(Err(status)) => ui::alert(Tone::Warn, format!("Cannot read the backups: {}", PageError::from(status))),
        Err(_) => ui::alert(Tone::Warn, "Cannot read the backups: the site did not respond in time."),
    };
    ui::card(format!("Existing backups at {}", editor.inventory.site_name(site)), body)
}

fn decisions(oldest_first: &[v1::RetentionDecision], zone: &TimeZone) -> Markup {
    let expired = oldest_first.iter().filter(|backup| backup.reasons.is_empty()).count() as u64;
    let all = format::plural(oldest_first.len() as u64, "backup", "backups");
    let expires = ui::badge(Tone::Bad, "expires");
    let table = ui::Table::of(oldest_first.iter().rev().take(ROWS_MAX))
        .number("Backup", |backup| backup.backup)
        .styled("Time", "nowrap", |backup| local(backup.time.unwrap_or_default().seconds, zone))
        .column("Kept by", |backup| html! { @if backup.reasons.is_empty() { (expires) } (backup.reasons.join(", ")) });
    html! {
        p {
            @if expired == 0 { "None of " (all) " would expire." } @else {
                strong { (format::count(expired)) " of " (all) " would expire" }
                " now. Each backup or prune applies the rules."
            }
        }
        div.scroll { (table) }
    }
}

fn local(seconds: i64, zone: &TimeZone) -> String {
    let time = schedule::utc(Timestamp { seconds, nanoseconds: 0 }).to_zoned_datetime(zone.clone());
    time.strftime("%a %F %T %Z").to_string()
}
