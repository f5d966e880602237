//! The pages, and the navigation that leads to them.

mod access;
mod account;
mod activity;
mod addresses;
mod alerts;
mod audit;
mod browser;
mod checklist;
mod exports;
mod file_audit;
mod help;
mod incident;
mod inventory;
mod jobs;
mod membership;
mod names;
mod nodes;
mod notifications;
mod open_files;
mod overview;
mod policies;
mod quotas;
mod schedules;
mod shares;
mod sites;
mod space;
mod standby;
mod usage;
mod users;

use axum::Router;
use axum::routing::{get, post};

use crate::{App, Page};

/// Returns the routes of all pages. Each subdirectory lists its own in its `mod.rs`.
pub fn routes() -> Router<App> {
    Router::new()
        .route("/", get(overview::overview))
        .route("/nodes", get(nodes::nodes))
        .route("/nodes/token", post(membership::create_token))
        .route("/nodes/{id}", get(membership::show).post(membership::set_mode))
        .route("/standby", get(standby::checks))
        .route("/standby/test", post(standby::start_test))
        .route("/standby/follow", post(standby::end_test))
        .route("/activity", get(activity::show))
        .route("/space", get(space::directories))
        .route("/space/snapshots", get(space::snapshots))
        .route("/space/sites", get(space::sites))
        .route("/addresses", get(addresses::list).post(addresses::create))
        .route("/addresses/{ip}", get(addresses::edit).post(addresses::update))
        .route("/addresses/{ip}/take-shares", post(addresses::take_shares))
        .route("/addresses/{ip}/delete", post(addresses::delete))
        .route("/notifications", get(notifications::list).post(notifications::create))
        .route("/notifications/{name}", get(notifications::edit).post(notifications::update))
        .route("/notifications/{name}/test", post(notifications::send_test))
        .route("/notifications/{name}/delete", post(notifications::delete))
        .route(account::PATH, get(account::show).post(account::change_password))
        .route("/audit", get(audit::log))
        .route(file_audit::PATH, get(file_audit::show))
        .route(open_files::PATH, get(open_files::list))
        .route(open_files::CLOSE_PATH, post(open_files::close))
        .route(incident::PATH, get(incident::show).post(incident::block))
        .route(incident::DISMISS_PATH, post(incident::dismiss))
        .route("/help/{name}", get(help::show))
        .route("/quotas", get(quotas::list).post(quotas::set))
        .route("/quotas/{kind}/{id}/delete", post(quotas::delete))
        .route("/schedules", get(schedules::list).post(schedules::create))
        .route("/schedules/{name}", get(schedules::edit).post(schedules::update))
        .route("/schedules/{name}/delete", post(schedules::delete))
        .route("/usage", get(usage::show))
        .route("/usage/csv/{what}", get(usage::csv))
        .merge(policies::routes())
        .merge(sites::routes())
        .merge(jobs::routes())
        .merge(browser::routes())
        .merge(exports::routes())
        .merge(users::routes())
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

impl Entry {
    /// Returns whether the page is of use to the user.
    pub fn is_offered(&self, page: &Page) -> bool {
        let needs_billing = match self.path {
            "/usage" => true,
            // A user who may not list the links sees only sponsor slots there.
            "/shares" => !page.may("Shares/List"),
            _ => false,
        };
        page.may(self.method) && (!needs_billing || page.has_billing())
    }
}

const fn entry(label: &'static str, path: &'static str, method: &'static str, icon: &'static str) -> Entry {
    Entry { label, path, method, icon }
}

/// The links, under their headings.
pub const NAVIGATION: [(&str, &[Entry]); 5] = [
    (
        "Cluster",
        &[
            entry("Overview", "/", "Cluster/Status", "M3 12h4l3-7 4 14 3-7h4"),
            entry("Nodes", "/nodes", "Cluster/Status", "M4 4h16v6H4zM4 14h16v6H4zM8 7h.1M8 17h.1"),
            entry("Activity", "/activity", "Activity/Get", "M4 18a9 9 0 1 1 16 0M12 14l4-5"),
            entry("Space", "/space", "Snapshots/GetSpace", "M12 3a9 9 0 1 0 9 9h-9zM16 3a9 9 0 0 1 5 5h-5z"),
            entry("Addresses", "/addresses", "Addresses/List", "M4 8h15l-4-4M20 16H5l4 4"),
        ],
    ),
    (
        "Sharing",
        &[
            entry("Exports", "/exports", "Exports/List", "M4 4h16v9H4zM12 13v7M4 20h16"),
            entry("Users", "/users", "Accounts/ListAccounts", "M12 4a4 4 0 0 1 0 8 4 4 0 0 1 0-8zM4 21q1-6 8-6t8 6"),
            entry("Open files", "/open-files", "FileAudit/ListOpenFiles", "M6 3h8l4 4v14H6zM14 3v4h4"),
            entry("Quotas", "/quotas", "Quotas/List", "M3 8h18v8H3zM7 8v8M11 8v8"),
            entry("Share links", "/shares", "Shares/ListSlots", "M14 4h6v6M20 4l-9 9M18 14v6H4V6h6"),
        ],
    ),
    (
        "Protection",
        &[
            entry("Schedules", "/schedules", "Schedules/List", "M4 6h16v14H4zM4 11h16M8 3v4M16 3v4"),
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
            entry("Usage", "/usage", "Billing/Invoices", "M6 3h12v18l-3-2-3 2-3-2-3 2zM10 8h4M10 12h4"),
            entry(
                "Notifications",
                "/notifications",
                "Notifications/List",
                "M4 17h16l-2-3v-4a6 6 0 0 0-12 0v4zM10 21h4",
            ),
            entry("Audit log", "/audit", "Audit/List", "M9 6h11M9 12h11M9 18h11M4 6h.1M4 12h.1M4 18h.1"),
        ],
    ),
];
