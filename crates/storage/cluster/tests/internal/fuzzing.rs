//! Fuzz targets for the untrusted input that this crate decodes.

use crate::time::clock_report;

/// Decodes `clock.toml`.
pub fn clock(bytes: &[u8]) {
    let _ = clock_report::parse(bytes);
}

/// Returns a valid input for [`clock`].
pub fn clock_example() -> Vec<u8> {
    clock_report::record(1_700_000_000).into_bytes()
}
