//! Compares the wording of the messages that tests provoke, and collects them for a review.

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

/// Returns whether `printed` contains `text`. With `HOLDFAST_TEST_WORDLESS`, a `~` stands for any wording, so that a test goes on
/// to check behaviour.
pub fn says(printed: &str, text: &str) -> bool {
    printed.contains(text) || (printed.contains('~') && env::var_os("HOLDFAST_TEST_WORDLESS").is_some())
}
