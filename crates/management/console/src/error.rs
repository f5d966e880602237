//! The error of a page.

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use client::ClientError;
use maud::{Markup, html};
use thiserror::Error;
use types::problem::{Kind, Means, Problem, Remedy, Text};
use types::{ErrorKind, text};
use wire::{ErrorCode, Failure, InvalidMessage};

use crate::{Page, problem};

pub type Result<T, E = PageError> = std::result::Result<T, E>;

/// The result of a handler.
pub type PageResult = Result<Response>;

/// A failed request. It is shown inside the console's layout.
#[derive(Clone, Debug, Error)]
#[error("{message}")]
pub struct PageError {
    /// The HTTP status.
    pub status: StatusCode,
    /// What went wrong. Words between backticks are shown as code.
    pub message: Text,
    /// What to do, the best remedy first.
    pub remedies: Vec<Remedy>,
    /// The names of the controls at which a form shows the error, if it has them.
    pub(crate) controls: Vec<String>,
    pub(crate) title: &'static str,
}

impl PageError {
    /// Creates an error.
    pub fn new(status: StatusCode, message: impl ToString) -> Self {
        let message = message.to_string().into();
        Self { status, message, remedies: Vec::new(), controls: Vec::new(), title: title(status) }
    }

    /// Rejects invalid input.
    pub fn invalid(message: impl ToString) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    /// Rejects invalid input, with the settings that a problem names and its remedies.
    pub fn refused(problem: Problem) -> Self {
        wire::refused_setting(problem).into()
    }

    /// Reports that something does not exist.
    pub fn not_found(message: impl ToString) -> Self {
        Self::new(StatusCode::NOT_FOUND, message)
    }

    /// Has a form show the error at the control `name`, unless the error already points to one.
    #[must_use]
    pub fn at(mut self, name: &str) -> Self {
        if self.controls.is_empty() {
            self.controls.push(name.to_owned());
        }
        self
    }

    /// Renders the message and the remedies.
    pub fn render(&self, page: &Page) -> Markup {
        html! { (problem::text(&self.message)) (problem::remedies(Some(page), &self.remedies)) }
    }
}

fn title(status: StatusCode) -> &'static str {
    match status {
        StatusCode::UNAUTHORIZED => "Sign in",
        StatusCode::FORBIDDEN => "Permission denied",
        StatusCode::NOT_FOUND => "Not found",
        StatusCode::CONFLICT => "Not possible now",
        StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT => "Cluster unavailable",
        status if status.is_client_error() => "Invalid request",
        _ => "Request failed",
    }
}

impl From<Failure> for PageError {
    fn from(failure: Failure) -> Self {
        let has_no_cluster = failure.code == ErrorCode::NoCluster;
        let status = match failure.kind {
            _ if has_no_cluster => StatusCode::SERVICE_UNAVAILABLE,
            ErrorKind::InvalidRequest => StatusCode::BAD_REQUEST,
            ErrorKind::NotFound => StatusCode::NOT_FOUND,
            ErrorKind::AlreadyExists | ErrorKind::Conflict => StatusCode::CONFLICT,
            ErrorKind::Denied => StatusCode::FORBIDDEN,
            ErrorKind::NotLeader | ErrorKind::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            ErrorKind::NoSpace | ErrorKind::OverQuota => StatusCode::INSUFFICIENT_STORAGE,
            ErrorKind::Unsupported => StatusCode::NOT_IMPLEMENTED,
            ErrorKind::Corrupt | ErrorKind::Internal => StatusCode::INTERNAL_SERVER_ERROR,
        };
        let controls = controls_of(&failure);
        let Problem { text: message, remedies, .. } = failure.into();
        let title = if has_no_cluster { "No cluster yet" } else { title(status) };
        Self { status, message, remedies, controls, title }
    }
}

/// Returns the controls that can resolve a failure: those of the options that it advises, or else of the settings that it names,
/// or else the one that its code suggests.
fn controls_of(failure: &Failure) -> Vec<String> {
    let options = failure.remedies.iter().filter_map(|remedy| match remedy.definition()?.means {
        Means::Option { option, .. } => option.trim_start_matches('-').split([' ', '=']).next(),
        Means::Command(_) | Means::Manual => None,
    });
    let mut names: Vec<&str> = options.collect();
    if names.is_empty() {
        names.extend(failure.subjects().filter(|span| span.kind == Kind::Setting).map(|span| span.text.as_str()));
        names.extend(failure.fields.get("setting").map(String::as_str));
    }
    if names.is_empty() {
        names.extend(match failure.code {
            ErrorCode::RecordExists | ErrorCode::Exists => Some("name"),
            ErrorCode::FormerAccount => Some("reuse-id"),
            ErrorCode::BadToken | ErrorCode::TokenRejected | ErrorCode::ClusterNotFound => Some("join-token"),
            ErrorCode::UnusableDirectory => Some("dir"),
            ErrorCode::PathExported => Some("path"),
            ErrorCode::Kit | ErrorCode::WrongKeys => Some("kit"),
            _ => None,
        });
    }
    names.into_iter().map(control_name).collect()
}

/// Returns the name of the control that stands for an option of the CLI.
fn control_name(option: &str) -> String {
    match option {
        "reuse-id" | "new-id" => "id_choice".to_owned(),
        "uid" | "gid" => "id".to_owned(),
        "credentials-file" => "secret".to_owned(),
        "no-adopt" => "rehearse".to_owned(),
        _ => option.replace('-', "_"),
    }
}

impl From<tonic::Status> for PageError {
    fn from(status: tonic::Status) -> Self {
        Failure::from(status).into()
    }
}

impl From<ClientError> for PageError {
    fn from(error: ClientError) -> Self {
        match error {
            // The failure's fields may name the setting that was refused.
            ClientError::Rejected { action, failure } => failure.context(text!("cannot {}", action)).into(),
            other => Failure::from_problem(other.kind(), other.explain()).into(),
        }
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
