//! `holdfast node`: manages the nodes of the cluster.

mod diagnose;
mod set;

use clap::Subcommand;

use super::examples;
use crate::error::CliError;
use crate::invocation::Invocation;

/// Node commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Change a node's labels; data moves if a placement rule requires it
    #[command(after_help = examples(&["holdfast node set nas-1 --organization acme --location tokyo --rank A"]))]
    Set(set::Arguments),
    /// Have peers measure a member, or a node that has not joined yet, and show the rank that it qualifies for
    ///
    /// Measures disks, network and CPU for a few seconds, and changes nothing. Label options apply to this diagnosis
    /// only.
    #[command(after_help = examples(&[
        "holdfast node diagnose nas-2",
        "holdfast --socket /run/holdfast/holdfastd.sock node diagnose --token TOKEN --building A --power B",
    ]))]
    Diagnose(diagnose::Arguments),
}

pub async fn run(command: Command, invocation: &mut Invocation) -> Result<(), CliError> {
    match command {
        Command::Set(arguments) => set::run(arguments, invocation).await,
        Command::Diagnose(arguments) => diagnose::run(arguments, invocation).await,
    }
}
