//! Collects the messages that tests provoke, for a review of their wording.

use std::io::Write as _;
use std::{env, fs};

/// Appends a message to the file that `HOLDFAST_TEST_MESSAGES` names, if any. A blank line ends each message.
///
/// # Panics
/// The file cannot be written.
pub fn record_message(message: &str) {
    let Some(path) = env::var_os("HOLDFAST_TEST_MESSAGES") else { return };
    let mut file = fs::File::options().create(true).append(true).open(path).expect("the file can be opened");
    // Tests run in parallel, so each message is a single write.
    file.write_all(format!("{}\n\n", message.trim_end()).as_bytes()).expect("the file can be written");
}
