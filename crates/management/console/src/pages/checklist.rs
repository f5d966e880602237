//! The steps from a new cluster to a protected one, for the overview.

use maud::{Markup, html};
use types::Lin;
use wire::v1;

use crate::ui::{self, Tone};
use crate::{Page, PageError};

/// The accounts that are searched for one that can use files. Others have only a role.
const ACCOUNTS_MAX: u32 = 100;

/// Returns the checklist for an admin, or nothing once there is a backup and a snapshot schedule. The cluster must be ready.
pub async fn render(page: &Page, schedules: &v1::ScheduleStatusResponse) -> Result<Markup, PageError> {
    let has_backup = schedules.exposures.iter().any(|exposure| exposure.recovery_point.is_some());
    let has_schedule = !schedules.snapshot_schedules.is_empty();
    if (has_backup && has_schedule) || !page.may("Sites/Add") {
        return Ok(Markup::default());
    }
    let client = page.client().await?;
    let sites = client.sites().await?;
    let has_kit = sites.iter().any(|site| site.state.kit_exported);
    let has_export = !client.exports().await?.is_empty();
    let is_empty = sites.is_empty() && !has_export && client.read_entries(Lin::ROOT, None, 1, None).await?.0.is_empty();
    let first = v1::ListAccountsRequest { page_size: ACCOUNTS_MAX, ..Default::default() };
    let has_user = client.list_accounts(first).await?.accounts.iter().any(|account| account.uid.is_some());
    // Whether each step is done, the page on which to do it, its title, and the reason for it.
    let steps = [
        (has_user, "/users/groups", "Create groups and users", "Optional: make a group for each department."),
        (has_export, "/exports", "Export a directory", "Optional: it becomes a share for SMB, NFS or mounts."),
        (has_schedule, "/schedules", "Schedule snapshots", "They bring back a deleted file at once."),
        (!sites.is_empty(), "/sites", "Add a site", "It is the bucket or directory that stores the backups."),
        (has_kit, "/sites", "Save its recovery kit", "It restores the backups if the cluster is lost."),
        (!schedules.policies.is_empty(), "/policies", "Create a policy", "It says what is backed up, and when."),
        (has_backup, "/policies", "Run the first backup", "Later ones upload only what has changed."),
    ];
    let list = html! {
        ol #checklist {
            @for (is_done, path, title, reason) in steps {
                @if is_done {
                    li { (title) " " (ui::badge(Tone::Good, "done")) }
                } @else {
                    li { a href=(path) { (title) } ". " span.muted { (reason) } }
                }
            }
        }
    };
    Ok(html! { (ui::card("Get started", list)) @if is_empty { (recovery()) } })
}

fn recovery() -> Markup {
    let body = html! {
        p #recovery {
            "If this cluster replaces a lost one, recover it before you add anything. The files, users, exports and \
             policies come back from a backup. You need the recovery kit, and credentials for the bucket."
        }
        a.button href="/recover" { "Recover a cluster" }
    };
    ui::card("Recover from a backup", body)
}
