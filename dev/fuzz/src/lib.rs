//! Fuzz targets for every parser of untrusted input (bad input yields a typed error, never a panic).
//!
//! A [`Target`] accepts arbitrary bytes. It must not panic or use time or memory out of proportion to its input, and
//! anything it accepts must round-trip. Its examples are real encodings produced by the code under test.
//!
//! `scripts/fuzz` runs the targets under libFuzzer. This crate's tests also run the examples, and random mutations of
//! them, in every test run.

mod certificates;
mod mutate;
mod node_files;
mod panics;
mod samples;
mod spools;
mod targets;

pub use mutate::mutated;
pub use panics::run;
pub use targets::{TARGETS, Target};

#[cfg(test)]
mod tests {
    use super::*;

    /// Mutations per target and round.
    const MUTATIONS: u64 = 1500;

    #[test]
    fn targets_survive_examples_and_mutations() {
        let seed = testkit::seed();
        for target in TARGETS {
            let examples = (target.examples)();
            assert!(!examples.is_empty(), "{} has no examples", target.name);
            examples.iter().for_each(|example| run(target, example));
            let seed = seed.child(target.name);
            for _ in 0..MUTATIONS * testkit::rounds(1) {
                run(target, &mutated(&examples, &seed));
            }
        }
    }

    /// `scripts/test` points `HOLDFAST_FUZZ_CORPORA` at the inputs that `scripts/fuzz` has collected on this machine.
    #[test]
    #[expect(clippy::disallowed_methods, reason = "reads the fuzzer's files")]
    fn corpora_replay() {
        let root = std::path::PathBuf::from(std::env::var_os("HOLDFAST_FUZZ_CORPORA").unwrap_or_default());
        if !root.is_dir() {
            return testkit::skip("no corpus beyond the built-in seeds; scripts/fuzz collects one");
        }
        for target in TARGETS {
            let directories = ["corpus", "failures"].map(|kind| root.join(target.name).join(kind));
            for entry in directories.iter().flat_map(std::fs::read_dir).flatten() {
                let path = entry.unwrap().path();
                println!("{}", path.display());
                run(target, &std::fs::read(path).unwrap());
            }
        }
    }

    #[test]
    fn target_names_are_unique() {
        let names: std::collections::BTreeSet<_> = TARGETS.iter().map(|target| target.name).collect();
        assert_eq!(names.len(), TARGETS.len());
    }
}
