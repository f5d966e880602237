//! Runs the process: parses the arguments, sets up logging and signals, runs the command and reports its error.

use std::ffi::OsString;
use std::mem::ManuallyDrop;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::FromArgMatches as _;
use futures::future::LocalBoxFuture;
use runtime::telemetry::{self, LogFormat, TelemetryOptions};
use serde_json::json;
use types::LeaseMode;
use types::problem::Problem;
use vfs::Vfs;
use wire::ErrorCode;

use crate::commands::{self, Arguments, Command};
use crate::config::ClusterOptions;
use crate::exit::{Exit, Signal};
use crate::signals::Signals;
use crate::ui::{Format, Output, print_stderr, problem, streams, text};
use crate::{CliError, Invocation, Result};

/// Includes warnings from `site`, so that a waiting user sees that requests are being retried.
const DEFAULT_LOG: &str = "error,site=warn";

/// Runs `holdfast` with the arguments of the process and returns its exit code.
pub fn main() -> ExitCode {
    wire::install_crypto_provider();
    let parsed = parse(&mut commands::command(), &std::env::args_os().collect::<Vec<_>>());
    let exit = match parsed {
        Ok(arguments) => report(format_of(&arguments), run_process(arguments)),
        Err(exit) => exit,
    };
    exit.code().into()
}

/// Runs `holdfast` on the caller's runtime, as a simulated process, and returns its exit code.
///
/// `arguments` start with the program's name. The standard streams are the host's [`Io`](crate::Io). This sets up neither logging
/// nor signals, and refuses `mount`. `tree` comes from [`crate::command`], and can be reused in the same environment.
pub fn run(tree: &mut clap::Command, arguments: &[OsString]) -> LocalBoxFuture<'static, u8> {
    let parsed = parse(tree, arguments);
    // Boxed, so that the caller's crate does not compile the commands' futures again.
    Box::pin(async move {
        wire::install_crypto_provider();
        let exit = match parsed {
            Ok(arguments) => report(format_of(&arguments), Box::pin(run_embedded(arguments)).await),
            Err(exit) => exit,
        };
        exit.code()
    })
}

/// Starts what `holdfast --config FILE mount` runs below FUSE, on the caller's runtime, as a simulated process. `timeout` is
/// that of `--timeout`, and `buffer_bytes` replaces the default of [`client::Options::buffer_bytes`].
///
/// # Errors
/// The message with which that command would fail.
pub fn mount_without_kernel(
    config: PathBuf,
    timeout: Duration,
    buffer_bytes: usize,
) -> LocalBoxFuture<'static, Result<Arc<Vfs>, String>> {
    let cluster = ClusterOptions { config: Some(config), ..ClusterOptions::default() };
    let mounting = async move {
        let mut invocation = Invocation::new(cluster, Output::new(Format::Text, false));
        invocation.select_export(None)?;
        let (vfs, _) =
            Box::pin(commands::connect_mount(&invocation, timeout, buffer_bytes, LeaseMode::Exclusive)).await?;
        Ok::<_, CliError>(vfs)
    };
    Box::pin(async move { mounting.await.map_err(|error| runtime::error_chain(&error)) })
}

/// Parses the arguments. Otherwise prints the help or the error, and returns how to exit.
fn parse(tree: &mut clap::Command, words: &[OsString]) -> Result<Arguments, Exit> {
    let parsed = tree.try_get_matches_from_mut(words).and_then(|matches| Arguments::from_arg_matches(&matches));
    parsed.map_err(|error| report_parse_error(&error, words))
}

const fn format_of(arguments: &Arguments) -> Format {
    if arguments.json { Format::Json } else { Format::Text }
}

fn prepare(arguments: Arguments) -> (Command, Invocation) {
    let output = Output::new(format_of(&arguments), arguments.quiet);
    (arguments.command, Invocation::new(arguments.cluster, output))
}

/// Prints the error of a command, if any, and returns how to exit.
fn report(format: Format, result: Result<()>) -> Exit {
    match result {
        Ok(()) | Err(CliError::OutputClosed) => Exit::Success,
        Err(error) => {
            print_error(format, error.explain(), error.exit());
            error.exit()
        }
    }
}

async fn run_embedded(arguments: Arguments) -> Result<()> {
    let (command, mut invocation) = prepare(arguments);
    if command.is_mount() {
        return Err(CliError::usage("a mount needs a process of its own: run the holdfast program".to_owned()));
    }
    let result = Box::pin(execute(command, &mut invocation, || Ok(Signals::none()))).await;
    result.and(invocation.output.flush())
}

fn run_process(arguments: Arguments) -> Result<()> {
    let filter = std::env::var("HOLDFAST_LOG").unwrap_or_else(|_| DEFAULT_LOG.to_owned());
    let log_format = if arguments.json { LogFormat::Json } else { LogFormat::Text };
    telemetry::init(&TelemetryOptions { filter, format: log_format })
        .map_err(|error| CliError::usage(format!("$HOLDFAST_LOG: {error}")))?;
    let runtime =
        tokio::runtime::Builder::new_multi_thread().enable_all().build().inspect(runtime::buffers::release_when_idle);
    // Never dropped: signals must still be handled during the final flush, and threads blocked on local reads must not
    // delay the exit.
    let runtime = ManuallyDrop::new(runtime.map_err(|source| CliError::Start { source })?);
    let (command, mut invocation) = prepare(arguments);
    let result = runtime.block_on(execute(command, &mut invocation, || Signals::watch(force_exit)));
    if matches!(result, Err(CliError::Stopped { .. })) {
        invocation.output.discard();
    }
    result.and(invocation.output.flush())
}

/// Runs a command. If it fails or is interrupted, stops its tasks and closes its session.
async fn execute(command: Command, invocation: &mut Invocation, watch: fn() -> Result<Signals>) -> Result<()> {
    if command.is_mount() {
        // A mount stops cleanly on a signal, and must not be cut off while it commits buffered writes.
        return command.run(invocation).await;
    }
    let mut signals = watch()?;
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
fn report_parse_error(error: &clap::Error, words: &[OsString]) -> Exit {
    let wants_json = words.iter().take_while(|word| *word != "--").any(|word| word == "--json");
    if wants_json && error.use_stderr() {
        print_error(Format::Json, ErrorCode::Usage.problem(error.to_string().trim_end().to_owned()), Exit::Usage);
    } else if let Some(streams) = streams::simulated() {
        let text = error.to_string();
        if error.use_stderr() { streams.write_errors(text.as_bytes()) } else { streams.write_output(text.as_bytes()) }
    } else {
        // A closed pipe is not an error.
        let _ = error.print();
    }
    if error.use_stderr() { Exit::Usage } else { Exit::Success }
}

fn print_error(format: Format, error: Problem, exit: Exit) {
    match format {
        Format::Text => print_stderr(format_args!("holdfast: {}", problem::worded_error(&error))),
        Format::Json => {
            let error = json!({ "error": text::merged(problem::value(error), json!({ "exit": exit.code() })) });
            print_stderr(format_args!("{error}"));
        }
    }
}
