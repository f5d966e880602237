//! Key and certificate errors.

use thiserror::Error;
use types::ErrorKind;

/// An error generating, parsing or accepting a key or certificate.
#[derive(Debug, Error)]
#[expect(missing_docs, reason = "the messages explain the fields that have no comment")]
pub enum PkiError {
    /// Key generation or signing failed.
    #[error("cannot generate {what}")]
    Generate { what: &'static str, source: rcgen::Error },
    /// The input cannot be parsed.
    #[error("{what} is malformed: {reason}")]
    Malformed {
        /// The expected kind of object.
        what: &'static str,
        /// The parse error.
        reason: String,
    },
    /// The certificate was issued for a different cluster.
    #[error("certificate belongs to {found:?}, not to cluster {expected}")]
    OtherCluster {
        /// The expected cluster.
        expected: types::ClusterId,
        /// The organization in the certificate's subject.
        found: String,
    },
    /// The certificate's subject has no known role.
    #[error("certificate subject {subject:?} has no known role")]
    NoRole { subject: String },
    /// The private key does not match the certificate.
    #[error("private key does not match {what}")]
    KeyMismatch { what: &'static str },
}

impl PkiError {
    /// Returns the error's category.
    pub const fn kind(&self) -> ErrorKind {
        match self {
            Self::Generate { .. } => ErrorKind::Internal,
            Self::Malformed { .. } | Self::KeyMismatch { .. } => ErrorKind::InvalidRequest,
            Self::OtherCluster { .. } | Self::NoRole { .. } => ErrorKind::Denied,
        }
    }
}

pub(super) fn generating(what: &'static str) -> impl FnOnce(rcgen::Error) -> PkiError {
    move |source| PkiError::Generate { what, source }
}

pub(super) fn malformed<E: ToString>(what: &'static str) -> impl FnOnce(E) -> PkiError {
    move |error| PkiError::Malformed { what, reason: error.to_string() }
}
