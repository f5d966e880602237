//! Configuration errors.

use std::path::PathBuf;

use thiserror::Error;

/// An unreadable or invalid configuration file.
#[derive(Debug, Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read the configuration: {source}")]
    Read {
        /// The I/O error, which includes the path.
        #[source]
        source: runtime::FileError,
    },
    /// The file is not valid TOML, or has an unknown key, a missing key or a value of the wrong type.
    #[error("{}: {reason}", path.display())]
    Syntax {
        /// The file.
        path: PathBuf,
        /// The parser's message, with line and key.
        reason: String,
    },
    /// A value is invalid.
    #[error("{}: {key}: {reason}", path.display())]
    Value {
        /// The file.
        path: PathBuf,
        /// The key.
        key: &'static str,
        /// Why the value is invalid.
        reason: String,
    },
}
