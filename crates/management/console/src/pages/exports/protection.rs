//! The snapshots and backups of an export.

use maud::{Markup, html};
use types::{Policy, path_is_within};
use wire::v1;

use crate::form::{self, Fields};
use crate::ui::{self, Tone};
use crate::{Page, PageError, Result};

pub const SECTION: &str = "protection";

/// Adds the export's directory to the paths of a policy.
pub async fn add_to_policy(page: &Page, export: &v1::Export, fields: &Fields) -> Result<String> {
    let path = String::from_utf8(export.current_path.to_vec()).ok().filter(|path| !path.is_empty());
    let path = path.ok_or_else(|| PageError::invalid("A policy cannot name the folder of this share."))?;
    let client = page.client().await?;
    let policies = client.policies().await?;
    let found = policies.into_iter().find(|policy| policy.spec.name == fields.text("policy"));
    let mut policy = found.ok_or_else(|| PageError::not_found("The policy has been deleted."))?;
    let notice = format!("Policy {} includes {path} from its next backup on.", policy.spec.name);
    if !covers(&policy, path.as_bytes()) {
        let modified = policy.modified;
        policy.spec.definition.paths.push(path);
        client.update_policy(policy.spec, modified).await?;
    }
    Ok(notice)
}

fn covers(policy: &Policy, path: &[u8]) -> bool {
    !path.is_empty() && policy.spec.definition.paths.iter().any(|root| path_is_within(path, root.as_bytes()))
}

pub async fn card(page: &Page, export: &v1::Export, submitted: &Fields) -> Result<Markup> {
    let client = page.client().await?;
    let policies = client.policies().await?;
    let status = client.schedule_status().await?;
    let (covering, others): (Vec<&Policy>, Vec<&Policy>) =
        policies.iter().partition(|policy| covers(policy, &export.current_path));
    let mut schedules = client.snapshot_schedules().await?;
    schedules.retain(|schedule| schedule.covers(&export.current_path));
    let runs =
        status.snapshot_schedules.iter().filter(|run| schedules.iter().any(|schedule| schedule.name == run.name));
    let snapshots = html! {
        @for schedule in runs {
            div { a href="/schedules" { (schedule.name) } " " (last_run(page, schedule)) }
        }
        @if schedules.is_empty() {
            div { (ui::badge(Tone::Warn, "no schedule")) " " a href="/schedules" { "Schedule snapshots" } }
        }
        @if page.may("Snapshots/Create") { a href="/snapshots" { "Take a snapshot now" } }
    };
    let backups = html! {
        @for policy in &covering {
            div {
                a href={ "/policies/" (policy.id.0) } { (policy.spec.name) } " "
                @for run in &status.policies { @if run.name == policy.spec.name { (last_run(page, run)) } }
                @if !policy.spec.definition.excludes.is_empty() { span.muted { ", with exclusions" } }
            }
        }
        @if covering.is_empty() {
            (ui::badge(Tone::Warn, "in no policy"))
            @if page.may("Policies/Create") { " " a href="/policies/new" { "Create a policy" } }
        }
    };
    let body = html! {
        (ui::facts(&[("Snapshots", snapshots), ("Backups", backups)]))
        (add_form(page, export, submitted, &others))
    };
    Ok(ui::card("Protection", body))
}

fn last_run(page: &Page, status: &v1::ScheduleStatus) -> Markup {
    html! { (ui::states(status)) (ui::ago_or(page.now(), status.last_success, "has not run yet")) }
}

fn add_form(page: &Page, export: &v1::Export, submitted: &Fields, policies: &[&Policy]) -> Markup {
    let fields = submitted.section_or(SECTION, &form::BLANK);
    let options: Vec<_> =
        policies.iter().map(|policy| (policy.spec.name.as_str(), policy.spec.name.as_str())).collect();
    let controls = html! {
        (form::section(SECTION))
        (fields.select("policy", "Back up with a policy", "", &options))
        button.primary { "Add to policy" }
    };
    html! {
        (fields.error(page))
        @if page.may("Policies/Update") && !policies.is_empty() { (page.form(&super::url(&export.name), controls)) }
    }
}
