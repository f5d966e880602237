//! Reports tests that cannot run on this machine.

use std::fs::OpenOptions;
use std::io::Write;

const VARIABLE: &str = "HOLDFAST_SKIPS";

/// Records that the calling test is skipped. The test should return right after.
///
/// The test runner hides output, so the reason is appended to the file named by `HOLDFAST_SKIPS`, which `scripts/test`
/// summarizes. Without that variable, it goes to standard error.
///
/// # Panics
/// The file cannot be written. A skip must never go unnoticed.
#[expect(clippy::print_stderr, reason = "fallback without a skip file")]
pub fn skip(reason: &str) {
    let test = std::thread::current().name().unwrap_or("a test").to_owned();
    let line = format!("{test}: {reason}\n");
    match std::env::var_os(VARIABLE) {
        None => eprint!("skipped {line}"),
        Some(path) => {
            let file = OpenOptions::new().append(true).create(true).open(&path);
            file.and_then(|mut file| file.write_all(line.as_bytes())).expect("the skip file is writable");
        }
    }
}
