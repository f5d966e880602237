//! Panics that are stopped before the fuzzer sees them.
//!
//! The crate `parquet` panics on some bytes, and `repo` makes errors of that. It would make errors of its own mistakes in
//! the same place as well, which is right for a node and wrong for a fuzzer. So whoever runs a target is told of each panic
//! that began in this workspace, whether or not it was stopped.

use std::cell::RefCell;
use std::panic::PanicHookInfo;
use std::path::Path;
use std::sync::Once;

use crate::Target;

thread_local! {
    /// The last panic of this thread that began in this workspace.
    static OURS: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Runs a target on some bytes.
///
/// # Panics
/// The target does, or did and was stopped.
pub fn run(target: &Target, bytes: &[u8]) {
    static WATCHED: Once = Once::new();
    WATCHED.call_once(watch);
    OURS.take();
    (target.run)(bytes);
    let stopped = OURS.take();
    assert!(stopped.is_none(), "a panic of ours was stopped: {}", stopped.unwrap_or_default());
}

fn watch() {
    let show = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        if began_in(panic, |file| Path::new(file).is_relative()) {
            OURS.set(Some(panic.to_string()));
        }
        if !began_in(panic, |file| file.contains("/parquet-")) {
            show(panic);
        }
    }));
}

/// Cargo names the files of this workspace by their way from its top, and all others by their whole path.
fn began_in(panic: &PanicHookInfo<'_>, is_there: impl Fn(&str) -> bool) -> bool {
    panic.location().is_some_and(|place| is_there(place.file()))
}

#[cfg(test)]
mod tests {
    use std::panic::catch_unwind;

    use bytes::Bytes;

    use super::*;

    fn target(run: fn(&[u8])) -> Target {
        Target { name: "a test", run, examples: Vec::new }
    }

    #[test]
    fn a_panic_of_ours_that_is_stopped_makes_its_target_fall_over() {
        let careless = target(|bytes| drop(catch_unwind(|| assert!(!bytes.is_empty(), "an oversight"))));
        run(&careless, b"some");
        let seen = catch_unwind(|| run(&careless, b"")).unwrap_err();
        let said = seen.downcast_ref::<String>().unwrap();
        assert!(said.contains("an oversight") && said.contains("panics.rs"), "{said}");
        run(&careless, b"some");
    }

    #[test]
    fn a_panic_of_another_crate_that_is_stopped_is_none() {
        run(&target(|_| assert!(catch_unwind(|| Bytes::new().slice(1..)).is_err())), b"");
    }
}
