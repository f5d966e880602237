//! Validation of received messages.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use thiserror::Error;
use types::{ErrorKind, NameError, Timestamp};
use uuid::Uuid;

use crate::{ErrorCode, Failure};

/// A received message is malformed. Field names are those in `proto/`.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[expect(missing_docs, reason = "the messages explain the fields that have no comment")]
pub enum InvalidMessage {
    /// A required field is missing.
    #[error("required field {field} is missing")]
    Missing { field: &'static str },
    /// An enum field has an unknown value.
    #[error("field {field} has unknown value {value}")]
    Unknown { field: &'static str, value: i32 },
    /// A fixed-length field has the wrong length.
    #[error("field {field} is {found} bytes long, expected {expected}")]
    Length { field: &'static str, found: usize, expected: usize },
    /// A numeric field is out of range.
    #[error("field {field} is out of range: {value}")]
    Range { field: &'static str, value: u64 },
    /// A field is not a valid file name.
    #[error("field {field}: {source}")]
    Name { field: &'static str, source: NameError },
    /// A field is not a UUID.
    #[error("field {field} is not a UUID: {text:?}")]
    Uuid { field: &'static str, text: String },
    /// A field is not an IP address, or not a network in CIDR notation.
    #[error("field {field}: {reason}")]
    Address { field: &'static str, reason: String },
    /// A page token or an etag is not one that the server has returned.
    #[error("field {field} must be empty, or a value from an earlier response")]
    Token { field: &'static str },
    /// A field mask names something that cannot be updated.
    #[error("update_mask names the unknown field {path:?}")]
    MaskPath {
        /// The path in the mask.
        path: String,
    },
    /// The message is not in the encoding of Protocol Buffers.
    #[error("the request is not a valid Protocol Buffers message")]
    Encoding,
    /// The repeated fields of a request would take too much memory.
    #[error("a request of {length} bytes may take at most {limit} bytes when decoded: send fewer items at once")]
    Expansion { length: usize, limit: usize },
    /// The value has no representation in this message.
    #[error("{what} cannot be sent in this message")]
    Unrepresentable {
        /// The value.
        what: &'static str,
    },
}

impl InvalidMessage {
    /// Returns the error's category.
    pub const fn kind(&self) -> ErrorKind {
        ErrorKind::InvalidRequest
    }
}

impl From<Infallible> for InvalidMessage {
    fn from(never: Infallible) -> Self {
        match never {}
    }
}

impl From<InvalidMessage> for Failure {
    fn from(error: InvalidMessage) -> Self {
        Self::new(error.kind(), ErrorCode::InvalidMessage, error.to_string())
    }
}

impl From<InvalidMessage> for tonic::Status {
    fn from(error: InvalidMessage) -> Self {
        Failure::from(error).into()
    }
}

type Result<T> = std::result::Result<T, InvalidMessage>;

/// Unwraps a required field.
pub fn required<T>(field: &'static str, value: Option<T>) -> Result<T> {
    value.ok_or(InvalidMessage::Missing { field })
}

/// Converts a field that must be 32 bytes long.
pub fn bytes32(field: &'static str, value: &Bytes) -> Result<[u8; 32]> {
    value[..].try_into().map_err(|_| InvalidMessage::Length { field, found: value.len(), expected: 32 })
}

/// Converts a field that must fit in 16 bits.
pub fn small(field: &'static str, value: u32) -> Result<u16> {
    value.try_into().map_err(|_| InvalidMessage::Range { field, value: value.into() })
}

/// Parses a UUID field.
pub fn uuid(field: &'static str, text: &str) -> Result<Uuid> {
    Uuid::parse_str(text).map_err(|_| InvalidMessage::Uuid { field, text: text.to_owned() })
}

/// Validates a file name field.
pub fn name(field: &'static str, bytes: Bytes) -> Result<types::Name> {
    types::Name::new(bytes).map_err(|source| InvalidMessage::Name { field, source })
}

/// Converts a required timestamp.
pub fn time<T: TryInto<Timestamp, Error = InvalidMessage>>(field: &'static str, value: Option<T>) -> Result<Timestamp> {
    required(field, value)?.try_into()
}

/// Converts an optional duration. Fails if it is negative.
pub fn duration(field: &'static str, value: Option<prost_types::Duration>) -> Result<Option<Duration>> {
    let convert = |value: prost_types::Duration| {
        Duration::try_from(value).map_err(|_| InvalidMessage::Range { field, value: value.seconds.unsigned_abs() })
    };
    value.map(convert).transpose()
}

/// Converts each element of a repeated field.
pub fn each<From, To: TryFrom<From, Error = InvalidMessage>>(values: Vec<From>) -> Result<Vec<To>> {
    values.into_iter().map(To::try_from).collect()
}
