//! Structured logging to standard error.

use std::fmt;
use std::io::IsTerminal as _;
use std::str::FromStr;

use thiserror::Error;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::filter::{EnvFilter, ParseError};
use tracing_subscriber::fmt::format::{DefaultFields, FmtSpan, FormatFields, Writer};
use tracing_subscriber::util::{SubscriberInitExt, TryInitError};

/// The log output format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogFormat {
    /// Human-readable lines.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// Logging configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TelemetryOptions {
    /// The output format.
    pub format: LogFormat,
    /// A filter in `RUST_LOG` syntax: a level, or comma-separated `target=level` pairs.
    pub filter: String,
}

/// Logging could not be initialized.
#[derive(Debug, Error)]
pub enum TelemetryError {
    /// The filter is invalid.
    #[error("invalid log filter {filter:?}")]
    Filter {
        /// The filter.
        filter: String,
        /// The parse error.
        source: ParseError,
    },
    /// A global subscriber is already installed.
    #[error("logging is already initialized")]
    Started(#[from] TryInitError),
}

/// An unrecognized log format name.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("unknown log format {name:?}: use \"text\" or \"json\"")]
pub struct UnknownLogFormat {
    /// The rejected name.
    pub name: String,
}

impl FromStr for LogFormat {
    type Err = UnknownLogFormat;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        match name {
            "text" => Ok(Self::Text),
            "json" => Ok(Self::Json),
            _ => Err(UnknownLogFormat { name: name.to_owned() }),
        }
    }
}

/// Formats fields with their control characters escaped, so that a name or label from a client cannot forge a line.
pub struct EscapedFields;

impl<'a> FormatFields<'a> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'a>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        text.chars().try_for_each(|letter| match letter.is_control() {
            true => write!(writer, "{}", letter.escape_default()),
            false => writer.write_char(letter),
        })
    }
}

/// Installs the global logger. Nothing is redacted: callers must keep secrets out of log fields
/// (docs/protocols/storage-cluster.md#secrets).
///
/// # Errors
/// The filter is invalid, or logging is already initialized.
pub fn init(options: &TelemetryOptions) -> Result<(), TelemetryError> {
    let lines = tracing_subscriber::fmt()
        .with_env_filter(parse(&options.filter)?)
        .with_span_events(FmtSpan::NONE)
        // Keep escape codes out of files and the journal.
        .with_ansi(std::io::stderr().is_terminal())
        // A node outlives the hangup of its terminal. Reporting the failed write to that same terminal would panic.
        .log_internal_errors(false)
        .with_writer(std::io::stderr);
    match options.format {
        LogFormat::Text => lines.fmt_fields(EscapedFields).finish().try_init()?,
        LogFormat::Json => lines.json().flatten_event(true).with_current_span(true).finish().try_init()?,
    }
    Ok(())
}

/// Validates a log filter.
pub fn check_filter(filter: &str) -> Result<(), TelemetryError> {
    parse(filter).map(drop)
}

fn parse(filter: &str) -> Result<EnvFilter, TelemetryError> {
    EnvFilter::builder().parse(filter).map_err(|source| TelemetryError::Filter { filter: filter.to_owned(), source })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_names_invalid_filter() {
        let error = check_filter("info,raft=loudest").unwrap_err();
        assert!(error.to_string().contains("raft=loudest"), "{error}");
        assert!(check_filter("info,raft=debug").is_ok());
    }

    #[test]
    fn error_names_unknown_format() {
        assert_eq!("json".parse(), Ok(LogFormat::Json));
        assert_eq!("xml".parse::<LogFormat>(), Err(UnknownLogFormat { name: "xml".to_owned() }));
    }

    #[test]
    fn second_init_fails() {
        let options = TelemetryOptions { format: LogFormat::Json, filter: "off".to_owned() };
        assert!(init(&options).is_ok());
        assert!(matches!(init(&options), Err(TelemetryError::Started(_))));
    }

    #[test]
    fn field_cannot_forge_a_line() {
        let log = tempfile::NamedTempFile::new().unwrap();
        let lines = tracing_subscriber::fmt().fmt_fields(EscapedFields).with_writer(log.reopen().unwrap());
        let label = "a\nINFO forged";
        tracing::subscriber::with_default(lines.finish(), || tracing::warn!(%label, "closed {label}"));
        let text = std::io::read_to_string(log).unwrap();
        assert!(text.lines().count() == 1 && text.contains(r"label=a\nINFO forged"), "{text}");
    }
}
