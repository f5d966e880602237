//! A single-line progress display, shown only on terminals.

use std::fmt::Display;
use std::io::{self, IsTerminal, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use indicatif::{HumanBytes, HumanCount, HumanDuration, ProgressBar, ProgressDrawTarget, ProgressStyle, TermLike};
use rustix::termios::tcgetwinsize;
use types::problem::Problem;

use crate::ui::{Format, Output, notify, streams};

/// Refresh interval.
const TICK: Duration = Duration::from_millis(200);

/// Fallback terminal width.
const DEFAULT_COLUMNS: u16 = 80;
/// Columns left free at the end of the line.
const RIGHT_MARGIN: u16 = 3;
/// Maximum redraws per second.
const REFRESH_HZ: u8 = 10;

/// File and byte counters with their progress line.
pub struct Progress {
    verb: &'static str,
    format: Format,
    files: AtomicU64,
    bytes: AtomicU64,
    bar: ProgressBar,
}

impl Progress {
    /// Creates the display. It is hidden with `--json` or `--quiet`, or if standard error is not a terminal.
    pub fn new(verb: &'static str, output: &Output) -> Self {
        let visible = output.is_verbose() && streams::simulated().is_none() && io::stderr().is_terminal();
        let target = if visible {
            ProgressDrawTarget::term_like_with_hz(Box::new(NarrowTerminal), REFRESH_HZ)
        } else {
            ProgressDrawTarget::hidden()
        };
        // `wide_msg` truncates to the terminal width, so that the line never wraps.
        let style = ProgressStyle::with_template("{wide_msg}").unwrap_or_else(|_| ProgressStyle::default_spinner());
        let bar = ProgressBar::with_draw_target(None, target).with_style(style);
        if visible {
            bar.enable_steady_tick(TICK);
        }
        Self { verb, format: output.format(), files: AtomicU64::new(0), bytes: AtomicU64::new(0), bar }
    }

    /// Returns whether the line is displayed.
    pub fn is_visible(&self) -> bool {
        !self.bar.is_hidden()
    }

    /// Sets the expected total in bytes, if known.
    pub fn set_total(&self, bytes: Option<u64>) {
        if let Some(bytes) = bytes {
            self.bar.set_length(bytes);
        }
    }

    /// Counts a file, directory or link.
    pub fn add_file(&self) {
        self.files.fetch_add(1, Ordering::Relaxed);
        self.show();
    }

    /// Counts bytes.
    pub fn add_bytes(&self, bytes: u64) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.show();
    }

    /// Sets both counters.
    pub fn set_counts(&self, files: u64, bytes: u64) {
        self.files.store(files, Ordering::Relaxed);
        self.bytes.store(bytes, Ordering::Relaxed);
        self.show();
    }

    /// Shows a custom message, followed by the transfer rate derived from `bytes`.
    pub fn set_message(&self, text: impl Display, bytes: u64) {
        if self.is_visible() {
            self.bar.set_position(bytes);
            self.bar.set_message(format!("{text}{}", rate(self.bar.per_sec())));
        }
    }

    /// Prints a per-file problem without garbling the progress line.
    pub fn warn(&self, text: impl Display) {
        self.bar.suspend(|| notify(self.format, &text));
    }

    /// Like [`Self::warn`], for a note that has a code and remedies.
    pub fn warn_of(&self, note: impl Into<Problem>) {
        self.bar.suspend(|| super::notify_of(self.format, note));
    }

    /// Clears the line.
    pub fn finish(&self) {
        self.bar.finish_and_clear();
    }

    fn show(&self) {
        if !self.is_visible() {
            return;
        }
        let files = self.files.load(Ordering::Relaxed);
        let bytes = self.bytes.load(Ordering::Relaxed);
        self.bar.set_position(bytes);
        let total = self.bar.length().map(|total| Total { bytes: total, remaining: self.bar.eta() });
        self.bar.set_message(line(self.verb, files, bytes, total, self.bar.per_sec()));
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.finish();
    }
}

/// Standard error, reported as slightly narrower than it is. This leaves space for an echoed `^C` on the same line, so
/// that both are cleared together.
#[derive(Debug)]
struct NarrowTerminal;

impl TermLike for NarrowTerminal {
    fn width(&self) -> u16 {
        tcgetwinsize(io::stderr()).map_or(DEFAULT_COLUMNS, |size| size.ws_col).saturating_sub(RIGHT_MARGIN)
    }

    fn move_cursor_up(&self, count: usize) -> io::Result<()> {
        if count == 0 { Ok(()) } else { self.write_str(&format!("\x1b[{count}A")) }
    }

    fn move_cursor_down(&self, count: usize) -> io::Result<()> {
        if count == 0 { Ok(()) } else { self.write_str(&format!("\x1b[{count}B")) }
    }

    fn move_cursor_right(&self, count: usize) -> io::Result<()> {
        if count == 0 { Ok(()) } else { self.write_str(&format!("\x1b[{count}C")) }
    }

    fn move_cursor_left(&self, count: usize) -> io::Result<()> {
        if count == 0 { Ok(()) } else { self.write_str(&format!("\x1b[{count}D")) }
    }

    fn write_line(&self, line: &str) -> io::Result<()> {
        self.write_str(&format!("{line}\n"))
    }

    fn write_str(&self, text: &str) -> io::Result<()> {
        io::stderr().write_all(text.as_bytes())
    }

    fn clear_line(&self) -> io::Result<()> {
        self.write_str("\r\x1b[2K")
    }

    fn flush(&self) -> io::Result<()> {
        io::stderr().flush()
    }
}

/// The expected total and the estimated remaining time.
struct Total {
    bytes: u64,
    remaining: Duration,
}

fn line(verb: &str, files: u64, bytes: u64, total: Option<Total>, bytes_per_second: f64) -> String {
    let done = HumanBytes(bytes);
    let rate = rate(bytes_per_second);
    let noun = if files == 1 { "file" } else { "files" };
    let files = HumanCount(files);
    let Some(Total { bytes, remaining }) = total else { return format!("{verb} {files} {noun}, {done}{rate}") };
    let remaining = if remaining.is_zero() { String::new() } else { format!(", {} left", HumanDuration(remaining)) };
    format!("{verb} {files} {noun}, {done} of {}{rate}{remaining}", HumanBytes(bytes))
}

/// Formats the transfer rate, or nothing if it is not yet known.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the displayed rate is approximate")]
fn rate(bytes_per_second: f64) -> String {
    if bytes_per_second >= 1.0 { format!(", {}/s", HumanBytes(bytes_per_second as u64)) } else { String::new() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_includes_total_and_eta_when_known() {
        let mebibytes = |count: u64| count << 20;
        assert_eq!(line("put", 1, mebibytes(3), None, 0.0), "put 1 file, 3.00 MiB");
        assert_eq!(line("put", 1234, mebibytes(3), None, 1048576.0), "put 1,234 files, 3.00 MiB, 1.00 MiB/s");
        let total = Total { bytes: mebibytes(8), remaining: Duration::from_secs(5) };
        let shown = line("restored", 2, mebibytes(3), Some(total), 1048576.0);
        assert_eq!(shown, "restored 2 files, 3.00 MiB of 8.00 MiB, 1.00 MiB/s, 5 seconds left");
    }
}
