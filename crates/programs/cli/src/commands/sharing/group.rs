//! `holdfast group`: the groups that permissions and quotas name.

use clap::Subcommand;
use client::{Client, printable};
use serde_json::{Value, json};
use wire::v1;

use super::account::FormerName;
use crate::commands::examples;
use crate::ui::Output;
use crate::{CliError, Invocation, Result};

/// The most members that a row of `group list` names.
const LISTED_MEMBERS_MAX: usize = 8;

/// Group commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create a group
    #[command(after_help = examples(&["holdfast group create finance", "holdfast group create design --gid 5000"]))]
    Create {
        /// Group name
        name: String,
        /// GID, such as the one that the group has on your Linux hosts [default: a new one, from 70000 on]
        #[arg(long, conflicts_with = "new_id")]
        gid: Option<u32>,
        #[command(flatten)]
        id: FormerName,
    },
    /// List the local and built-in groups, and those of the domain
    #[command(after_help = examples(&["holdfast group list"]))]
    List,
    /// Show a group and all its members
    #[command(after_help = examples(&["holdfast group show finance"]))]
    Show {
        /// Group name or GID
        name: String,
    },
    /// Delete a group that has no members; its GID is not allocated again
    #[command(after_help = examples(&["holdfast group delete finance"]))]
    Delete {
        /// Group name
        name: String,
    },
    /// Add users to a group
    #[command(after_help = examples(&["holdfast group add finance ann bob"]))]
    Add {
        /// Group name
        name: String,
        /// User names
        #[arg(required = true)]
        users: Vec<String>,
    },
    /// Remove users from a group
    #[command(after_help = examples(&["holdfast group remove finance bob"]))]
    Remove {
        /// Group name
        name: String,
        /// User names
        #[arg(required = true)]
        users: Vec<String>,
    },
}

pub async fn run(command: Command, invocation: &mut Invocation) -> Result<()> {
    let client = invocation.connect().await?;
    let output = &mut invocation.output;
    match command {
        Command::Create { name, gid, id } => {
            let group = client.create_group(v1::CreateGroupRequest { name, gid, id_choice: id.choice() }).await?;
            output.summary(format!("created group {} with the GID {}", group.name, group.gid), &value(&group))
        }
        Command::List => {
            let rows: Vec<_> = client.all_groups("").await?.iter().map(|group| (cells(group), value(group))).collect();
            output.table(&["NAME", "GID", "SOURCE", "MEMBERS"], rows)
        }
        Command::Show { name } => output.record(&value(&Box::pin(find(&client, &name)).await?)),
        Command::Delete { name } => {
            client.delete_group(v1::AccountName { name: name.clone() }).await?;
            output.summary(format!("deleted group {name}"), &json!({ "name": name }))
        }
        Command::Add { name, users } => {
            let change = v1::UpdateAccountRequest { add_groups: vec![name.clone()], ..Default::default() };
            Box::pin(change_members(&name, users, change, &client, output)).await
        }
        Command::Remove { name, users } => {
            let change = v1::UpdateAccountRequest { remove_groups: vec![name.clone()], ..Default::default() };
            Box::pin(change_members(&name, users, change, &client, output)).await
        }
    }
}

/// Looks up a group by any of its names, or by its GID.
async fn find(client: &Client, name: &str) -> Result<v1::Group> {
    let by_name = v1::ResolveRequest { groups: vec![name.to_owned()], ..Default::default() };
    let gids = client.resolve_accounts(by_name).await?.groups.into_iter().map(|group| group.id).collect();
    let known = client.resolve_accounts(v1::ResolveRequest { gids, ..Default::default() }).await?.groups.pop();
    let found = match known {
        Some(known) => client.all_groups(&known.name).await?.into_iter().find(|group| group.gid == known.id),
        None => None,
    };
    found.ok_or_else(|| CliError::NotFound { what: "group", name: name.to_owned() })
}

/// Applies one change to several users. All names are checked first, so that a misspelled one changes nothing.
async fn change_members(
    group: &str,
    users: Vec<String>,
    change: v1::UpdateAccountRequest,
    client: &Client,
    output: &mut Output,
) -> Result<()> {
    let is_of_domain = find(client, group).await?.from_domain;
    for name in &users {
        let account = client.get_account(v1::AccountName { name: name.clone() }).await?;
        if account.from_domain && is_of_domain {
            return Err(CliError::usage(format!(
                "user {name} and group {group} belong to the domain: change them there, and run `holdfast smb refresh`"
            )));
        }
        if account.uid.is_none() {
            return Err(CliError::usage(format!(
                "user {name} has no UID: give it one with `holdfast user create {name}`"
            )));
        }
    }
    for name in users {
        client.update_account(v1::UpdateAccountRequest { name, ..change.clone() }).await?;
    }
    let group = find(client, group).await?;
    output
        .summary(format!("members of group {}: {}", printable(group.name.as_bytes()), members(&group)), &value(&group))
}

fn source(group: &v1::Group) -> &'static str {
    match (group.built_in, group.from_domain) {
        (true, _) => "built-in",
        (_, true) => "domain",
        _ => "local",
    }
}

fn members(group: &v1::Group) -> String {
    let listed = group.members.iter().take(LISTED_MEMBERS_MAX).map(|name| printable(name.as_bytes()));
    let listed = Vec::from_iter(listed).join(", ");
    match group.members.len() {
        0 => "-".to_owned(),
        count if count > LISTED_MEMBERS_MAX => format!("{listed} and {} more", count - LISTED_MEMBERS_MAX),
        _ => listed,
    }
}

fn cells(group: &v1::Group) -> Vec<String> {
    vec![printable(group.name.as_bytes()), group.gid.to_string(), source(group).to_owned(), members(group)]
}

fn value(group: &v1::Group) -> Value {
    json!({ "name": group.name, "gid": group.gid, "source": source(group), "members": group.members })
}
