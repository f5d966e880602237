//! `holdfast smb`: the Active Directory domain.

use std::path::PathBuf;

use clap::Subcommand;
use serde_json::{Value, json};
use wire::v1;

use crate::commands::examples;
use crate::ui::{passphrase, text};
use crate::{Invocation, Result};

/// SMB commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Join an Active Directory domain, so that its users can log in; SMB clients are disconnected
    ///
    /// Run it on a node that has Samba and winbind.
    #[command(after_help = examples(&["holdfast smb join ad.example.org --user Administrator --computer nas"]))]
    Join {
        /// DNS name of the domain
        realm: String,
        /// Domain user that may add computers; its password is not stored
        #[arg(long, value_name = "NAME")]
        user: String,
        /// Name of the cluster's computer account, by which clients connect
        #[arg(long, value_name = "NAME", default_value = "holdfast")]
        computer: String,
        /// Domain controller to use [default: those that DNS names]
        #[arg(long, value_name = "HOST")]
        server: Option<String>,
        /// Accept another domain than the last one; its users inherit the files of those with the same RIDs
        #[arg(long)]
        replace_domain: bool,
        /// Read the password from the first line of this file, such as /dev/stdin [default: $HOLDFAST_SMB_PASSWORD, or a prompt]
        #[arg(long, value_name = "FILE")]
        password_file: Option<PathBuf>,
    },
    /// Leave the Active Directory domain; SMB clients are disconnected
    #[command(after_help = examples(&["holdfast smb leave"]))]
    Leave,
    /// Show the Active Directory domain
    #[command(after_help = examples(&["holdfast smb show"]))]
    Show,
    /// Copy the domain's users and groups now, which otherwise happens every five minutes
    #[command(after_help = examples(&["holdfast smb refresh"]))]
    Refresh,
}

pub async fn run(command: Command, invocation: &mut Invocation) -> Result<()> {
    let client = invocation.connect().await?;
    let output = &mut invocation.output;
    match command {
        Command::Join { realm, user, computer, server, replace_domain, password_file } => {
            let password = passphrase::read_domain_password(password_file.as_deref()).await?.to_string();
            let server = server.unwrap_or_default();
            let request = v1::JoinDomainRequest { realm, computer, server, user, password, replace_domain };
            let domain = client.join_domain(request).await?;
            let host = format!("{}.{}", domain.computer, domain.realm).to_lowercase();
            let text =
                format!("Joined {}. For Kerberos, let the DNS name {host} lead to the shares' address.", domain.realm);
            output.summary(text, &domain_value(&domain))
        }
        Command::Leave => {
            let domain = client.smb_domain(v1::GetDomainRequest {}).await?;
            client.leave_domain(v1::LeaveDomainRequest {}).await?;
            let text = format!("Left {}. Delete the computer account {} in the domain.", domain.realm, domain.computer);
            output.summary(text, &domain_value(&domain))
        }
        Command::Refresh => {
            let domain = client.refresh_domain(v1::GetDomainRequest {}).await?;
            output.summary(format!("Copied the users and groups of {}.", domain.realm), &domain_value(&domain))
        }
        Command::Show => match client.smb_domain(v1::GetDomainRequest {}).await? {
            domain if domain.realm.is_empty() => {
                output.result("The cluster has joined no domain.", &domain_value(&domain))
            }
            domain => output.record(&domain_value(&domain)),
        },
    }
}

fn domain_value(domain: &v1::SmbDomain) -> Value {
    let [realm, workgroup, computer, server] =
        [&domain.realm, &domain.workgroup, &domain.computer, &domain.server].map(|name| text::non_empty(name));
    json!({ "realm": realm, "workgroup": workgroup, "computer": computer, "server": server })
}
