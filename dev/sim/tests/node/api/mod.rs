//! The API as any client sees it: listeners, errors, retries and audit.

mod accounts;
mod audit;
mod broken_connections;
mod capacity;
mod data_connections;
mod idempotency;
pub mod listeners;
mod rejections;
