//! The step that gives this node its data disks.

use axum::Form;
use maud::{Markup, html};
use web::format;
use wire::v1;

use super::Step;
use crate::form::Fields;
use crate::{Page, PageError, PageResult, Result, ui};

/// The checkbox of a disk is named by this and its mount point.
const DISK_PREFIX: &str = "disk.";
/// The checkbox that retires the volume with which the node was installed.
const REPLACE: &str = "replace";

pub async fn show(page: Page, step: Step) -> PageResult {
    // A volume that has data is probably a disk that an earlier visit has added.
    let is_unused = own_volumes(&page.client().await?.status().await?).iter().all(|volume| volume.block_bytes == 0);
    render(&page, step, &Fields::default().checked(REPLACE, is_unused)).await
}

pub async fn submit(page: Page, Form(fields): Form<Fields>, step: Step) -> PageResult {
    match Box::pin(add(&page, &fields)).await {
        Ok(()) => Ok(page.redirect(step.next(), "")),
        Err(error) => render(&page, step, &fields.rejected(error)).await,
    }
}

async fn add(page: &Page, fields: &Fields) -> Result<()> {
    let client = page.client().await?;
    let status = client.status().await?;
    let dirs = fields.suffixes(DISK_PREFIX);
    if dirs.is_empty() {
        return Err(PageError::invalid("Choose at least one disk, or skip this step."));
    }
    for dir in &dirs {
        client.add_volume(v1::AddVolumeRequest { dir: dir.clone(), ..Default::default() }).await?;
    }
    if let [first] = own_volumes(&status)[..]
        && fields.is_checked(REPLACE)
    {
        let request =
            v1::RetireVolumeRequest { node: status.answered_by, volume: first.volume.clone(), accept_loss: false };
        client.retire_volume(request).await?;
    }
    Ok(())
}

fn own_volumes(status: &v1::ClusterStatus) -> Vec<&v1::VolumeStatus> {
    let volumes = status.member(status.answered_by).into_iter().flat_map(|node| &node.volumes);
    volumes.filter(|volume| !volume.retiring).collect()
}

async fn render(page: &Page, step: Step, fields: &Fields) -> PageResult {
    let status = page.client().await?.status().await?;
    let volumes = own_volumes(&status);
    let unused = page.api().nodes().list_unused_disks(v1::ListUnusedDisksRequest::default()).await?.into_inner().disks;
    let choices = html! {
        p { "Choose the disks to add. One server keeps one copy of each file, so use RAID to outlast the failure of a disk." }
        @for disk in &unused { (choice(fields, disk)) }
        @if let [first] = volumes[..] { (fields.checkbox(REPLACE, &format!("Use them instead of {}", first.dir))) }
    };
    let body = html! {
        @for volume in &volumes {
            p { "Files are stored in " code { (volume.dir) } ", which has " (format::bytes(volume.free_bytes)) " free." }
        }
        @if unused.is_empty() {
            p.muted { "A further disk appears here once it has an empty file system, and is mounted below " code { "/srv" } "." }
            (fields.error())
            (step.continue_button())
        } @else {
            (step.form(page, fields, "Add disks", choices))
        }
    };
    Ok(step.render(page, fields, body))
}

fn choice(fields: &Fields, disk: &v1::UnusedDisk) -> Markup {
    let label = format!("{} ({}, {})", disk.dir, disk.device, format::bytes(disk.capacity_bytes));
    if disk.problem.is_empty() {
        fields.checkbox(&format!("{DISK_PREFIX}{}", disk.dir), &label)
    } else {
        html! { p.muted { (label) " cannot be used: " (ui::message(&disk.problem)) "." } }
    }
}
