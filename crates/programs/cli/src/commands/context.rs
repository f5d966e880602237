//! `holdfast context`: manages the saved cluster addresses and credentials.

use std::path::{Path, PathBuf};

use auth::CredentialsFile;
use clap::Subcommand;
use runtime::Files;
use serde_json::json;
use wire::v1;

use super::examples;
use crate::config::Context;
use crate::ui::Row;
use crate::{CliError, Invocation, Result};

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
    /// Save the credentials of a user that was created in the console, as a context named after the user
    ///
    /// It becomes the current context if there is no other. Delete the file afterwards: it holds the private key.
    #[command(after_help = examples(&["holdfast context import laptop.holdfast"]))]
    Import {
        /// Downloaded credentials
        file: PathBuf,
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

pub fn run(command: Command, invocation: &mut Invocation) -> Result<()> {
    let only = match command {
        Command::List => None,
        Command::Show { name } => Some(name),
        Command::Import { file } => Some(import(&file, invocation)?),
        Command::Use { name } => return invocation.cluster.set_current(&name),
        Command::Delete { name } => return invocation.cluster.remove(&name),
    };
    let mut contexts = invocation.cluster.contexts()?;
    if let Some(name) = only {
        contexts.retain(|(other, ..)| *other == name);
        if contexts.is_empty() {
            return Err(CliError::NotFound { what: "context", name });
        }
    }
    invocation.output.table(&["", "NAME", "CLUSTER", "ENDPOINTS"], contexts.iter().map(row))
}

/// Returns the name of the context.
fn import(file: &Path, invocation: &Invocation) -> Result<String> {
    let invalid = |reason: String| CliError::usage(format!("{}: {reason}", file.display()));
    let bytes = Files::real().read(file)?;
    let CredentialsFile { user, exports, cluster, endpoints, authority, certificate, key } =
        CredentialsFile::decode(&bytes).map_err(|error| invalid(error.to_string()))?;
    let issued = v1::UserCertificate {
        user: Some(v1::User { name: user.clone(), exports, ..v1::User::default() }),
        certificate_pem: certificate,
        authority_pem: authority,
        cluster,
        addresses: endpoints,
        former_clusters: Vec::new(),
    };
    // An admin who reaches a local node without a context must not lose that to a client's credentials.
    let is_admin_session = invocation.cluster.config.is_none() && crate::config::has_local_node();
    let make_current = invocation.cluster.contexts()?.is_empty() && !is_admin_session;
    invocation.cluster.prepare_for_user(&user)?;
    invocation.cluster.save_user(&user, &issued, &key, None, make_current)?;
    Ok(user)
}

fn row((name, Context { cluster, endpoints, .. }, is_current): &(String, Context, bool)) -> Row {
    let star = if *is_current { "*" } else { "" };
    let value = json!({ "name": name, "cluster": cluster, "endpoints": endpoints, "current": is_current });
    (vec![star.to_owned(), name.clone(), cluster.clone(), endpoints.join(" ")], value)
}
