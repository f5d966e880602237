//! The API as other programs see it, and the log.

mod grpcurl;
mod logs;
mod requests;
