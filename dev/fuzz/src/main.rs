//! One target under libFuzzer: `HOLDFAST_FUZZ_TARGET` names it. `scripts/fuzz` builds and runs this.

#![no_main]

use std::path::PathBuf;
use std::sync::OnceLock;

use fuzz::{TARGETS, Target};
use libfuzzer_sys::fuzz_target;

/// The name of the target.
const TARGET: &str = "HOLDFAST_FUZZ_TARGET";
/// A directory that takes the examples of the target.
const EXAMPLES: &str = "HOLDFAST_FUZZ_EXAMPLES";

fn target() -> &'static Target {
    static CHOSEN: OnceLock<&Target> = OnceLock::new();
    CHOSEN.get_or_init(|| {
        let name = std::env::var(TARGET).unwrap_or_default();
        TARGETS.iter().find(|target| target.name == name).expect("HOLDFAST_FUZZ_TARGET is the name of a target")
    })
}

fn write_examples() {
    let Some(dir) = std::env::var_os(EXAMPLES).map(PathBuf::from) else { return };
    for (number, example) in (target().examples)().into_iter().enumerate() {
        let path = dir.join(format!("example-{number:04}"));
        runtime::Files::real().write_atomic(&path, &example, 0o644).expect("the directory of examples can be written");
    }
}

fuzz_target!(
    init: {
        // A panic ends the process where libFuzzer's wrapper sees it, and not where it begins: some are stopped.
        drop(std::panic::take_hook());
        write_examples();
    },
    |bytes: &[u8]| {
        fuzz::run(target(), bytes);
    }
);
