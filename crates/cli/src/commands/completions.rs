//! `holdfast completions`: generates shell completion scripts.

use clap::{Args, CommandFactory};
use clap_complete::Shell;

use crate::error::CliError;
use crate::invocation::Invocation;

/// Arguments of `completions`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// Shell to generate the script for
    shell: Shell,
}

pub fn run(arguments: &Arguments, invocation: &mut Invocation) -> Result<(), CliError> {
    let mut script = Vec::new();
    let mut command = super::Arguments::command();
    clap_complete::generate(arguments.shell, &mut command, "holdfast", &mut script);
    invocation.output.bytes(&script)
}
