//! `holdfast smb`: the Active Directory domain, and the former commands for local accounts.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use client::Client;
use serde_json::{Value, json};
use wire::v1;

use crate::accounts;
use crate::commands::examples;
use crate::error::CliError;
use crate::invocation::Invocation;
use crate::ui::output::Output;
use crate::ui::passphrase::{self, Prompt};

/// SMB commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Manage the SMB part of local accounts; replaced by `holdfast user`
    #[command(subcommand, hide = true)]
    #[command(after_help = examples(&["holdfast smb user create ann"]))]
    User(UserCommand),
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
        #[command(flatten)]
        password: Password,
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

/// Commands for local accounts.
#[derive(Debug, Subcommand)]
pub enum UserCommand {
    /// Create an account; it needs no Unix account on the nodes
    #[command(after_help = examples(&[
        "holdfast smb user create ann",
        "holdfast smb user create bob --run-as 1001:100:2000 --password-file bob.txt",
    ]))]
    Create {
        /// Login name
        name: String,
        /// Access files with these IDs [default: a new UID from 70000 on, and the group 100]
        ///
        /// Users and groups are names or IDs. A user alone gets the groups that it now has on this host.
        #[arg(long, value_name = "USER[:GROUP[:GROUP,...]]")]
        run_as: Option<String>,
        /// Act as root in exports that have --no-root-squash
        #[arg(long)]
        admin: bool,
        #[command(flatten)]
        password: Password,
    },
    /// List accounts
    #[command(after_help = examples(&["holdfast smb user list"]))]
    List,
    /// Set the password of an account, and close its connections
    #[command(after_help = examples(&["holdfast smb user passwd ann"]))]
    Passwd {
        /// Login name
        name: String,
        #[command(flatten)]
        password: Password,
    },
    /// Delete an account, and close its connections; its files are kept
    #[command(after_help = examples(&["holdfast smb user delete ann"]))]
    Delete {
        /// Login name
        name: String,
    },
}

/// The `--password-file` option.
#[derive(Debug, Args)]
pub struct Password {
    /// Read the password from the first line of this file, such as /dev/stdin [default: $HOLDFAST_SMB_PASSWORD, or a prompt]
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
}

impl Password {
    async fn read(&self, prompt: Prompt) -> Result<String, CliError> {
        Ok(passphrase::read_smb_password(self.password_file.as_deref(), prompt).await?.to_string())
    }
}

pub async fn run(command: Command, invocation: &mut Invocation) -> Result<(), CliError> {
    let client = invocation.connect().await?;
    let output = &mut invocation.output;
    match command {
        Command::User(command) => Box::pin(run_for_user(command, &client, output)).await,
        Command::Join { realm, user, computer, server, replace_domain, password } => {
            let password = password.read(Prompt::Once).await?;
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

async fn run_for_user(command: UserCommand, client: &Client, output: &mut Output) -> Result<(), CliError> {
    match command {
        UserCommand::Create { name, run_as, admin, password } => {
            let run_as = super::user::resolve_run_as(client, run_as.as_deref()).await?;
            let password = password.read(Prompt::Confirm).await?;
            let user = client.create_smb_user(v1::CreateSmbUserRequest { name, password, run_as, admin }).await?;
            super::user::prefetch_run_as(client, vec![&user.run_as]).await;
            output.summary(format!("Created SMB user {}, who runs as {}.", user.name, ids(&user)), &value(&user))
        }
        UserCommand::List => {
            let cells = |user: &v1::SmbUser| {
                vec![user.name.clone(), ids(user), if user.admin { "yes" } else { "no" }.to_owned()]
            };
            let users = client.smb_users(v1::ListSmbUsersRequest {}).await?.users;
            super::user::prefetch_run_as(client, users.iter().map(|user| &user.run_as).collect()).await;
            let rows: Vec<_> = users.iter().map(|user| (cells(user), value(user))).collect();
            output.table(&["NAME", "RUN AS", "ADMIN"], &rows)
        }
        UserCommand::Passwd { name, password } => {
            let password = password.read(Prompt::Confirm).await?;
            let user = client.set_smb_password(v1::SetSmbPasswordRequest { name, password }).await?;
            output.summary(format!("Set the password of SMB user {}.", user.name), &value(&user))
        }
        UserCommand::Delete { name } => {
            client.delete_smb_user(v1::DeleteSmbUserRequest { name: name.clone() }).await?;
            output.summary(format!("Deleted SMB user {name}."), &json!({ "name": name }))
        }
    }
}

fn ids(user: &v1::SmbUser) -> String {
    user.run_as.parse().map(|credentials| accounts::credential_names(&credentials)).unwrap_or_default()
}

fn value(user: &v1::SmbUser) -> Value {
    json!({ "name": user.name, "run_as": user.run_as, "admin": user.admin })
}

fn domain_value(domain: &v1::SmbDomain) -> Value {
    let known = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
    json!({
        "realm": known(&domain.realm),
        "workgroup": known(&domain.workgroup),
        "computer": known(&domain.computer),
        "server": known(&domain.server),
    })
}
