//! The API as any client sees it: listeners, errors, retries, logs and audit.

mod grpcurl;
mod idempotency;
pub mod listeners;
mod rejections;
mod requests;
