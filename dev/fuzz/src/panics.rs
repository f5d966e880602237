//! Detects panics that are caught before the fuzzer sees them.
//!
//! `repo` converts panics in `parquet` into errors, which would also hide its own bugs. A panic hook therefore records
//! every panic that originates in this workspace, caught or not.

use std::cell::RefCell;
use std::panic::PanicHookInfo;
use std::path::Path;
use std::sync::Once;

use crate::Target;

thread_local! {
    /// This thread's latest panic that originated in this workspace.
    static WORKSPACE_PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Runs a target on one input.
///
/// # Panics
/// The target panicked, even if the panic was caught.
pub fn run(target: &Target, bytes: &[u8]) {
    static HOOK: Once = Once::new();
    HOOK.call_once(install_hook);
    WORKSPACE_PANIC.take();
    (target.run)(bytes);
    let caught = WORKSPACE_PANIC.take();
    assert!(caught.is_none(), "caught panic in workspace code: {}", caught.unwrap_or_default());
}

fn install_hook() {
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        if originates_in(panic, |file| Path::new(file).is_relative()) {
            WORKSPACE_PANIC.set(Some(panic.to_string()));
        }
        if !originates_in(panic, |file| file.contains("/parquet-")) {
            default_hook(panic);
        }
    }));
}

/// Cargo gives workspace files relative paths, and dependencies absolute ones.
fn originates_in(panic: &PanicHookInfo<'_>, matches: impl Fn(&str) -> bool) -> bool {
    panic.location().is_some_and(|location| matches(location.file()))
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
    fn caught_workspace_panic_fails_target() {
        let careless = target(|bytes| drop(catch_unwind(|| assert!(!bytes.is_empty(), "an oversight"))));
        run(&careless, b"some");
        let seen = catch_unwind(|| run(&careless, b"")).unwrap_err();
        let message = seen.downcast_ref::<String>().unwrap();
        assert!(message.contains("an oversight") && message.contains("panics.rs"), "{message}");
        run(&careless, b"some");
    }

    #[test]
    fn caught_dependency_panic_is_ignored() {
        run(&target(|_| assert!(catch_unwind(|| Bytes::new().slice(1..)).is_err())), b"");
    }
}
