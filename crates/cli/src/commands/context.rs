//! `holdfast context`: manages the saved cluster addresses and credentials.

use clap::Subcommand;
use serde_json::{Value, json};

use super::examples;
use crate::config::Context;
use crate::error::CliError;
use crate::invocation::Invocation;

/// Context commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// List contexts; * marks the current one
    #[command(after_help = examples(&["holdfast context list"]))]
    List,
    /// Show a context
    #[command(after_help = examples(&["holdfast context show office"]))]
    Show {
        /// Context name
        name: String,
    },
    /// Set the current context
    #[command(after_help = examples(&["holdfast context use office"]))]
    Use {
        /// Context name
        name: String,
    },
    /// Delete a context with its certificate and key
    ///
    /// Without another context, the cluster can then be managed only through a node's admin socket.
    #[command(after_help = examples(&["holdfast context delete office"]))]
    Delete {
        /// Context name
        name: String,
    },
}

pub fn run(command: Command, invocation: &mut Invocation) -> Result<(), CliError> {
    let contexts = match command {
        Command::List => invocation.cluster.contexts()?,
        Command::Show { name } => {
            let found: Vec<_> =
                invocation.cluster.contexts()?.into_iter().filter(|(other, ..)| *other == name).collect();
            if found.is_empty() {
                return Err(CliError::NotFound { what: "context", name });
            }
            found
        }
        Command::Use { name } => return invocation.cluster.set_current(&name),
        Command::Delete { name } => return invocation.cluster.remove(&name),
    };
    let rows: Vec<_> = contexts.iter().map(|entry| (cells(entry), value(entry))).collect();
    invocation.output.table(&["", "NAME", "CLUSTER", "ENDPOINTS"], &rows)
}

fn cells((name, context, is_current): &(String, Context, bool)) -> Vec<String> {
    let star = if *is_current { "*" } else { "" };
    vec![star.to_owned(), name.clone(), context.cluster.clone(), context.endpoints.join(" ")]
}

fn value((name, context, is_current): &(String, Context, bool)) -> Value {
    json!({
        "name": name,
        "cluster": context.cluster,
        "endpoints": context.endpoints,
        "current": *is_current,
    })
}
