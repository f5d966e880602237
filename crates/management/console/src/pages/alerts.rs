//! The banners of alerts: one for each cause, with a button that leads to the page where one acts.

use maud::{Markup, html};
use wire::{AlertCode as Code, AlertGroup, v1};

use super::{help, incident, standby};
use crate::Page;
use crate::ui::{self, Tone};

/// The button of some alerts.
struct Action {
    label: &'static str,
    /// `NODE` stands for the ID of the node that the alert is about.
    path: &'static str,
    /// The button is hidden from users who may not call this method.
    method: &'static str,
    codes: &'static [Code],
}

const fn action(label: &'static str, path: &'static str, method: &'static str, codes: &'static [Code]) -> Action {
    Action { label, path, method, codes }
}

const NODE: &str = "/nodes/NODE";
const STATUS: &str = "Cluster/Status";
#[rustfmt::skip]
const ACTIONS: [Action; 16] = [
    action("Block and undo", incident::PATH, incident::METHOD, &[Code::RansomwareSuspected]),
    action("Replace the disk", NODE, "Nodes/ReplaceVolume", &[Code::DiskFailed, Code::DiskSlow]),
    action("Add a disk", NODE, "Nodes/AddVolume", &[Code::VolumeFull, Code::VolumeNearlyFull]),
    action("Show the node", NODE, STATUS, &[
        Code::NodeDown, Code::DiskFailed, Code::DiskSlow, Code::DiskStalled, Code::BlocksCorrupt, Code::NodeNotInService,
    ]),
    action("Add a node", "/nodes", "Cluster/CreateTokens", &[
        Code::Forming, Code::TwoNodes, Code::TooFewNodes, Code::NoRedundancy, Code::DisksNotMirrored, Code::LocationEssential,
    ]),
    action("Show the nodes", "/nodes", STATUS, &[
        Code::DataUnreadable, Code::PoolUnwritable, Code::UnderReplicated, Code::NodeCatchingUp, Code::VolumeUnreconciled,
    ]),
    action("Show what uses space", "/space", "Snapshots/GetSpace", &[
        Code::VolumeFull, Code::VolumeNearlyFull, Code::NoSpaceForReplicas, Code::ConversionWaiting,
    ]),
    action("Show the policies", "/policies", "Policies/List", &[
        Code::BackupFailing, Code::BackupOverdue, Code::BackupPartial, Code::BackupWarning, Code::BackupWaiting, Code::NoPolicy,
        Code::ProtectionLagging, Code::BaseReleased, Code::ParityWithoutBackup, Code::TieringFailing,
    ]),
    action("Show the sites", "/sites", "Sites/List", &[
        Code::SiteUnreachable, Code::SiteDamaged, Code::SiteFull, Code::SiteNearlyFull, Code::SiteOwnerUnknown, Code::SiteMoved,
        Code::KitOutdated, Code::WithdrawalNotSaved, Code::LocksNotExtended, Code::NoObjectLock,
    ]),
    action("Show the schedules", "/schedules", "Schedules/List", &[Code::SnapshotsFailing]),
    action("Show the shares", "/exports", "Exports/List", &[Code::SmbUnavailable, Code::ExportMissing]),
    action("Show the addresses", "/addresses", "Addresses/List", &[Code::AddressUnassigned]),
    action("Show the users", "/users", "Accounts/ListAccounts", &[Code::CertificateExpiring]),
    action("Show the quotas", "/quotas", "Quotas/List", &[Code::QuotaNearlyFull]),
    action("Check the notification", "/notifications", "Notifications/List", &[Code::NotificationFailing]),
    action("Show who did it", "/audit", "Audit/List", &[Code::BackupsDeleted, Code::ProtectionLowered]),
];

/// Shows `alerts`, which are about `cluster`.
pub fn banners(page: &Page, alerts: &[v1::Alert], cluster: &v1::ClusterStatus) -> Markup {
    html! { @for group in AlertGroup::all(alerts) { (banner(page, &group, cluster)) } }
}

fn banner(page: &Page, group: &AlertGroup<'_>, cluster: &v1::ClusterStatus) -> Markup {
    let cause = group.cause;
    let tone = match group.severity() {
        v1::Severity::Critical | v1::Severity::Error => Tone::Bad,
        v1::Severity::Warning => Tone::Warn,
        v1::Severity::Info | v1::Severity::Unspecified => Tone::Info,
    };
    let risk = group.risk();
    let has_lost_files = group.members().any(|alert| alert.is(Code::DataUnreadable) || alert.is(Code::BlocksLost));
    let can_restore = has_lost_files && cluster.ready && page.may("Catalog/ListRetained");
    let body = html! {
        strong { (ui::message(&cause.summary)) } " " (ui::message(&risk))
        @if let Some(start) = cause.start_time { " " span.muted { "Began " (ui::ago(page.now(), start.seconds)) } }
        div.actions.remedy {
            (standby::actions(page, cause).unwrap_or_else(|| button(page, cause, cluster)))
            @if can_restore { a.button href="/backups" { "Restore from a backup" } }
        }
        details.remedy id={ "alert-" (cause.key().replace(char::is_whitespace, "-")) } {
            summary { @if group.consequences.is_empty() { "What to do" } @else { "Consequences, and what to do" } }
            p { (ui::message(&cause.remedy)) }
            ul {
                @for alert in &group.consequences {
                    li {
                        (ui::message(&alert.summary)) " "
                        @if !risk.contains(&alert.risk) { (ui::message(&alert.risk)) " " }
                        span.muted { (ui::message(&alert.remedy)) }
                    }
                }
            }
        }
    };
    ui::alert(tone, body)
}

/// Links to the page where the user can act on an alert, and to its runbook. Without either, links to the list of alerts.
fn button(page: &Page, alert: &v1::Alert, cluster: &v1::ClusterStatus) -> Markup {
    let name = alert.subject.split(':').next().unwrap_or_default();
    let node = cluster.nodes.iter().filter_map(|status| status.node.as_ref()).find(|node| node.name == name);
    let id = node.map(|node| format!("/{}", node.id)).unwrap_or_default();
    let action =
        ACTIONS.iter().find(|action| action.codes.iter().any(|code| alert.is(*code)) && page.may(action.method));
    let runbook = help::runbook(alert);
    html! {
        @if let Some(action) = action { a.button.primary[alert.severity() > v1::Severity::Info] href=(action.path.replace("/NODE", &id)) { (action.label) } }
        @if let Some(url) = runbook {
            a.button href=(url) { "Open the runbook" }
        } @else if action.is_none() {
            a.button href="/help/alerts#codes" { "About alerts" }
        }
    }
}
