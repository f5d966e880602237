//! Files, snapshots, backups and restores.

use axum::Router;

use crate::App;

pub fn routes() -> Router<App> {
    Router::new()
}
