//! Runs the target named by `HOLDFAST_FUZZ_TARGET` under libFuzzer. Built and run by `scripts/fuzz`.

#![no_main]

use std::path::PathBuf;
use std::sync::OnceLock;

use fuzz::{TARGETS, Target};
use libfuzzer_sys::fuzz_target;

const TARGET: &str = "HOLDFAST_FUZZ_TARGET";
/// Names the directory to write the target's examples to.
const EXAMPLES: &str = "HOLDFAST_FUZZ_EXAMPLES";

fn target() -> &'static Target {
    static CHOSEN: OnceLock<&Target> = OnceLock::new();
    CHOSEN.get_or_init(|| {
        let name = std::env::var(TARGET).unwrap_or_default();
        TARGETS.iter().find(|target| target.name == name).expect("HOLDFAST_FUZZ_TARGET names a target")
    })
}

fn write_examples() {
    let Some(dir) = std::env::var_os(EXAMPLES).map(PathBuf::from) else { return };
    for (number, example) in (target().examples)().into_iter().enumerate() {
        let path = dir.join(format!("example-{number:04}"));
        runtime::Files::real().write_atomic(&path, &example, 0o644).expect("the examples directory is writable");
    }
}

fuzz_target!(
    init: {
        // libFuzzer's hook aborts on every panic, including those that the code catches on purpose.
        drop(std::panic::take_hook());
        write_examples();
    },
    |bytes: &[u8]| {
        fuzz::run(target(), bytes);
    }
);
