//! The error of a page.

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use client::ClientError;
use thiserror::Error;
use types::ErrorKind;
use wire::{ErrorCode, Failure, InvalidMessage};

pub type Result<T, E = PageError> = std::result::Result<T, E>;

/// The result of a handler.
pub type PageResult = Result<Response>;

/// A failed request. It is shown inside the console's layout.
#[derive(Clone, Debug, Error)]
#[error("{message}")]
pub struct PageError {
    /// The HTTP status.
    pub status: StatusCode,
    /// What went wrong and what to do. Text between backticks is shown as code.
    pub message: String,
    pub(crate) title: &'static str,
}

impl PageError {
    /// Creates an error.
    pub fn new(status: StatusCode, message: impl ToString) -> Self {
        let title = match status {
            StatusCode::UNAUTHORIZED => "Sign in",
            StatusCode::FORBIDDEN => "Permission denied",
            StatusCode::NOT_FOUND => "Not found",
            StatusCode::CONFLICT => "Not possible now",
            StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT => "Cluster unavailable",
            status if status.is_client_error() => "Invalid request",
            _ => "Request failed",
        };
        Self { status, message: message.to_string(), title }
    }

    /// Rejects invalid input.
    pub fn invalid(message: impl ToString) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    /// Reports that something does not exist.
    pub fn not_found(message: impl ToString) -> Self {
        Self::new(StatusCode::NOT_FOUND, message)
    }
}

impl From<Failure> for PageError {
    fn from(failure: Failure) -> Self {
        if failure.code == ErrorCode::NoCluster {
            return Self { title: "No cluster yet", ..Self::new(StatusCode::SERVICE_UNAVAILABLE, failure) };
        }
        let status = match failure.kind {
            ErrorKind::InvalidRequest => StatusCode::BAD_REQUEST,
            ErrorKind::NotFound => StatusCode::NOT_FOUND,
            ErrorKind::AlreadyExists | ErrorKind::Conflict => StatusCode::CONFLICT,
            ErrorKind::Denied => StatusCode::FORBIDDEN,
            ErrorKind::NotLeader | ErrorKind::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            ErrorKind::NoSpace | ErrorKind::OverQuota => StatusCode::INSUFFICIENT_STORAGE,
            ErrorKind::Unsupported => StatusCode::NOT_IMPLEMENTED,
            ErrorKind::Corrupt | ErrorKind::Internal => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(status, failure)
    }
}

impl From<tonic::Status> for PageError {
    fn from(status: tonic::Status) -> Self {
        Failure::from(status).into()
    }
}

impl From<ClientError> for PageError {
    fn from(error: ClientError) -> Self {
        Failure::new(error.kind(), error.code(), error.to_string()).into()
    }
}

impl From<InvalidMessage> for PageError {
    fn from(error: InvalidMessage) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, error)
    }
}

/// Leaves the rendering to the guard, which knows the session.
impl IntoResponse for PageError {
    fn into_response(self) -> Response {
        let mut response = self.status.into_response();
        response.extensions_mut().insert(self);
        response
    }
}
