//! Repositories made by the CLI survive damage and clutter, and restore faithfully on an ordinary machine.

mod browse;
mod damage;
mod jobs;
mod retention;
mod transfer;
mod verification;

use crate::support::repository::{Fixture, assert_contains, edit, text};

impl Fixture {
    /// Restores into a fresh `out`, compares it with the source, and returns the warnings.
    #[track_caller]
    fn restore(&self, options: &str) -> String {
        self.shell("rm -rf out");
        let warnings = self.cli.exits(0, &format!("restore {options} out")).stderr;
        self.assert_restored();
        warnings
    }

    #[track_caller]
    fn restore_by_passphrase(&self) -> String {
        self.restore(&format!("--url file://{} --passphrase-file passphrase", self.repository.display()))
    }
}
