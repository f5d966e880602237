//! Task return types.

use std::error::Error;

use crate::error_chain;

/// The return type of a task: `()`, or a `Result` whose error is handled according to [`crate::OnError`].
pub trait TaskOutput {
    /// Returns the formatted error chain if the task failed.
    fn failure(self) -> Option<String>;
}

impl TaskOutput for () {
    fn failure(self) -> Option<String> {
        None
    }
}

impl<E: Into<Box<dyn Error + Send + Sync>>> TaskOutput for Result<(), E> {
    fn failure(self) -> Option<String> {
        self.err().map(|error| error_chain(error.into().as_ref()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("outer")]
    struct Outer(#[source] std::fmt::Error);

    #[test]
    fn failure_includes_sources() {
        let line = Err::<(), _>(Outer(std::fmt::Error)).failure();
        assert_eq!(line, Some(format!("outer: {}", std::fmt::Error)));
        assert_eq!(Ok::<(), Outer>(()).failure(), None);
    }
}
