//! The form that brings lost data back from a backup. The recovery kit in it is parsed in memory, and never stored, logged or shown.

use axum::extract::Multipart;
use axum::response::Response;
use maud::{Markup, html};
use repo::RecoveryKit;
use web::format;
use wire::v1;

use super::sites::kit;
use crate::form::Fields;
use crate::ui::{self, Tone};
use crate::{Page, PageError, PageResult, Result};

pub const PATH: &str = "/heal";
pub const METHOD: &str = "Verification/Heal";
const TITLE: &str = "Bring back lost data";

pub async fn show(page: Page) -> PageResult {
    page.require(METHOD, "Only an admin can bring back lost data.")?;
    Ok(render(&page, &Fields::default()))
}

pub async fn submit(page: Page, upload: Multipart) -> PageResult {
    page.require_confidential()?;
    let fields = Fields::read_upload(upload, &["kit"]).await?;
    let started = async { start(&page, &checked_kit(&page, &fields).await?, None).await };
    Ok(match Box::pin(started).await {
        Ok(job) => page.redirect(&format!("/jobs/{}", job.name), ""),
        Err(error) => render(&page, &fields.rejected(error)),
    })
}

/// Returns the value of the control `kit`, if it belongs to one of the cluster's sites.
pub async fn checked_kit(page: &Page, fields: &Fields) -> Result<RecoveryKit> {
    page.require_confidential()?;
    let kit = kit::uploaded(fields)?;
    let sites = page.client().await?.sites().await?;
    let is_known = sites.iter().any(|site| site.data_key_public == kit.private.public());
    is_known.then_some(kit).ok_or_else(|| PageError::invalid("This is the kit of no site of this cluster.").at("kit"))
}

/// Starts the job, which goes on until the one named `after_job` has ended.
pub async fn start(page: &Page, kit: &RecoveryKit, after_job: Option<String>) -> Result<v1::Job> {
    Ok(page.client().await?.heal(v1::HealRequest { after_job, ..request(kit) }).await?)
}

/// Fails unless the kit's site has a backup that the node can read.
pub async fn check_site(page: &Page, kit: &RecoveryKit) -> Result<()> {
    page.client().await?.heal(v1::HealRequest { validate_only: true, ..request(kit) }).await?;
    Ok(())
}

fn request(kit: &RecoveryKit) -> v1::HealRequest {
    v1::HealRequest { private_key: kit.private.expose().to_vec().into(), ..Default::default() }
}

pub fn kit_control(fields: &Fields, is_required: bool) -> Markup {
    let hint =
        "It unlocks the backups. It is never stored or logged, and this node keeps its key only until the job ends.";
    fields.file("kit", "Recovery kit", hint, is_required)
}

fn render(page: &Page, fields: &Fields) -> Response {
    let controls = html! {
        (fields.error(page))
        p { "This downloads the data that the disks have lost. It changes no file that can be read, and also repairs the snapshots." }
        (kit_control(fields, true))
        button.primary { "Bring it back" }
    };
    fields.respond(
        page.render(TITLE, html! { section.card { (page.if_confidential(page.upload_form(PATH, controls))) } }),
    )
}

/// Describes the outcome of a job, if it has healed.
pub fn outcome(job: &v1::Job) -> Markup {
    let Some(report) = job.unpack::<v1::HealReport>() else { return Markup::default() };
    let healed = format!("{} came back from the backups.", format::bytes(report.healed_bytes));
    if report.damaged_files == 0 {
        return ui::alert(Tone::Good, format!("{healed} No file lacks data."));
    }
    let unlisted = report.damaged_files.saturating_sub(report.damaged_paths.len() as u64);
    let files = html! {
        @for path in &report.damaged_paths { p { (ui::name(path)) } }
        @if unlisted > 0 { p.muted { "And " (format::count(unlisted)) " more." } }
        p { "Delete these files, or restore earlier versions from the " a href="/backups" { "backups" } "." }
    };
    html! {
        (ui::alert(Tone::Bad, format!("{healed} They lack data of {}.", format::plural(report.damaged_files, "file", "files"))))
        (ui::card("Files that lack data", files))
    }
}
