//! The menu, and the tabs that lead to the pages of each of its entries.

use maud::{Markup, html};

use crate::{Page, ui};

/// An entry of the menu. It leads to the first of its tabs that the user may open.
struct Entry {
    label: &'static str,
    /// See [`ui::icon`].
    icon: &'static str,
}

struct Tab {
    entry: &'static Entry,
    label: &'static str,
    /// The pages below this path belong to the tab too.
    path: &'static str,
    /// The tab is hidden from users who may not call this method.
    method: &'static str,
    needs_billing: bool,
}

const OVERVIEW: Entry = Entry { label: "Overview", icon: "M3 12h4l3-7 4 14 3-7h4" };
const SHARES: Entry = Entry { label: "Shares", icon: "M4 4h16v9H4zM12 13v7M4 20h16" };
const USERS: Entry = Entry { label: "Users", icon: "M12 4a4 4 0 0 1 0 8 4 4 0 0 1 0-8zM4 21q1-6 8-6t8 6" };
const FILES: Entry = Entry { label: "Files", icon: "M3 5h6l2 3h10v11H3z" };
const LINKS: Entry = Entry { label: "Links", icon: "M14 4h6v6M20 4l-9 9M18 14v6H4V6h6" };
const SNAPSHOTS: Entry = Entry { label: "Snapshots", icon: "M8 8h12v12H8zM4 16V4h12" };
const BACKUPS: Entry = Entry { label: "Backups", icon: "M12 3l8 3v6q0 6-8 9-8-3-8-9V6z" };
const JOBS: Entry = Entry { label: "Jobs", icon: "M5 20v-7M12 20V5M19 20V9" };
const NODES: Entry = Entry { label: "Nodes", icon: "M4 4h16v6H4zM4 14h16v6H4zM8 7h.1M8 17h.1" };
const SPACE: Entry = Entry { label: "Space", icon: "M12 3a9 9 0 1 0 9 9h-9zM16 3a9 9 0 0 1 5 5h-5z" };
const NOTIFICATIONS: Entry = Entry { label: "Notifications", icon: "M4 17h16l-2-3v-4a6 6 0 0 0-12 0v4zM10 21h4" };
const AUDIT_LOG: Entry = Entry { label: "Audit log", icon: "M9 6h11M9 12h11M9 18h11M4 6h.1M4 12h.1M4 18h.1" };

/// In the order of the menu. The tabs of an entry must be adjacent.
const TABS: &[Tab] = &[
    OVERVIEW.tab("Overview", "/", "Cluster/Status"),
    SHARES.tab("Shares", "/exports", "Exports/List"),
    SHARES.tab("Quotas", "/quotas", "Quotas/List"),
    SHARES.tab("Recycle bins", "/recycle-bins", "Trees/ListPersonal"),
    SHARES.tab("Open files", "/open-files", "FileAudit/ListOpenFiles"),
    USERS.tab("Users", "/users", "Accounts/ListAccounts"),
    USERS.tab("Groups", "/users/groups", "Accounts/ListGroups"),
    USERS.tab("Certificates", "/users/certificates", "Users/List"),
    USERS.tab("Domain", "/users/domain", "Smb/GetDomain"),
    USERS.tab("Sign-in", "/users/sign-in", "Accounts/SetSignInPolicy"),
    FILES.tab("Files", "/files", "Files/List"),
    LINKS.tab("Links", "/shares", "Shares/List"),
    Tab { needs_billing: true, ..LINKS.tab("Sponsor slots", "/shares/slots", "Shares/ListSlots") },
    SNAPSHOTS.tab("Snapshots", "/snapshots", "Snapshots/List"),
    SNAPSHOTS.tab("Schedules", "/schedules", "Schedules/List"),
    BACKUPS.tab("Backups", "/backups", "Catalog/ListRetained"),
    BACKUPS.tab("Policies", "/policies", "Policies/List"),
    BACKUPS.tab("Sites", "/sites", "Sites/List"),
    JOBS.tab("Jobs", "/jobs", "Backups/List"),
    JOBS.tab("Restores", "/restores", "Jobs/List"),
    NODES.tab("Nodes", "/nodes", "Cluster/Status"),
    NODES.tab("Addresses", "/addresses", "Addresses/List"),
    NODES.tab("Activity", "/activity", "Activity/Get"),
    SPACE.tab("Capacity", "/space/capacity", "Cluster/GetCapacityHistory"),
    SPACE.tab("Folders", "/space", "Namespace/DiskUsage"),
    SPACE.tab("Snapshots", "/space/snapshots", "Snapshots/GetSpace"),
    SPACE.tab("Sites", "/space/sites", "Catalog/ListRetained"),
    Tab { needs_billing: true, ..SPACE.tab("Usage", "/usage", "Billing/Invoices") },
    NOTIFICATIONS.tab("Notifications", "/notifications", "Notifications/List"),
    AUDIT_LOG.tab("Administration", "/audit", "Audit/List"),
    AUDIT_LOG.tab("File activity", "/audit/files", "FileAudit/List"),
];

impl Entry {
    const fn tab(&'static self, label: &'static str, path: &'static str, method: &'static str) -> Tab {
        Tab { entry: self, label, path, method, needs_billing: false }
    }
}

fn offered_tabs(page: &Page) -> impl Iterator<Item = &'static Tab> {
    TABS.iter().filter(|tab| page.may(tab.method) && (!tab.needs_billing || page.has_billing()))
}

/// Returns the tab to which a page belongs.
fn locate(page: &Page) -> Option<&'static Tab> {
    let contains =
        |tab: &Tab| page.uri.path().strip_prefix(tab.path).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
    TABS.iter().filter(|tab| contains(tab)).max_by_key(|tab| tab.path.len())
}

pub fn menu(page: &Page) -> Markup {
    let current = locate(page).map(|tab| tab.entry.label);
    let mut first_tabs: Vec<_> = offered_tabs(page).collect();
    first_tabs.dedup_by_key(|tab| tab.entry.label);
    html! {
        nav aria-label="Console" {
            @for Tab { entry: Entry { label, icon }, path, .. } in first_tabs {
                a href=(path) aria-current=[(current == Some(label)).then_some("page")] { (ui::icon(icon)) (label) }
            }
        }
    }
}

/// Returns the tabs of the current entry, or nothing unless there is a choice.
pub fn tabs(page: &Page) -> Markup {
    let Some(current) = locate(page) else { return Markup::default() };
    let tabs: Vec<_> = offered_tabs(page).filter(|tab| tab.entry.label == current.entry.label).collect();
    if tabs.len() < 2 {
        return Markup::default();
    }
    html! {
        nav.tabs aria-label=(current.entry.label) {
            @for tab in tabs {
                a href=(tab.path) aria-current=[(tab.path == current.path).then_some("page")] { (tab.label) }
            }
        }
    }
}
