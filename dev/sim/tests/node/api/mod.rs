//! The API as any client sees it: listeners, errors, retries, logs and audit.

mod accounts;
mod audit;
mod data_connections;
mod idempotency;
pub mod listeners;
mod rejections;
