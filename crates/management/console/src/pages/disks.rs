//! The forms that add a disk to a node, and replace one. A disk is chosen among those that the node offers.

use std::time::Duration;

use axum::http::StatusCode;
use axum::response::Response;
use maud::{Markup, html};
use web::format;
use wire::v1::{self, NodeStatus, UnusedDisk};

use super::heal;
use super::nodes::disk_state;
use crate::form::{self, Fields, Frame};
use crate::{Page, PageError, Result, ui};

pub const ADD: &str = "add_disk";
const REPLACE: &str = "replace_disk";
pub const REPLACEMENT_CONTROLS: [&str; 6] = [form::SECTION, "volume", "dir", "kit", "accept_loss", form::CONFIRMATION];
/// A disk that has stalled must not hold up the page that replaces it.
const LIST_TIMEOUT: Duration = Duration::from_secs(12);
const HOW_TO_OFFER: &str = "A disk appears here once it has an empty file system, such as ext4 or XFS, that is mounted \
                            below `/srv` or `/mnt`. List it in `/etc/fstab`, so that it is mounted after a restart.";

/// Lists the disks that a node offers. The node 0 is this one.
async fn unused(page: &Page, node: u64) -> Result<Vec<UnusedDisk>> {
    let mut nodes = page.api().nodes();
    let listed = page.clock().timeout(LIST_TIMEOUT, nodes.list_unused_disks(v1::ListUnusedDisksRequest { node })).await;
    let late = |_| PageError::new(StatusCode::GATEWAY_TIMEOUT, "The node did not list its disks in time.");
    Ok(listed.map_err(late)??.into_inner().disks)
}

/// Makes the disk that is mounted at `dir` a volume of a node. The node 0 is this one.
pub async fn add(page: &Page, node: u64, dir: &str) -> Result<()> {
    if dir.is_empty() {
        return Err(PageError::invalid("Choose a disk.").at("dir"));
    }
    page.api().nodes().add_volume(v1::AddVolumeRequest { node, dir: dir.to_owned(), disk_class: None }).await?;
    Ok(())
}

/// Describes a disk by its mount point, size and device.
fn describe(disk: &UnusedDisk) -> String {
    format!("{} ({}, {})", disk.dir, format::bytes(disk.capacity_bytes), disk.device)
}

/// Returns the control `dir`, which selects one of `disks`, and says why the others cannot be used.
fn choices(fields: &Fields, disks: &[UnusedDisk]) -> Markup {
    let choices = html! {
        @for disk in disks {
            label.check.muted[!disk.problem.is_empty()] {
                input type="radio" name="dir" value=(disk.dir) checked[fields.exact("dir") == disk.dir]
                    disabled[!disk.problem.is_empty()] required;
                span {
                    (ui::name(describe(disk).as_bytes()))
                    @if !disk.problem.is_empty() { ": " (ui::message(&disk.problem)) }
                }
            }
        }
        p.muted { @if disks.is_empty() { "There is no unused disk. " } (ui::message(HOW_TO_OFFER)) }
    };
    fields.with_error("dir", choices)
}

/// Starts to replace or remove the chosen disk, and to bring back from a backup what only that had.
pub async fn replace(page: &Page, node: u64, status: &NodeStatus, fields: &Fields) -> Result<Response> {
    let (volume, dir) = (fields.text("volume").to_owned(), fields.exact("dir").to_owned());
    if volume.is_empty() || !fields.is_checked("dir") {
        return Err(PageError::invalid("Choose the old disk, and what replaces it.").at(if volume.is_empty() {
            "volume"
        } else {
            "dir"
        }));
    }
    let kit = match fields.optional("kit") {
        Some(_) => Some(heal::checked_kit(page, fields).await?),
        None => None,
    };
    let has_failed = status.failed_volumes.iter().any(|failed| failed.volume == volume);
    let mut accept_loss = fields.is_confirmed("accept_loss")?;
    // The kit is consent to give up a failed disk only if the backups can take its place.
    if let Some(kit) = kit.as_ref().filter(|_| has_failed && !accept_loss) {
        heal::check_site(page, kit).await?;
        accept_loss = true;
    }
    let here = format!("/nodes/{node}");
    if dir.is_empty() {
        if kit.is_some() {
            return Err(PageError::invalid("Choose a new disk for the data from the backup.").at("dir"));
        }
        page.api().nodes().retire_volume(v1::RetireVolumeRequest { node, volume, accept_loss }).await?;
        return Ok(page.redirect(&here, "The disk is being emptied. Keep it until it is no longer listed."));
    }
    let request = v1::ReplaceVolumeRequest { node, volume, dir, disk_class: None, accept_loss };
    let job = page.api().nodes().replace_volume(request).await?.into_inner();
    let notice = format!("Job {} fills the new disk. Keep the old one until it is no longer listed.", job.name);
    let Some(kit) = kit else { return Ok(page.redirect(&here, notice)) };
    Ok(page.redirect(&format!("/jobs/{}", heal::start(page, &kit, Some(job.name)).await?.name), notice))
}

/// Returns both forms. `submitted` is the one that was rejected, if any.
pub async fn cards(page: &Page, action: &str, node: &NodeStatus, submitted: &Fields) -> Markup {
    if page.is_refresh || !page.may("Nodes/ListUnusedDisks") {
        return Markup::default();
    }
    let (disks, failure) = match unused(page, node.node.as_ref().map_or(0, |node| node.id)).await {
        Ok(disks) => (disks, None),
        Err(error) => (Vec::new(), Some(format!("Cannot list the unused disks: {error}"))),
    };
    let fields = submitted.section_or(ADD, &form::BLANK);
    let addition = if disks.iter().any(|disk| disk.problem.is_empty()) {
        let confirm = Some("Store data on this disk? It can then be removed only by moving its data away.");
        let frame = Frame { title: "Add a disk", action, method: "Nodes/AddVolume", button: "Add disk", confirm };
        fields.card(page, &frame, html! {
            (form::section(ADD))
            p { "The present disks stay in use. To move the data off one, such as the system's, replace it instead." }
            (choices(fields, &disks))
        })
    } else {
        ui::card("Add a disk", html! { (fields.error(page)) (choices(fields, &disks)) })
    };
    html! {
        @if let Some(failure) = failure { (ui::alert(ui::Tone::Warn, ui::message(&failure))) }
        div #disks .columns { (replacement_card(page, action, node, &disks, submitted)) (addition) }
    }
}

fn replacement_card(page: &Page, action: &str, node: &NodeStatus, disks: &[UnusedDisk], submitted: &Fields) -> Markup {
    // The button of a remedy names the old disk in the query.
    let old = page.query_text("old");
    let named = node.volumes.iter().find(|volume| !old.is_empty() && (volume.dir == old || volume.volume == old));
    let failed = node.failed_volumes.first().map_or("", |failed| &failed.volume);
    let initial = Fields::of(&[("volume", named.map_or(failed, |volume| &volume.volume))])
        .checked("accept_loss", page.query_text("lost") == "disk");
    let fields = submitted.section_or(REPLACE, &initial);
    let label = |volume: &v1::VolumeStatus| {
        let name = if volume.dir.is_empty() { &volume.volume } else { &volume.dir };
        format!("{name} ({}) {}", disk_state(node, volume).1, volume.serial_number)
    };
    let labels: Vec<_> = node.volumes.iter().map(label).collect();
    let old = node.volumes.iter().zip(&labels).map(|(volume, label)| (volume.volume.as_str(), label.as_str()));
    let old: Vec<_> = [("", "Choose a disk")].into_iter().chain(old).collect();
    let controls = html! {
        (form::section(REPLACE))
        (fields.select("volume", "Old disk", "", &old))
        h3 { "New disk" }
        label.check { input type="radio" name="dir" value="" checked[fields.is_checked("dir") && fields.exact("dir").is_empty()] required; "None: move its data to the other disks" }
        (choices(fields, disks))
        @if !node.failed_volumes.is_empty() {
            h3 { "Data that only the failed disk has" }
            p { "With the recovery kit, the failed disk is given up, and its data comes back from the backups. The job names the files that \
                 those lack. If the disk may only be unplugged, check that first." }
            (page.if_confidential(heal::kit_control(fields, false)))
        }
        (fields.risky_checkbox(
            "accept_loss",
            "If the old disk has failed, give up the data that only it has",
            "Data that is given up can come back only from a backup.",
        ))
    };
    let confirm = Some("Move the data off the old disk, and then remove it from the cluster?");
    let action = &format!("{action}/replacement");
    let frame =
        Frame { title: "Replace a disk", action, method: "Nodes/ReplaceVolume", button: "Replace disk", confirm };
    fields.upload_card(page, &frame, controls)
}
