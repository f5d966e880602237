//! The menu, and the tabs that lead to the pages of each of its entries.

use maud::{Markup, html};

use crate::{Page, ui};

/// An entry of the menu. It leads to the first of its tabs that the user may open.
struct Entry {
    label: &'static str,
    /// See [`ui::icon`].
    icon: &'static str,
    tabs: &'static [Tab],
}

struct Tab {
    label: &'static str,
    /// The pages below this path belong to the tab too.
    path: &'static str,
    /// The tab is hidden from users who may not call this method.
    method: &'static str,
    needs_billing: bool,
}

const fn tab(label: &'static str, path: &'static str, method: &'static str) -> Tab {
    Tab { label, path, method, needs_billing: false }
}

const MENU: [Entry; 12] = [
    Entry { label: "Overview", icon: "M3 12h4l3-7 4 14 3-7h4", tabs: &[tab("Overview", "/", "Cluster/Status")] },
    Entry {
        label: "Shares",
        icon: "M4 4h16v9H4zM12 13v7M4 20h16",
        tabs: &[
            tab("Shares", "/exports", "Exports/List"),
            tab("Quotas", "/quotas", "Quotas/List"),
            tab("Open files", "/open-files", "FileAudit/ListOpenFiles"),
        ],
    },
    Entry {
        label: "Users",
        icon: "M12 4a4 4 0 0 1 0 8 4 4 0 0 1 0-8zM4 21q1-6 8-6t8 6",
        tabs: &[
            tab("Users", "/users", "Accounts/ListAccounts"),
            tab("Groups", "/users/groups", "Accounts/ListGroups"),
            tab("Certificates", "/users/certificates", "Users/List"),
            tab("Domain", "/users/domain", "Smb/GetDomain"),
            tab("Sign-in", "/users/sign-in", "Accounts/SetSignInPolicy"),
        ],
    },
    Entry { label: "Files", icon: "M3 5h6l2 3h10v11H3z", tabs: &[tab("Files", "/files", "Files/List")] },
    Entry {
        label: "Links",
        icon: "M14 4h6v6M20 4l-9 9M18 14v6H4V6h6",
        tabs: &[
            tab("Links", "/shares", "Shares/List"),
            Tab { needs_billing: true, ..tab("Sponsor slots", "/shares/slots", "Shares/ListSlots") },
        ],
    },
    Entry {
        label: "Snapshots",
        icon: "M8 8h12v12H8zM4 16V4h12",
        tabs: &[tab("Snapshots", "/snapshots", "Snapshots/List"), tab("Schedules", "/schedules", "Schedules/List")],
    },
    Entry {
        label: "Backups",
        icon: "M12 3l8 3v6q0 6-8 9-8-3-8-9V6z",
        tabs: &[
            tab("Backups", "/backups", "Catalog/ListRetained"),
            tab("Policies", "/policies", "Policies/List"),
            tab("Sites", "/sites", "Sites/List"),
        ],
    },
    Entry {
        label: "Jobs",
        icon: "M5 20v-7M12 20V5M19 20V9",
        tabs: &[tab("Jobs", "/jobs", "Backups/List"), tab("Restores", "/restores", "Jobs/List")],
    },
    Entry {
        label: "Nodes",
        icon: "M4 4h16v6H4zM4 14h16v6H4zM8 7h.1M8 17h.1",
        tabs: &[
            tab("Nodes", "/nodes", "Cluster/Status"),
            tab("Addresses", "/addresses", "Addresses/List"),
            tab("Activity", "/activity", "Activity/Get"),
        ],
    },
    Entry {
        label: "Space",
        icon: "M12 3a9 9 0 1 0 9 9h-9zM16 3a9 9 0 0 1 5 5h-5z",
        tabs: &[
            tab("Capacity", "/space/capacity", "Cluster/GetCapacityHistory"),
            tab("Directories", "/space", "Namespace/DiskUsage"),
            tab("Snapshots", "/space/snapshots", "Snapshots/GetSpace"),
            tab("Sites", "/space/sites", "Catalog/ListRetained"),
            Tab { needs_billing: true, ..tab("Usage", "/usage", "Billing/Invoices") },
        ],
    },
    Entry {
        label: "Notifications",
        icon: "M4 17h16l-2-3v-4a6 6 0 0 0-12 0v4zM10 21h4",
        tabs: &[tab("Notifications", "/notifications", "Notifications/List")],
    },
    Entry {
        label: "Audit log",
        icon: "M9 6h11M9 12h11M9 18h11M4 6h.1M4 12h.1M4 18h.1",
        tabs: &[tab("Administration", "/audit", "Audit/List"), tab("File activity", "/audit/files", "FileAudit/List")],
    },
];

impl Entry {
    fn offered_tabs(&self, page: &Page) -> impl Iterator<Item = &'static Tab> {
        self.tabs.iter().filter(|tab| page.may(tab.method) && (!tab.needs_billing || page.has_billing()))
    }
}

/// Returns the entry and the tab to which a page belongs.
fn locate(page: &Page) -> Option<(&'static Entry, &'static Tab)> {
    let contains =
        |tab: &Tab| page.uri.path().strip_prefix(tab.path).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
    let all = MENU.iter().flat_map(|entry| entry.tabs.iter().map(move |tab| (entry, tab)));
    all.filter(|(_, tab)| contains(tab)).max_by_key(|(_, tab)| tab.path.len())
}

pub fn menu(page: &Page) -> Markup {
    let current = locate(page).map(|(entry, _)| entry.label);
    html! {
        nav aria-label="Console" {
            @for entry in &MENU {
                @if let Some(first) = entry.offered_tabs(page).next() {
                    a href=(first.path) aria-current=[(current == Some(entry.label)).then_some("page")] {
                        (ui::icon(entry.icon)) (entry.label)
                    }
                }
            }
        }
    }
}

/// Returns the tabs of the current entry, or nothing unless there is a choice.
pub fn tabs(page: &Page) -> Markup {
    let Some((entry, current)) = locate(page).filter(|(entry, _)| entry.offered_tabs(page).count() > 1) else {
        return Markup::default();
    };
    html! {
        nav.tabs aria-label=(entry.label) {
            @for tab in entry.offered_tabs(page) {
                a href=(tab.path) aria-current=[(tab.path == current.path).then_some("page")] { (tab.label) }
            }
        }
    }
}
