//! `holdfast backup list`: the backups at the cluster's sites, as the nodes read them.

use std::cmp::Reverse;

use clap::Args;
use client::{Client, printable};
use serde_json::{Value, json};
use types::Timestamp;
use wire::v1;

use crate::ui::{Output, notify, row, text};
use crate::{CliError, Result};

/// Arguments of `backup list`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// List only the backups at this site
    #[arg(long)]
    site: Option<String>,
    /// List only the backups of this policy, which may have been deleted
    #[arg(long)]
    policy: Option<String>,
    /// List the deleted and expired backups that can still be undeleted, with the time of their purge
    #[arg(long)]
    deleted: bool,
}

impl Arguments {
    /// Prints what is readable, but then fails if anything is not, so that the list is not mistaken for complete.
    pub async fn run(self, client: &Client, output: &mut Output) -> Result<()> {
        let sites = match &self.site {
            Some(name) => vec![client.get_site(name).await?],
            // The nodes have no keys for a site until it is adopted.
            None => client.sites().await?.into_iter().filter(|site| !site.awaits_adoption()).collect(),
        };
        let mut backups = Vec::new();
        let mut failed = 0;
        for site in &sites {
            let problems = match client.retained_backups(v1::ListRetainedRequest { site: site.id.0 }).await {
                Ok(retained) => {
                    let listed = if self.deleted { retained.deleted } else { retained.backups };
                    backups.extend(listed.into_iter().map(|backup| (site.name.as_str(), backup)));
                    retained.lost
                }
                Err(error) if sites.len() == 1 => return Err(error.into()),
                Err(error) => vec![error.to_string()],
            };
            failed += u64::from(!problems.is_empty());
            problems.iter().for_each(|problem| notify(output.format(), &format!("site {}: {problem}", site.name)));
        }
        backups.retain(|(_, backup)| self.policy.as_ref().is_none_or(|policy| backup.policy == *policy));
        backups.sort_by_key(|(_, backup)| Reverse(time(backup)));
        let rows = backups.iter().map(|(site, backup)| (cells(site, backup), value(site, backup)));
        output.table(&["BACKUP", "SITE", "POLICY", "TIME", "UPLOADED", "STATE", "PATHS"], rows)?;
        if failed == 0 { Ok(()) } else { Err(CliError::Partial { failed, what: "site" }) }
    }
}

fn time(backup: &v1::RetainedBackup) -> Timestamp {
    backup.time.and_then(|time| time.try_into().ok()).unwrap_or_default()
}

/// Returns the STATE column of a backup.
pub fn state(files_unreadable: u64, is_held: bool, purge_time: Option<Timestamp>) -> String {
    let state = match files_unreadable {
        0 => "complete".to_owned(),
        files => format!("partial ({files} unreadable)"),
    };
    let deleted = purge_time.map(|time| format!(", deleted, purged after {}", text::time(time)));
    state + if is_held { ", held" } else { "" } + &deleted.unwrap_or_default()
}

fn cells(site: &str, backup: &v1::RetainedBackup) -> Vec<String> {
    let paths: Vec<_> = backup.paths.iter().map(|path| printable(path)).collect();
    let uploaded = text::bytes(backup.bytes_uploaded);
    let state = state(backup.files_unreadable, backup.held, text::time_of(backup.purge_time));
    row![backup.backup, site, backup.policy, text::time(time(backup)), uploaded, state, paths.join(" ")]
}

fn value(site: &str, backup: &v1::RetainedBackup) -> Value {
    json!({
        "backup": backup.backup,
        "site": site,
        "policy": backup.policy,
        "time": text::exact_time(time(backup)),
        "bytes_uploaded": backup.bytes_uploaded,
        "partial": backup.files_unreadable > 0,
        "files_unreadable": backup.files_unreadable,
        "held": backup.held,
        "purge_time": text::exact_time_of(backup.purge_time),
        "paths": backup.paths.iter().map(|path| text::name(path)).collect::<Vec<_>>(),
    })
}
