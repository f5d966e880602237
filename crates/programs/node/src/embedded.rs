//! Runs a node inside another program, such as the simulator, which owns the process.

use std::ffi::OsString;

use clap::Parser as _;
use cluster::net::Eviction;
use futures::future::LocalBoxFuture;
use runtime::Shutdown;

use crate::cli::{Arguments, EXIT_USAGE, exit_code};
use crate::{NodeError, lifecycle};

/// How [`serve`] ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Exit {
    /// The node was stopped, or `--repair` has succeeded.
    Stopped,
    /// The node has found damaged metadata. It repairs that if it is started again with [`crate::RESTART_VARIABLE`] set.
    Restart,
    /// The process was resumed from a snapshot, or a copy of the node has run in its place. It must be started again.
    Outdated,
    /// The node could not start or continue.
    Failed {
        /// The exit code that `holdfastd` would have.
        code: u8,
        /// The error, with its causes.
        message: String,
    },
}

/// Runs a node on the caller's runtime until `stop` is cancelled. `arguments` is a command line of `holdfastd` with `--config`,
/// starting with the program's name.
///
/// It leaves alone what belongs to the whole process: logging, signals, resource limits and the restriction of name resolution.
pub fn serve(arguments: Vec<OsString>, stop: Shutdown) -> LocalBoxFuture<'static, Exit> {
    // Boxed, so that the caller's crate does not compile the node's futures again.
    Box::pin(async move {
        let arguments = match parse(arguments) {
            Ok(arguments) => arguments,
            Err(message) => return Exit::Failed { code: EXIT_USAGE, message },
        };
        wire::install_crypto_provider();
        match Box::pin(lifecycle::run_embedded(&arguments, stop)).await {
            Ok(()) => Exit::Stopped,
            Err(NodeError::RestartForRepair) => Exit::Restart,
            Err(NodeError::Evicted(Eviction::Outdated)) => Exit::Outdated,
            Err(error) => Exit::Failed { code: exit_code(&error), message: error.for_shell() },
        }
    })
}

fn parse(arguments: Vec<OsString>) -> Result<Arguments, String> {
    let arguments = Arguments::try_parse_from(arguments).map_err(|error| error.to_string())?;
    // `--data-dir` probes the ports of the real host.
    if arguments.command.is_some() || arguments.overrides.data_dir.is_some() {
        return Err("an embedded node takes neither a command nor --data-dir: use --config".to_owned());
    }
    Ok(arguments)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn failures_have_the_exit_codes_of_the_program() {
        for (line, expected) in [
            ("holdfastd", 64),
            ("holdfastd --data-dir /nowhere", 64),
            ("holdfastd check-config /nowhere/node.toml", 64),
            ("holdfastd --config /nowhere/node.toml", 78),
        ] {
            let exit = serve(line.split(' ').map(OsString::from).collect(), Shutdown::new()).await;
            assert!(matches!(exit, Exit::Failed { code, .. } if code == expected), "{line}: {exit:?}");
        }
    }
}
