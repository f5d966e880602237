//! One browser for the live file system, snapshots and backups, and the restores that start from it.
//!
//! A [`location`] in the query string selects a source and a path, and [`listing`] reads one page of it. Names are
//! arbitrary bytes, so they travel percent-encoded in URLs, including those of forms, and never in hidden fields.

mod archive;
mod backups;
pub(super) mod deletion;
mod download;
mod files;
pub(super) mod listing;
pub(super) mod location;
mod moving;
mod permissions;
mod restore;
mod snapshot;
mod snapshots;
mod upload;
mod versions;

use axum::Router;
use axum::extract::DefaultBodyLimit;
use axum::routing::{get, post};
use wire::v1::edit_backup_request::Edit;

pub use self::upload::PATH as UPLOAD_PATH;
use crate::App;

pub fn routes() -> Router<App> {
    Router::new()
        .route("/files", get(files::show))
        .route("/files/jump", post(files::jump))
        .route(files::FOLDER_PATH, get(files::new_folder).post(files::create_folder))
        .route(deletion::PATH, get(deletion::show).post(deletion::submit))
        .route(moving::PATH, get(moving::show).post(moving::submit))
        .route(upload::PATH, get(upload::show).post(upload::submit).layer(DefaultBodyLimit::disable()))
        .route(archive::PATH, get(archive::download))
        .route("/files/download", get(download::download))
        .route(permissions::PATH, get(permissions::show).post(permissions::update))
        .route("/files/access", post(permissions::check))
        .route("/files/versions", get(versions::show))
        .route("/snapshots", get(snapshots::list).post(snapshots::create))
        .route("/snapshots/{id}/delete", get(snapshot::show_deletion).post(snapshot::delete))
        .route("/backups", get(backups::list))
        .route("/backups/hold", post(|page| backups::edit(page, Edit::Hold)))
        .route("/backups/release", post(|page| backups::edit(page, Edit::Release)))
        .route("/restores", get(restore::list))
        .route("/restores/new", get(restore::show).post(restore::submit))
        .route("/snapshots/{id}", get(snapshot::show))
        .route("/snapshots/{id}/lock", post(snapshot::lock))
        .route("/snapshots/{id}/rollbacks", post(snapshot::preview))
        .route("/snapshots/{id}/rollbacks/{job}", get(snapshot::show_rollback).post(snapshot::confirm))
}
