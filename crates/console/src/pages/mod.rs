//! The pages, and the navigation that leads to them.

mod audit;
mod browser;
mod inventory;
mod jobs;
mod nodes;
mod overview;
mod policies;
mod shares;
mod sites;
mod usage;

use axum::Router;

use crate::App;

pub fn routes() -> Router<App> {
    Router::new()
        .merge(overview::routes())
        .merge(nodes::routes())
        .merge(audit::routes())
        .merge(policies::routes())
        .merge(sites::routes())
        .merge(jobs::routes())
        .merge(browser::routes())
        .merge(usage::routes())
        .merge(shares::routes())
}

/// A link in the navigation.
pub struct Entry {
    pub label: &'static str,
    pub path: &'static str,
    /// The link is hidden from users who may not call this method.
    pub method: &'static str,
    /// See [`crate::ui::icon`].
    pub icon: &'static str,
}

const fn entry(label: &'static str, path: &'static str, method: &'static str, icon: &'static str) -> Entry {
    Entry { label, path, method, icon }
}

/// The links, under their headings.
pub const NAVIGATION: [(&str, &[Entry]); 4] = [
    (
        "Cluster",
        &[
            entry("Overview", "/", "Cluster/Status", "M3 12h4l3-7 4 14 3-7h4"),
            entry("Nodes", "/nodes", "Cluster/Status", "M4 4h16v6H4zM4 14h16v6H4zM8 7h.1M8 17h.1"),
        ],
    ),
    (
        "Protection",
        &[
            entry("Policies", "/policies", "Policies/List", "M12 3l8 3v6q0 6-8 9-8-3-8-9V6z"),
            entry("Jobs", "/jobs", "Backups/List", "M5 20v-7M12 20V5M19 20V9"),
            entry("Sites", "/sites", "Sites/List", "M7 19a4.5 4.5 0 0 1-.5-9 5.7 5.7 0 0 1 11 0 4.5 4.5 0 0 1-.5 9z"),
        ],
    ),
    (
        "Data",
        &[
            entry("Files", "/files", "Files/List", "M3 5h6l2 3h10v11H3z"),
            entry("Snapshots", "/snapshots", "Snapshots/List", "M8 8h12v12H8zM4 16V4h12"),
            entry("Backups", "/backups", "Catalog/ListRetained", "M3 4h18v5H3zM5 9v11h14V9M10 13h4"),
            entry("Restores", "/restores", "Jobs/List", "M8 4L4 8l4 4M4 8h10a6 6 0 0 1 0 12H8"),
        ],
    ),
    (
        "Administration",
        &[
            entry("Share links", "/shares", "Shares/ListSlots", "M14 4h6v6M20 4l-9 9M18 14v6H4V6h6"),
            entry("Usage", "/usage", "Billing/Invoices", "M6 3h12v18l-3-2-3 2-3-2-3 2zM10 8h4M10 12h4"),
            entry("Audit log", "/audit", "Audit/List", "M9 6h11M9 12h11M9 18h11M4 6h.1M4 12h.1M4 18h.1"),
        ],
    ),
];
