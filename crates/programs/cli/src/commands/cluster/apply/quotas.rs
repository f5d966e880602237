//! Plans the quotas of a file.

use client::Client;
use serde_json::json;
use types::{Account, Limits};

use super::diff::Diff;
use super::file::{Declarations, QuotaEntry, Source};
use super::{Desired, Steps, with_undeclared};
use crate::accounts::{resolve_group, resolve_user};
use crate::commands::files::quota::{prefetch_names, target};
use crate::commands::protection::settings::Fields;
use crate::commands::sharing::export;
use crate::error::CliError;
use crate::ui::output::Format;

pub async fn plan(
    source: &Source,
    declared: &Declarations,
    client: &Client,
    format: Format,
) -> Result<Steps, CliError> {
    let mut accounts = Vec::new();
    for (path, entry) in &declared.quota {
        let invalid = |error: CliError| source.entry_error("quota", &path.0, entry, error);
        let directory = export::directory(client, &path.0).await.map_err(invalid)?;
        accounts.push((Account::Directory(directory), path.0.clone(), entry));
    }
    for (user, entry) in &declared.user_quota {
        let invalid = |error: CliError| source.entry_error("user_quota", user, entry, error);
        let account = Account::User(resolve_user(client, user).await.map_err(invalid)?);
        prefetch_names(client, &[account]).await;
        accounts.push((account, target(account, b"", format), entry));
    }
    for (group, entry) in &declared.group_quota {
        let invalid = |error: CliError| source.entry_error("group_quota", group, entry, error);
        let account = Account::Group(resolve_group(client, group).await.map_err(invalid)?);
        prefetch_names(client, &[account]).await;
        accounts.push((account, target(account, b"", format), entry));
    }
    if accounts.is_empty() {
        return Ok(Steps::new());
    }
    let existing = client.quotas().await?;
    prefetch_names(client, &Vec::from_iter(existing.iter().map(|named| named.quota.account))).await;
    let mut steps = Steps::new();
    for (index, (account, name, entry)) in accounts.iter().enumerate() {
        if let Some((_, other, _)) = accounts.iter().take(index).find(|(other, ..)| other == account) {
            return Err(source.entry_error("quota", name, entry, format!("it is the same as that of {other}")));
        }
        let QuotaEntry { bytes, inodes } = entry.get_ref();
        let limits = Limits { bytes: bytes.as_ref().map(|size| size.0), inodes: *inodes };
        let current = existing.iter().find(|current| current.quota.account == *account);
        let diff = Diff::new("quota", name, current.map(|current| fields(current.quota.limits)), fields(limits));
        steps.push((diff, Desired::Quota(*account, limits)));
    }
    let others = existing.iter().filter(|other| accounts.iter().all(|(account, ..)| *account != other.quota.account));
    Ok(with_undeclared(steps, "quota", others.map(|other| target(other.quota.account, &other.path, format))))
}

fn fields(Limits { bytes, inodes }: Limits) -> Fields {
    vec![("bytes", json!(bytes)), ("inodes", json!(inodes))]
}
