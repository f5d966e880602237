//! Standard output and standard error. All results go through [`Output`]; a closed pipe makes the program exit quietly.

use std::fmt::{self, Display};
use std::io::{self, BufWriter, IsTerminal, Write};
use std::mem;

use client::printable;
use comfy_table::{Table, presets};
use serde_json::{Value, json};
use types::problem::Problem;

use crate::ui::problem;
use crate::ui::streams::{self, StandardOutput};
use crate::{CliError, Result};

/// The cells of a table's row, and the same as a JSON object.
pub type Row = (Vec<String>, Value);

/// Returns the cells of a row, from values of any types that implement [`Display`].
macro_rules! row {
    ($($cell:expr),+ $(,)?) => { vec![$($cell.to_string()),+] };
}
pub(crate) use row;

/// The output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}

/// Buffered standard output.
pub struct Output {
    format: Format,
    /// Whether `--quiet` was given, which leaves only results, warnings and errors.
    is_quiet: bool,
    is_terminal: bool,
    out: BufWriter<StandardOutput>,
}

impl Output {
    pub fn new(format: Format, is_quiet: bool) -> Self {
        let is_terminal = streams::simulated().is_none() && io::stdout().is_terminal();
        Self { format, is_quiet, is_terminal, out: BufWriter::new(StandardOutput) }
    }

    pub const fn format(&self) -> Format {
        self.format
    }

    /// Returns whether progress and advice are wanted, which they are not with `--json` or `--quiet`.
    pub fn is_verbose(&self) -> bool {
        self.format == Format::Text && !self.is_quiet
    }

    /// Writes a summary of what a command did. `--quiet` suppresses it in text output.
    pub fn summary(&mut self, text: impl Display, value: &Value) -> Result<()> {
        if self.format == Format::Text && self.is_quiet { Ok(()) } else { self.result(text, value) }
    }

    /// Writes `text` or `value`, depending on the format.
    pub fn result(&mut self, text: impl Display, value: &Value) -> Result<()> {
        let written = match self.format {
            Format::Text => writeln!(self.out, "{text}"),
            Format::Json => writeln!(self.out, "{value}"),
        };
        written.map_err(error)
    }

    /// Writes a line that exists only in text output.
    pub fn line(&mut self, text: impl Display) -> Result<()> {
        if self.format == Format::Text { self.result(text, &Value::Null) } else { Ok(()) }
    }

    /// Calls [`Self::line`] for each of `lines`.
    pub fn lines(&mut self, lines: impl IntoIterator<Item = impl Display>) -> Result<()> {
        lines.into_iter().try_for_each(|line| self.line(line))
    }

    /// Prints a warning to standard error.
    pub fn warn(&self, text: impl Display) {
        warn(self.format, &text);
    }

    /// Prints a warning with its remedies to standard error.
    pub fn warn_of(&self, note: impl Into<Problem>) {
        warn_of(self.format, note);
    }

    /// Prints an object: as JSON, or with a line for each field that is set.
    pub fn record(&mut self, object: &Value) -> Result<()> {
        self.result(field_lines("", object).join("\n"), object)
    }

    /// Writes aligned columns, or one JSON object per row.
    pub fn table(&mut self, headings: &[&str], rows: impl IntoIterator<Item = Row>) -> Result<()> {
        match self.format {
            Format::Json => rows.into_iter().try_for_each(|(_, value)| self.result("", &value)),
            Format::Text => self.text_table(headings, rows.into_iter().map(|(cells, _)| cells)),
        }
    }

    /// Writes aligned columns that exist only in text output.
    pub fn text_table(&mut self, headings: &[&str], rows: impl Iterator<Item = Vec<String>>) -> Result<()> {
        self.line(format_table(headings, Vec::from_iter(rows).iter()))
    }

    /// Like [`Self::text_table`], after an empty line. Writes nothing if there are no rows.
    pub fn section(&mut self, headings: &[&str], rows: Vec<Vec<String>>) -> Result<()> {
        if rows.is_empty() { Ok(()) } else { self.line(format!("\n{}", format_table(headings, rows.iter()))) }
    }

    /// Writes raw bytes.
    pub fn bytes(&mut self, bytes: &[u8]) -> Result<()> {
        self.out.write_all(bytes).map_err(error)
    }

    /// Writes a file name. On a terminal, control characters and invalid UTF-8 are escaped to prevent escape sequence
    /// injection; a pipe receives the raw bytes.
    pub fn name(&mut self, name: &[u8]) -> Result<()> {
        if self.is_terminal { self.bytes(printable(name).as_bytes()) } else { self.bytes(name) }
    }

    /// Discards buffered output.
    pub fn discard(&mut self) {
        let buffered = mem::replace(&mut self.out, BufWriter::new(StandardOutput));
        drop(buffered.into_parts());
    }

    /// Flushes buffered output.
    pub fn flush(&mut self) -> Result<()> {
        self.out.flush().map_err(error)
    }
}

/// Prints a warning to standard error.
pub fn warn(format: Format, text: &impl Display) {
    let label = if format == Format::Text { "warning: " } else { "" };
    notify(format, &format_args!("{label}{text}"));
}

/// Like [`warn`], but without the "warning" label in text output. Used for errors that affect only one file.
pub fn notify(format: Format, text: &impl Display) {
    match format {
        Format::Text => print_stderr(format_args!("holdfast: {text}")),
        Format::Json => print_stderr(format_args!("{}", json!({ "warning": { "message": text.to_string() } }))),
    }
}

/// Like [`warn`], for a warning that has a code and remedies.
pub fn warn_of(format: Format, note: impl Into<Problem>) {
    match format {
        Format::Text => warn(format, &problem::worded(note)),
        Format::Json => notify_of(format, note),
    }
}

/// Like [`notify`], for a note that has a code and remedies.
pub fn notify_of(format: Format, note: impl Into<Problem>) {
    match format {
        Format::Text => notify(format, &problem::worded(note)),
        Format::Json => print_stderr(format_args!("{}", json!({ "warning": problem::value(note) }))),
    }
}

/// Writes a line to standard error, ignoring errors such as a closed pipe.
pub fn print_stderr(line: fmt::Arguments<'_>) {
    match streams::simulated() {
        Some(streams) => streams.write_errors(format!("{line}\n").as_bytes()),
        None => drop(writeln!(io::stderr(), "{line}")),
    }
}

/// Formats a table with two spaces between columns and no borders.
fn format_table<'a>(headings: &[&str], rows: impl Iterator<Item = &'a Vec<String>>) -> String {
    let mut table = Table::new();
    table.load_preset(presets::NOTHING).set_header(headings).add_rows(rows);
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    table.trim_fmt()
}

fn error(source: io::Error) -> CliError {
    match source.kind() {
        io::ErrorKind::BrokenPipe => CliError::OutputClosed,
        _ => CliError::Output { source },
    }
}

/// Formats the fields of a value, with dotted names for nested ones.
fn field_lines(name: &str, value: &Value) -> Vec<String> {
    let text = match value {
        Value::Object(fields) => {
            let prefix = if name.is_empty() { String::new() } else { format!("{name}.") };
            return fields.iter().flat_map(|(key, value)| field_lines(&format!("{prefix}{key}"), value)).collect();
        }
        Value::Null => String::new(),
        Value::Array(items) if items.is_empty() => String::new(),
        Value::String(text) => printable(text.as_bytes()),
        other => other.to_string(),
    };
    if text.is_empty() { Vec::new() } else { vec![format!("{name:28} {text}")] }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_fit_their_widest_cell() {
        let rows = [["a", "1"], ["longer", "22"]].map(|row| row.map(str::to_owned).to_vec());
        assert_eq!(format_table(&["NAME", "SIZE"], rows.iter()), "NAME    SIZE\na       1\nlonger  22");
    }
}
