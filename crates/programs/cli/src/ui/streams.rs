//! The standard streams: those of the process, or those that a simulator provides.

use std::io::{self, Read, Write};
use std::sync::Arc;

/// The standard streams of a simulated process, which a simulator provides as a `runtime::host` service. None is a terminal.
pub trait Io: Send + Sync {
    /// Reads from standard input, and returns the number of bytes, which is 0 at its end.
    fn read_input(&self, buffer: &mut [u8]) -> usize;

    /// Appends to standard output.
    fn write_output(&self, bytes: &[u8]);

    /// Appends to standard error.
    fn write_errors(&self, bytes: &[u8]);
}

/// Returns the streams that replace those of the process, if any do.
pub fn simulated() -> Option<Arc<dyn Io>> {
    runtime::host::service::<dyn Io>()
}

/// Standard input.
pub struct StandardInput;

impl Read for StandardInput {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match simulated() {
            Some(streams) => Ok(streams.read_input(buffer)),
            None => io::stdin().read(buffer),
        }
    }
}

/// Unbuffered standard output. The standard library's buffer is flushed at exit, which would block if the reader has
/// stalled.
pub struct StandardOutput;

impl Write for StandardOutput {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Some(streams) = simulated() else { return Ok(rustix::io::write(io::stdout(), bytes)?) };
        streams.write_output(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
