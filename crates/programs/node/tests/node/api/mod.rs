//! The API as any client sees it: listeners, errors, retries, logs and audit.

mod grpcurl;
pub mod listeners;
mod rejections;
mod requests;
