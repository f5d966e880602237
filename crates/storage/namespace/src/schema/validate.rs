//! Validation of names, labels and timestamps before they are stored.

use types::{OperationError, Quantity, Timestamp};

use crate::error::{check_at_most, out_of_range};

/// The largest valid nanoseconds field.
const NANOSECONDS_MAX: usize = 999_999_999;
/// Maximum bytes of a session or pin label.
const LABEL_LENGTH_MAX: usize = 255;
/// Maximum bytes of a record name.
const RECORD_NAME_LENGTH_MAX: usize = 255;
/// Maximum bytes of a policy or schedule name.
const NAME_PREFIX_LENGTH_MAX: usize = 128;

/// Rejects timestamps with a second or more of nanoseconds.
pub fn check_times(times: &[Option<Timestamp>]) -> Result<(), OperationError> {
    let check = |time: &Timestamp| check_at_most(Quantity::Nanoseconds, time.nanoseconds as usize, NANOSECONDS_MAX);
    times.iter().flatten().try_for_each(check)
}

/// Validates a session or pin label.
pub fn check_label(label: &str) -> Result<(), OperationError> {
    check_at_most(Quantity::LabelLength, label.len(), LABEL_LENGTH_MAX)
}

/// Validates a policy or schedule name, which becomes part of snapshot names.
pub fn check_name_prefix(name: &str) -> Result<(), OperationError> {
    check_at_most(Quantity::NameLength, name.len(), NAME_PREFIX_LENGTH_MAX)?;
    check_record_name(name)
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
