//! The API as any client sees it: listeners, errors, retries, logs and audit.

mod data_connections;
mod grpcurl;
mod idempotency;
pub mod listeners;
mod rejections;
mod requests;
