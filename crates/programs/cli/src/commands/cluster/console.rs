//! `holdfast console`: prints a one-time login link to the web console, or the setup link of a node without a cluster.

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use serde_json::json;
use types::UserRole;

use crate::ui::print_stderr;
use crate::{Invocation, Result};

/// Arguments of `console`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// Limit the session to this role [default: your own]
    #[arg(long, value_parser = PossibleValuesParser::new(["admin", "operator", "viewer"]).try_map(|role| role.parse::<UserRole>()))]
    role: Option<UserRole>,
}

pub async fn run(arguments: Arguments, invocation: &mut Invocation) -> Result<()> {
    let link = invocation.connect().await?.console_link(arguments.role).await?;
    let valid_seconds = link.lifetime.map_or(0, wire::whole_seconds);
    let value = json!({
        "url": link.url,
        "role": link.role().name(),
        "setup": link.is_setup,
        "valid_seconds": valid_seconds,
        "certificate_sha256": link.certificate_sha256,
    });
    let output = &mut invocation.output;
    output.result(&link.url, &value)?;
    if !output.is_verbose() {
        return Ok(());
    }
    // Standard output holds only the link, so that it can be passed to a browser.
    output.flush()?;
    if link.is_setup {
        let hours = valid_seconds / 3600;
        print_stderr(format_args!(
            "Open this link within {hours} hours to set up this server. Earlier links no longer work."
        ));
    } else {
        let (minutes, role) = (valid_seconds / 60, link.role().name());
        print_stderr(format_args!("Open this link within {minutes} minutes to sign in as {role}. It works once."));
    }
    if let Some(address) = &link.loopback_address {
        let port = address.rsplit(':').next().unwrap_or_default();
        print_stderr(format_args!("From another machine, first run: ssh -N -L {port}:{address} {}", link.node_host));
    }
    if let Some(digest) = &link.certificate_sha256 {
        print_stderr(format_args!(
            "The browser will warn that the certificate is self-signed. Its SHA-256 fingerprint is {digest}."
        ));
    }
    Ok(())
}
