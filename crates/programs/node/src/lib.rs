//! `holdfastd`, the storage daemon: configuration, wiring and the listeners. The distributed logic is in the `cluster` crate,
//! and each feature has a crate of its own.
//!
//! A module uses only those that are listed before it.
//!
//! | module | responsibility |
//! | --- | --- |
//! | `confinement` | which local paths and hosts a remote administrator may make the node access |
//! | `unused_disks` | which mounted file systems such an administrator may make volumes |
//! | `config` | the configuration file, and the options that override it |
//! | `error`, `cli` | the errors of the lifecycle; the command line and exit codes |
//! | `backups`, `imports` | the adapters for the `backup` and `import` crates |
//! | `daemon` | the state that handlers share: the process, and the member once it has joined a cluster |
//! | `lost_files` | listing the files with lost blocks, and the backups that have them |
//! | `sign_in` | the adapter between the console's login and the `accounts` crate |
//! | `metrics` | the Prometheus endpoint and the health probes |
//! | `rpc` | the listeners, and the gRPC services for administrators and peers |
//! | `lifecycle` | startup, bootstrap, join, background tasks, shutdown |
//! | `embedded` | running a node inside the simulator |
//!
//! A node without an identity serves only its Unix socket until it is told to bootstrap or join a cluster. It then
//! continues as a member in the same process.

// Proving that the futures of the lifecycle are `Send` exceeds the default.
#![recursion_limit = "256"]

mod backups;
mod cli;
mod config;
mod confinement;
mod daemon;
mod embedded;
mod error;
mod heal;
mod imports;
mod lifecycle;
mod lost_files;
mod metrics;
mod rpc;
mod sign_in;
mod unused_disks;
mod updates;

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use clap::error::ErrorKind as ClapErrorKind;
use clap::{CommandFactory as _, Parser as _};

use self::cli::{Arguments, Command, EXIT_USAGE};
pub use self::config::{Config, ConfigError};
pub use self::embedded::{Exit, serve};
use self::error::{NodeError, Result};
pub use self::lifecycle::repair::RESTART_VARIABLE;

/// Returns the newest format level that this program supports.
///
/// Tests of an upgrade make it pose as the next release, through a feature or through a variable that a release build ignores.
fn format_level() -> u32 {
    let is_chosen = cfg!(debug_assertions) && std::env::var_os("HOLDFAST_TEST_NEXT_FORMAT_LEVEL").is_some();
    types::encoding::FORMAT_LEVEL + u32::from(cfg!(feature = "next-format-level") || is_chosen)
}

/// Returns the definition of the command line of `holdfastd`.
pub fn command() -> clap::Command {
    Arguments::command()
}

/// Runs `holdfastd` with the given arguments and returns its exit code.
pub fn main(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    let arguments = match Arguments::try_parse_from(arguments) {
        Ok(arguments) => arguments,
        Err(error) => return usage(&error),
    };
    wire::install_crypto_provider();
    let result = match &arguments.command {
        Some(Command::CheckConfig { file }) => check_config(file),
        Some(Command::SmbServer) => smb::run_server(),
        None => lifecycle::run(&arguments),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            print_line(std::io::stderr(), &format!("holdfastd: {}", error.for_shell()));
            ExitCode::from(cli::exit_code(&error))
        }
    }
}

fn check_config(file: &Path) -> Result<()> {
    Config::read(&runtime::Files::real(), file)?;
    print_line(std::io::stdout(), &format!("{}: ok", file.display()));
    Ok(())
}

fn usage(error: &clap::Error) -> ExitCode {
    let is_help = matches!(error.kind(), ClapErrorKind::DisplayHelp | ClapErrorKind::DisplayVersion);
    // There is nowhere to report a failure to print.
    let _printed = error.print();
    if is_help { ExitCode::SUCCESS } else { ExitCode::from(EXIT_USAGE) }
}

/// Prints a line, ignoring a closed stream.
fn print_line(mut to: impl std::io::Write, line: &str) {
    let _written = writeln!(to, "{line}");
}
