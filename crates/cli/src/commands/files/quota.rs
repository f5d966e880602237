//! `holdfast quota`: manages user and directory quotas.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use bytes::Bytes;
use clap::{Args, Subcommand};
use client::{Client, FilePath, LastLink, NamedQuota, printable};
use serde_json::{Value, json};
use types::{Account, Limits, Quota, QuotaState};

use crate::commands::examples;
use crate::error::CliError;
use crate::invocation::Invocation;
use crate::ui::text;

/// Quota commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Set or replace a quota; omitted limits are unlimited
    ///
    /// A quota counts file lengths, including holes, and inodes of all types. Data that only snapshots reference is not
    /// counted.
    #[command(after_help = examples(&[
        "holdfast quota set /photos --bytes 200GiB --inodes 1000000",
        "holdfast quota set --user 1000 --bytes 5GiB",
    ]))]
    Set {
        #[command(flatten)]
        target: Target,
        /// Limit the total file size, such as 200GiB
        #[arg(long, value_parser = text::parse_bytes)]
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

/// The directory or user that a quota applies to.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub struct Target {
    /// Directory; the quota covers its whole subtree
    path: Option<OsString>,
    /// Select the quota of this user, which covers all files that the user owns
    #[arg(long, value_name = "UID")]
    user: Option<u32>,
}

pub async fn run(command: Command, invocation: &mut Invocation) -> Result<(), CliError> {
    let client = invocation.connect().await?;
    let quotas = match command {
        Command::Set { target, bytes, inodes } => {
            let account = target.account(&client).await?;
            vec![client.set_quota(account, Limits { bytes, inodes }).await?]
        }
        Command::Show { target } => vec![client.quota(target.account(&client).await?).await?],
        Command::List => client.quotas().await?,
        Command::Delete { target } => {
            let account = target.account(&client).await?;
            return Ok(client.remove_quota(account).await?);
        }
    };
    let rows: Vec<_> = quotas.iter().map(|quota| (cells(quota), value(quota))).collect();
    invocation.output.table(&["TARGET", "BYTES USED", "BYTES LIMIT", "INODES USED", "INODES LIMIT", "STATE"], &rows)
}

impl Target {
    async fn account(&self, client: &Client) -> Result<Account, CliError> {
        match (&self.path, self.user) {
            (Some(path), _) => {
                let path = FilePath::new(Bytes::copy_from_slice(path.as_bytes()))?;
                Ok(Account::Directory(client.resolve(&path, LastLink::Follow, None).await?.lin))
            }
            (None, Some(uid)) => Ok(Account::User(uid)),
            (None, None) => Err(CliError::usage("specify a directory or --user")),
        }
    }
}

const fn state(state: QuotaState) -> &'static str {
    match state {
        QuotaState::Counting => "counting",
        QuotaState::Enforced => "enforced",
    }
}

/// Returns the directory or user of a quota, for people.
pub fn target(NamedQuota { quota, path }: &NamedQuota) -> String {
    if path.is_empty() { quota.account.to_string() } else { printable(path) }
}

fn cells(named: &NamedQuota) -> Vec<String> {
    let Quota { limits, used_bytes, used_inodes, .. } = &named.quota;
    let or_dash = |limit: Option<String>| limit.unwrap_or_else(|| "-".to_owned());
    vec![
        target(named),
        text::bytes(*used_bytes),
        or_dash(limits.bytes.map(text::bytes)),
        used_inodes.to_string(),
        or_dash(limits.inodes.map(|limit| limit.to_string())),
        state(named.quota.state).to_owned(),
    ]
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
        Account::Directory(lin) => json!({ "path": text::name(path), "directory": lin }),
    };
    text::merged(usage, target)
}

#[cfg(test)]
mod tests {
    use types::Lin;

    use super::*;

    #[test]
    fn quota_shows_its_path_or_user() {
        let limits = Limits { bytes: Some(2048), inodes: None };
        let state = QuotaState::Enforced;
        let quota = Quota { account: Account::User(7), limits, used_bytes: 1024, used_inodes: 3, state };
        let user = NamedQuota { quota, path: Bytes::new() };
        assert_eq!(cells(&user), ["user 7", "1.00 KiB", "2.00 KiB", "3", "-", "enforced"]);
        assert_eq!((&value(&user)["user"], &value(&user)["inodes_limit"]), (&json!(7), &Value::Null));
        let account = Account::Directory(Lin(9));
        let directory = NamedQuota { quota: Quota { account, ..quota }, path: Bytes::from_static(b"/a\n") };
        assert!(!cells(&directory)[0].contains('\n'), "control characters are escaped");
        assert_eq!((&value(&directory)["path"], &value(&directory)["directory"]), (&json!("/a\n"), &json!(9)));
    }
}
