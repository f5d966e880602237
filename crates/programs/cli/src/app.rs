//! Runs the process: parses the arguments, sets up logging and signals, runs the command and reports its error.

use std::mem::ManuallyDrop;
use std::process::ExitCode;

use clap::FromArgMatches as _;
use runtime::telemetry::{self, LogFormat, TelemetryOptions};
use serde_json::json;
use wire::ErrorCode;

use crate::commands::{self, Arguments, Command};
use crate::error::CliError;
use crate::exit::{Exit, Signal};
use crate::invocation::Invocation;
use crate::signals::Signals;
use crate::ui::output::{Format, Output, Verbosity, print_stderr};

/// Includes warnings from `site`, so that a waiting user sees that requests are being retried.
const DEFAULT_LOG: &str = "error,site=warn";

/// Runs `holdfast` with the arguments of the process and returns its exit code.
pub fn main() -> ExitCode {
    wire::install_crypto_provider();
    let arguments =
        match commands::command().try_get_matches().and_then(|matches| Arguments::from_arg_matches(&matches)) {
            Ok(arguments) => arguments,
            Err(error) => return report_parse_error(&error).into(),
        };
    let format = if arguments.json { Format::Json } else { Format::Text };
    match run(arguments, format) {
        Ok(()) | Err(CliError::OutputClosed) => Exit::Success.into(),
        Err(error) => {
            print_error(format, &error.code(), &error.to_string(), error.exit());
            error.exit().into()
        }
    }
}

fn run(arguments: Arguments, format: Format) -> Result<(), CliError> {
    let filter = std::env::var("HOLDFAST_LOG").unwrap_or_else(|_| DEFAULT_LOG.to_owned());
    let log_format = if format == Format::Json { LogFormat::Json } else { LogFormat::Text };
    telemetry::init(&TelemetryOptions { filter, format: log_format })
        .map_err(|error| CliError::usage(format!("$HOLDFAST_LOG: {error}")))?;
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    // Never dropped: signals must still be handled during the final flush, and threads blocked on local reads must not
    // delay the exit.
    let runtime = ManuallyDrop::new(runtime.map_err(|source| CliError::Start { source })?);
    let Arguments { cluster, command, quiet, .. } = arguments;
    let output = Output::new(format, if quiet { Verbosity::Quiet } else { Verbosity::Normal });
    let mut invocation = Invocation::new(cluster, output);
    let result = runtime.block_on(execute(command, &mut invocation));
    if matches!(result, Err(CliError::Stopped { .. })) {
        invocation.output.discard();
    }
    result.and(invocation.output.flush())
}

/// Runs a command. If it fails or is interrupted, stops its tasks and closes its session.
async fn execute(command: Command, invocation: &mut Invocation) -> Result<(), CliError> {
    if command.is_mount() {
        // A mount stops cleanly on a signal, and must not be cut off while it commits buffered writes.
        return command.run(invocation).await;
    }
    let mut signals = Signals::watch(force_exit)?;
    let result = signals.run_until_signal(command.run(invocation)).await;
    if result.is_err() {
        signals.drain(&invocation.tasks).await;
        invocation.abort_session().await;
    }
    result
}

/// Exits without a message, because standard error may be the pipe that is blocked.
fn force_exit(signal: Signal) {
    std::process::exit(CliError::Stopped { signal }.exit().code().into());
}

/// Prints a usage error, as JSON if `--json` was given. Clap also returns `--help` and `--version` as errors.
fn report_parse_error(error: &clap::Error) -> Exit {
    let wants_json = std::env::args_os().take_while(|argument| argument != "--").any(|argument| argument == "--json");
    if wants_json && error.use_stderr() {
        print_error(Format::Json, &ErrorCode::Usage, error.to_string().trim_end(), Exit::Usage);
    } else {
        // A closed pipe is not an error.
        let _ = error.print();
    }
    if error.use_stderr() { Exit::Usage } else { Exit::Success }
}

fn print_error(format: Format, code: &ErrorCode, message: &str, exit: Exit) {
    match format {
        Format::Text => print_stderr(format_args!("holdfast: {message}")),
        Format::Json => {
            let error = json!({ "error": { "code": code.as_str(), "message": message, "exit": exit.code() } });
            print_stderr(format_args!("{error}"));
        }
    }
}
