//! Validation of names, labels and timestamps before they are stored.

use types::{OperationError, Quantity, Timestamp};

use crate::error::out_of_range;

/// The largest valid nanoseconds field.
const NANOSECONDS_MAX: u32 = 999_999_999;
/// Maximum bytes of a session or pin label.
const LABEL_LENGTH_MAX: usize = 255;
/// Maximum bytes of a record name.
const RECORD_NAME_LENGTH_MAX: usize = 255;
/// Maximum bytes of a policy or schedule name.
const NAME_PREFIX_LENGTH_MAX: usize = 128;

/// Rejects timestamps with a second or more of nanoseconds.
pub fn check_times(times: &[Option<Timestamp>]) -> Result<(), OperationError> {
    match times.iter().flatten().find(|time| time.nanoseconds > NANOSECONDS_MAX) {
        Some(time) => Err(OperationError::OutOfRange {
            what: Quantity::Nanoseconds,
            value: time.nanoseconds.into(),
            limit: NANOSECONDS_MAX.into(),
        }),
        None => Ok(()),
    }
}

/// Validates a session or pin label.
pub fn check_label(label: &str) -> Result<(), OperationError> {
    match label.len() {
        0..=LABEL_LENGTH_MAX => Ok(()),
        length => Err(out_of_range(Quantity::LabelLength, length, LABEL_LENGTH_MAX)),
    }
}

/// Validates a policy or schedule name, which becomes part of snapshot names.
pub fn check_name_prefix(name: &str) -> Result<(), OperationError> {
    match name.len() {
        0..=NAME_PREFIX_LENGTH_MAX => check_record_name(name),
        length => Err(out_of_range(Quantity::NameLength, length, NAME_PREFIX_LENGTH_MAX)),
    }
}

/// Validates a record name.
pub fn check_record_name(name: &str) -> Result<(), OperationError> {
    match name.len() {
        0 => Err(types::NameError::Empty.into()),
        1..=RECORD_NAME_LENGTH_MAX if name.contains('\0') => {
            Err(types::NameError::Reserved { name: name.escape_default().to_string() }.into())
        }
        1..=RECORD_NAME_LENGTH_MAX => Ok(()),
        length => Err(out_of_range(Quantity::NameLength, length, RECORD_NAME_LENGTH_MAX)),
    }
}
