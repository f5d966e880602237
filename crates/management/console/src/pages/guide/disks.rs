//! The step that gives this node its data disks.

use axum::Form;
use client::Client;
use maud::{Markup, html};
use web::format;
use wire::v1;

use super::Step;
use crate::form::Fields;
use crate::{Page, PageError, PageResult, Result, ui};

/// The checkbox of a disk is named by this and its mount point.
const DISK_PREFIX: &str = "disk.";

pub async fn show(page: Page, step: Step) -> PageResult {
    let status = page.client().await?.status().await?;
    // A volume that has data is probably a disk that an earlier visit has added.
    let fields = match own_volumes(&status)[..] {
        [only] => Fields::default().checked(&replace_checkbox(only), only.block_bytes == 0),
        _ => Fields::default(),
    };
    render(&page, step, &fields).await
}

pub async fn submit(page: Page, Form(fields): Form<Fields>, step: Step) -> PageResult {
    match Box::pin(add(&page, &fields)).await {
        Ok(()) => Ok(page.redirect(step.next(), "")),
        Err(error) => render(&page, step, &fields.rejected(error)).await,
    }
}

async fn add(page: &Page, fields: &Fields) -> Result<()> {
    if chosen(fields).is_empty() {
        return Err(PageError::invalid("Choose at least one disk, or skip this step."));
    }
    add_chosen(&page.client().await?, fields, |old| fields.is_checked(&replace_checkbox(old))).await
}

/// Returns the mount points of the disks whose [`choice`] is checked.
pub fn chosen(fields: &Fields) -> Vec<String> {
    fields.suffixes(DISK_PREFIX)
}

/// Adds those disks to the client's node. If it has a single volume that `is_replaced`, they take its place.
pub async fn add_chosen(
    client: &Client,
    fields: &Fields,
    is_replaced: impl Fn(&v1::VolumeStatus) -> bool,
) -> Result<()> {
    let status = client.status().await?;
    let mut dirs = chosen(fields);
    // The replacement comes first, because this step offers it only while the node has a single volume.
    if let [old] = own_volumes(&status)[..]
        && is_replaced(old)
        && !dirs.is_empty()
    {
        let (node, volume, dir) = (status.answered_by, old.volume.clone(), dirs.remove(0));
        client.replace_volume(v1::ReplaceVolumeRequest { node, volume, dir, ..Default::default() }).await?;
    }
    for dir in dirs {
        client.add_volume(v1::AddVolumeRequest { dir, ..Default::default() }).await?;
    }
    Ok(())
}

/// Returns the name of the checkbox that replaces a volume. It includes the volume's UUID, so that a form which is submitted
/// again does not replace the disk that it has just added.
fn replace_checkbox(volume: &v1::VolumeStatus) -> String {
    format!("replace.{}", volume.volume)
}

pub fn own_volumes(status: &v1::ClusterStatus) -> Vec<&v1::VolumeStatus> {
    let volumes = status.member(status.answered_by).into_iter().flat_map(|node| &node.volumes);
    volumes.filter(|volume| !volume.retiring).collect()
}

async fn render(page: &Page, step: Step, fields: &Fields) -> PageResult {
    let status = page.client().await?.status().await?;
    let volumes = own_volumes(&status);
    let unused = page.api().nodes().list_unused_disks(v1::ListUnusedDisksRequest::default()).await?.into_inner().disks;
    let choices = html! {
        p { "Choose the disks to add. They also keep all that is needed to outlast the loss of the system's disk." }
        p { "One server keeps one copy of each file. If a data disk fails, only RAID or more servers protect what was written since the last backup." }
        @for disk in &unused { (choice(fields, disk)) }
        @if let [first] = volumes[..] { (fields.checkbox(&replace_checkbox(first), &format!("Use them instead of {}", first.dir))) }
    };
    let body = html! {
        @for volume in &volumes {
            p { "Files are stored in " code { (volume.dir) } ", which has " (format::bytes(volume.free_bytes)) " free." }
        }
        @if unused.is_empty() {
            p.muted { "A further disk appears here once it has an empty file system, and is mounted below " code { "/srv" } "." }
            (fields.error(page))
            (step.continue_button())
        } @else {
            (step.form(page, fields, "Add disks", choices))
        }
    };
    Ok(step.render(page, fields, body))
}

pub fn choice(fields: &Fields, disk: &v1::UnusedDisk) -> Markup {
    let label = format!("{} ({}, {})", disk.dir, disk.device, format::bytes(disk.capacity_bytes));
    if disk.problem.is_empty() {
        fields.checkbox(&format!("{DISK_PREFIX}{}", disk.dir), &label)
    } else {
        html! { p.muted { (label) " cannot be used: " (ui::message(&disk.problem)) "." } }
    }
}
