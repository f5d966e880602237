//! `holdfast quota`: manages user, group and directory quotas.

use std::ffi::OsString;

use clap::{Args, Subcommand};
use client::{Client, NamedQuota, printable};
use serde_json::{Value, json};
use types::{Account, Limits, Quota, QuotaState};

use crate::commands::examples;
use crate::ui::{Format, row, text};
use crate::{CliError, Invocation, Result, accounts};

/// Quota commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Set or replace a quota; `--bytes` alone also limits the inodes, to 1,024 and one for each 4 KiB
    ///
    /// A quota counts file lengths, including holes, and inodes of all types. Data that only snapshots reference is not
    /// counted.
    #[command(after_help = examples(&[
        "holdfast quota set /photos --bytes 200GiB --inodes 1000000",
        "holdfast quota set --user ada --bytes 5GiB",
        "holdfast quota set --group design --bytes 2TiB",
    ]))]
    Set {
        #[command(flatten)]
        target: Target,
        /// Limit the total file size, such as 200GiB, 20GB or 1.5TiB
        #[arg(long, value_parser = policy::parse_quota)]
        bytes: Option<u64>,
        /// Limit the number of inodes
        #[arg(long)]
        inodes: Option<u64>,
    },
    /// Show a quota and its usage
    #[command(after_help = examples(&["holdfast quota show /photos", "holdfast quota show --user 1000"]))]
    Show {
        #[command(flatten)]
        target: Target,
    },
    /// List quotas
    #[command(after_help = examples(&["holdfast quota list"]))]
    List,
    /// Delete a quota
    #[command(after_help = examples(&["holdfast quota delete /photos"]))]
    Delete {
        #[command(flatten)]
        target: Target,
    },
}

/// The directory, user or group that a quota applies to.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub struct Target {
    /// Directory; the quota covers its whole subtree
    path: Option<OsString>,
    /// Select the quota of this user, by name or UID, which covers all files that the user owns
    #[arg(long)]
    user: Option<String>,
    /// Select the quota of this group, by name or GID, which covers all files that have this group
    #[arg(long)]
    group: Option<String>,
}

pub async fn run(command: Command, invocation: &mut Invocation) -> Result<()> {
    let client = invocation.connect().await?;
    let quotas = match command {
        Command::Set { target, bytes, inodes } => {
            let account = target.account(&client).await?;
            vec![client.set_quota(account, Limits { bytes, inodes }).await?]
        }
        Command::Show { target } => vec![client.quota(target.account(&client).await?).await?],
        Command::List => client.quotas().await?,
        Command::Delete { target } => return Ok(client.remove_quota(target.account(&client).await?).await?),
    };
    prefetch_names(&client, &Vec::from_iter(quotas.iter().map(|named| named.quota.account))).await;
    let format = invocation.output.format();
    let rows = quotas.iter().map(|quota| (cells(quota, format), value(quota)));
    invocation.output.table(&["TARGET", "BYTES USED", "BYTES LIMIT", "INODES USED", "INODES LIMIT", "STATE"], rows)
}

impl Target {
    async fn account(&self, client: &Client) -> Result<Account> {
        match (&self.path, &self.user, &self.group) {
            (Some(path), ..) => Ok(Account::Directory(super::fs::resolve(client, path, None).await?.1)),
            (_, Some(user), _) => accounts::resolve_user(client, user).await.map(Account::User),
            (.., Some(group)) => accounts::resolve_group(client, group).await.map(Account::Group),
            (None, None, None) => Err(CliError::usage("specify a directory, --user or --group")),
        }
    }
}

const fn state(state: QuotaState) -> &'static str {
    match state {
        QuotaState::Counting => "counting",
        QuotaState::Enforced => "enforced",
    }
}

/// Asks the cluster for the names that [`target`] shows.
pub async fn prefetch_names(client: &Client, quotas: &[Account]) {
    let (mut uids, mut gids) = (Vec::new(), Vec::new());
    for account in quotas {
        match *account {
            Account::User(uid) => uids.push(uid),
            Account::Group(gid) => gids.push(gid),
            Account::Directory(_) => {}
        }
    }
    accounts::prefetch(client, &uids, &gids).await;
}

/// Describes a quota's account. `path` is that of a directory, if known. JSON has IDs, and text has names.
pub fn target(account: Account, path: &[u8], format: Format) -> String {
    match account {
        Account::Directory(_) if !path.is_empty() => printable(path),
        Account::User(uid) if format != Format::Json => format!("user {}", accounts::user_name(uid)),
        Account::Group(gid) if format != Format::Json => format!("group {}", accounts::group_name(gid)),
        _ => account.to_string(),
    }
}

fn cells(named: &NamedQuota, format: Format) -> Vec<String> {
    let Quota { limits, used_bytes, used_inodes, .. } = &named.quota;
    let target = target(named.quota.account, &named.path, format);
    let bytes_limit = text::or_dash(limits.bytes.map(text::bytes));
    let inodes_limit = text::or_dash(limits.inodes);
    row![target, text::bytes(*used_bytes), bytes_limit, used_inodes, inodes_limit, state(named.quota.state)]
}

fn value(NamedQuota { quota, path }: &NamedQuota) -> Value {
    let usage = json!({
        "bytes_used": quota.used_bytes,
        "bytes_limit": quota.limits.bytes,
        "inodes_used": quota.used_inodes,
        "inodes_limit": quota.limits.inodes,
        "state": state(quota.state),
    });
    let target = match quota.account {
        Account::User(uid) => json!({ "user": uid }),
        Account::Group(gid) => json!({ "group": gid }),
        Account::Directory(lin) => json!({ "path": text::name(path), "directory": lin }),
    };
    text::merged(usage, target)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use types::Lin;

    use super::*;

    #[test]
    fn quota_shows_its_path_or_user() {
        let limits = Limits { bytes: Some(2048), inodes: None };
        let state = QuotaState::Enforced;
        let quota = Quota { account: Account::User(0), limits, used_bytes: 1024, used_inodes: 3, state };
        let user = NamedQuota { quota, path: Bytes::new() };
        assert_eq!(cells(&user, Format::Text), ["user root", "1.00 KiB", "2.00 KiB", "3", "-", "enforced"]);
        assert_eq!((&value(&user)["user"], &value(&user)["inodes_limit"]), (&json!(0), &Value::Null));
        let account = Account::Directory(Lin(9));
        let directory = NamedQuota { quota: Quota { account, ..quota }, path: Bytes::from_static(b"/a\n") };
        assert!(!cells(&directory, Format::Text)[0].contains('\n'), "control characters are escaped");
        assert_eq!((&value(&directory)["path"], &value(&directory)["directory"]), (&json!("/a\n"), &json!(9)));
    }
}
