//! `holdfast site move`.

use std::path::PathBuf;

use clap::Args;
use repo::ReaderKeys;
use serde_json::json;
use types::Site;
use wire::v1;

use super::{SiteOptions, SiteSpec};
use crate::commands::cluster::job;
use crate::commands::recovery::repo::open::read_kit;
use crate::ui::{Output, text};
use crate::{CliError, Invocation, Result};

/// Arguments of `site move`.
#[derive(Debug, Args)]
pub struct Move {
    /// Site name
    name: String,
    /// The copy: s3://bucket/prefix, az://container/prefix, gs://bucket/prefix, or file:///path on the nodes
    url: String,
    /// Authorize the move with the site's recovery kit; its private key stays on this machine
    #[arg(long, value_name = "FILE")]
    kit: PathBuf,
    /// Continue in the copy even if it lacks the newest backups, and the old place cannot supply them
    #[arg(long)]
    accept_older: bool,
    /// Start the job and return without waiting
    #[arg(long)]
    detach: bool,
    #[command(flatten)]
    options: SiteOptions,
}

impl Move {
    pub async fn run(&self, invocation: &mut Invocation) -> Result<()> {
        let client = invocation.connect().await?;
        let site = client.get_site(&self.name).await?;
        let kit = read_kit(&self.kit)?;
        if kit.repository != site.repository {
            return Err(CliError::usage(format!("{} is not the kit of site {}", self.kit.display(), site.name)));
        }
        let keys = ReaderKeys::derive(kit.private).writer;
        let place: site::Location = self.url.parse()?;
        let settings = self.options.settings(&place, site.settings.portable())?;
        let SiteSpec { url, organization, location, settings } =
            self.options.amend(SiteSpec { url: place.to_string(), settings, ..SiteSpec::from(&site) })?;
        let request = v1::RelocateSiteRequest {
            site: Some(Site { url, organization, location, settings: Box::new(settings), ..site }.into()),
            metadata_key: keys.metadata.expose().to_vec().into(),
            digest_key: keys.digest.expose().to_vec().into(),
            credentials: Some(self.options.credentials(&place)?.into()),
            accept_older: self.accept_older,
        };
        let started = client.move_site(request).await?;
        Box::pin(job::follow(&started, self.detach, &client, &mut invocation.output)).await
    }
}

/// Prints the report of a move.
pub fn print_moved(job: &v1::Job, report: &v1::SiteMoveReport, output: &mut Output) -> Result<()> {
    let name = &job.subject;
    let v1::SiteMoveReport { url, objects_copied, bytes_copied, warning, was_older } = report;
    if *was_older {
        let advice = "run a backup of each policy, and repeat later holds, deletions and changes of passphrases";
        output.warn(format!("the copy was older, and the later backups are gone: {advice}"));
    }
    if let Some(warning) = warning {
        output.warn_of(warning);
    }
    let line = format!(
        "moved site {name} to {url}; copied {} ({})\nexport a new recovery kit: holdfast repo kit {name} --output FILE\n\
         before you delete the old copy, read the new one: holdfast repo verify {name} --read-data 100%",
        text::plural(*objects_copied, "missing object"),
        text::bytes(*bytes_copied)
    );
    let value = json!({
        "job": job.name,
        "site": name,
        "url": url,
        "objects_copied": objects_copied,
        "bytes_copied": bytes_copied,
        "was_older": was_older,
        "left_pointer": warning.is_none(),
    });
    output.result(line, &value)
}
