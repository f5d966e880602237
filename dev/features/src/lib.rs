//! An empty package whose development dependencies enable every feature that the tests of the whole workspace do.
//!
//! Cargo chooses the features of dependencies for the selected packages alone, so `cargo test -p` would compile most of them
//! again for each crate. `scripts/test` selects this package too. It has no tests, so nothing is compiled for it.
//!
//! `.ci/run verify` reports a feature that is missing here.
