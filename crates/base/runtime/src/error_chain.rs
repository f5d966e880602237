//! Error formatting.

use std::error::Error;

/// Formats an error and its sources on one line, skipping any source whose message is already included.
pub fn error_chain(error: &dyn Error) -> String {
    let mut line = error.to_string();
    for cause in std::iter::successors(error.source(), |&cause| cause.source()) {
        let text = cause.to_string();
        if !line.contains(&text) {
            line = format!("{line}: {text}");
        }
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("the bottom")]
    struct Bottom;

    #[derive(Debug, thiserror::Error)]
    #[error("the middle")]
    struct Middle(#[source] Bottom);

    #[derive(Debug, thiserror::Error)]
    #[error("the top: {0}")]
    struct Top(#[source] Middle);

    #[test]
    fn skips_repeated_sources() {
        assert_eq!(error_chain(&Top(Middle(Bottom))), "the top: the middle: the bottom");
        assert_eq!(error_chain(&Bottom), "the bottom");
    }
}
