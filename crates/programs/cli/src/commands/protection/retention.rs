//! `holdfast backup hold`, `release`, `delete` and `undelete`.

use clap::Args;
use client::Client;
use serde_json::json;
use types::Site;
use wire::v1;
use wire::v1::edit_backup_request::Edit;

use crate::error::{CliError, Result};
use crate::ui::output::Output;

/// Selects backups at one site.
#[derive(Debug, Args)]
pub struct Selection {
    /// Backup numbers, as in the BACKUP column of `backup list`
    #[arg(value_name = "BACKUP", required = true)]
    backups: Vec<u64>,
    /// The site that has them; required if the cluster has several
    #[arg(long)]
    site: Option<String>,
}

impl Selection {
    pub async fn edit(self, edit: Edit, client: &Client, output: &mut Output) -> Result<()> {
        let site = self.site(client).await?;
        let (state, note) = match edit {
            Edit::Hold => ("held", ""),
            Edit::Release | Edit::Unspecified => ("released", ""),
            Edit::Delete if site.settings.soft_delete().is_zero() => {
                ("deleted", "; `holdfast repo prune` reclaims its space")
            }
            Edit::Delete => ("deleted", "; `holdfast backup list --deleted` shows until when it can be undeleted"),
            Edit::Undelete => ("undeleted", "; retention rules apply to it again, unless you hold it"),
        };
        for backup in self.backups {
            client.edit_backup(v1::EditBackupRequest { site: site.id.0, backup, edit: edit.into() }).await?;
            let value = json!({ "site": site.name, "backup": backup, "state": state });
            output.result(format!("{state} backup {backup} at site {}{note}", site.name), &value)?;
        }
        Ok(())
    }

    async fn site(&self, client: &Client) -> Result<Site> {
        if let Some(name) = &self.site {
            return Ok(client.get_site(name).await?);
        }
        let usage = |_| CliError::usage("choose the site with --site");
        <[Site; 1]>::try_from(client.sites().await?).map(|[site]| site).map_err(usage)
    }
}
