//! The API as any client sees it: listeners, errors, retries, logs and audit.

mod grpcurl;
mod logs;
mod requests;
