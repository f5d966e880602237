//! The pages, and their routes.

mod access;
mod account;
mod activity;
mod addresses;
mod alerts;
mod audit;
mod browser;
mod capacity;
mod disks;
mod exports;
mod file_audit;
pub mod guide;
mod heal;
pub mod help;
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
mod recycle_bins;
pub mod remedy;
mod schedules;
mod shares;
mod sites;
mod space;
mod standby;
mod usage;
pub mod users;

use axum::Router;
use axum::routing::{get, post};

pub use self::browser::UPLOAD_PATH;
use crate::App;

/// Returns the routes of all pages. Each subdirectory lists its own in its `mod.rs`.
pub fn routes() -> Router<App> {
    Router::new()
        .route("/", get(overview::overview))
        .route("/nodes", get(nodes::nodes))
        .route("/nodes/token", post(membership::create_token))
        .route("/nodes/disks", get(membership::choose_node))
        .route("/nodes/{id}", get(membership::show).post(membership::submit))
        .route("/nodes/{id}/replacement", post(membership::replace_disk))
        .route(heal::PATH, get(heal::show).post(heal::submit))
        .route("/standby", get(standby::checks))
        .route("/standby/test", post(standby::start_test))
        .route("/activity", get(activity::show))
        .route("/space", get(space::directories))
        .route("/space/capacity", get(capacity::show))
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
        .route(remedy::ROUTE, get(remedy::show).post(remedy::submit))
        .route(recycle_bins::PATH, get(recycle_bins::list))
        .route("/quotas", get(quotas::list).post(quotas::set))
        .route("/quotas/{kind}/{id}/delete", post(quotas::delete))
        .route("/schedules", get(schedules::list).post(schedules::create))
        .route("/schedules/{name}", get(schedules::edit).post(schedules::update))
        .route("/schedules/{name}/delete", post(schedules::delete))
        .route("/usage", get(usage::show))
        .route("/usage/csv/{what}", get(usage::csv))
        .merge(guide::routes())
        .merge(policies::routes())
        .merge(sites::routes())
        .merge(jobs::routes())
        .merge(browser::routes())
        .merge(exports::routes())
        .merge(users::routes())
        .merge(shares::routes())
}
