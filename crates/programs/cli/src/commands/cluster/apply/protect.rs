//! `holdfast protect`: adds a site, writes its kit, and has a node protect a directory there.
//!
//! The site and the kit are made here, so that no node sees the private key. Only what is missing is created, so running the
//! command again completes an interrupted run and undoes no later change.

use std::path::PathBuf;

use clap::Args;
use client::{Client, Protection};
use policy::{RootPath, defaults};
use types::Site;

use super::diff::Diff;
use super::site_fields;
use crate::commands::files::mount::is_in_mount;
use crate::commands::protection::backup;
use crate::commands::protection::policy::check_root;
use crate::commands::protection::settings::{policy_fields, snapshot_schedule_fields};
use crate::commands::protection::site::{SiteOptions, add, update};
use crate::commands::recovery::repo::kit;
use crate::ui::passphrase::{PassphraseSource, Prompt};
use crate::{CliError, Invocation, Result};

pub const EXAMPLES: &[&str] = &[
    "holdfast protect / s3://bucket/prefix --kit nas.kit",
    "holdfast protect /photos file:///mnt/backups --kit photos.kit --passphrase-file passphrase",
];

const SITE_NAME: &str = "cloud";

/// Arguments of `protect`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// Directory in the cluster, such as /
    path: RootPath,
    /// s3://bucket/prefix, az://container/prefix, gs://bucket/prefix, or file:///path on the nodes
    url: String,
    /// Write the recovery kit to this file; store it outside the cluster
    #[arg(long, value_name = "FILE")]
    kit: PathBuf,
    #[command(flatten)]
    passphrase: PassphraseSource,
    #[command(flatten)]
    options: SiteOptions,
}

pub async fn run(arguments: Arguments, invocation: &mut Invocation) -> Result<()> {
    let location = arguments.url.parse::<site::Location>()?;
    let url = location.to_string();
    if matches!(&location, site::Location::File(dir) if is_in_mount(dir)) {
        return Err(CliError::usage(format!("{url} is in a Holdfast mount: back up to a bucket, or to another disk")));
    }
    invocation.wait_for_local_node().await?;
    let client = invocation.connect().await?;
    check_root(&client, &arguments.path.0).await?;
    let sites = client.sites().await?;
    let site = if let Some(site) = sites.iter().find(|site| site.url == url) {
        Box::pin(reuse_site(site, &arguments, &client, invocation)).await?;
        site.clone()
    } else {
        let name = defaults::unused_name(SITE_NAME, |name| sites.iter().any(|site| site.name == name));
        Box::pin(add_site(&name, &location, &arguments, &client, invocation)).await?
    };
    let protection = client.protect(&arguments.path.0, site.id, None).await?;
    ignore_closed(print_created(&protection, &site, invocation))?;
    Box::pin(backup::follow(&protection.policy, &protection.job, false, &client, &mut invocation.output)).await
}

/// Prints the settings of a new site, adds it, and writes its kit.
async fn add_site(
    name: &str,
    location: &site::Location,
    arguments: &Arguments,
    client: &Client,
    invocation: &mut Invocation,
) -> Result<Site> {
    let Arguments { kit: file, passphrase, options, .. } = arguments;
    // Everything that can be checked here is checked before the passphrase is asked for.
    kit::check_kit_path(file)?;
    let spec = options.resolve(&location.to_string())?;
    options.credentials(location)?;
    ignore_closed(Diff::new("site", name, None, site_fields(&spec, true)).print(&mut invocation.output))?;
    flush(invocation)?;
    // Both the repository and its kit need the passphrase.
    let passphrase = passphrase.remembered(Prompt::Confirm).await?;
    let site = add(client, name, spec, options, &passphrase).await?;
    ignore_closed(kit::export(name, file, &passphrase, invocation).await)?;
    Ok(site)
}

/// Makes sure that an existing site has a kit, and changes none of its settings but the bandwidth limit.
async fn reuse_site(site: &Site, arguments: &Arguments, client: &Client, invocation: &mut Invocation) -> Result<()> {
    invocation.output.line(format!("= site {}: exists; `holdfast site update` changes its settings", site.name))?;
    Box::pin(ensure_kit(site, arguments, client, invocation)).await?;
    let SiteOptions { bandwidth_limit, bandwidth_timezone, .. } = arguments.options.clone();
    if let Some(limit) = &bandwidth_limit {
        invocation.output.line(format!("~ site {}: bandwidth limit {limit}", site.name))?;
        let options = SiteOptions { bandwidth_limit, bandwidth_timezone, ..SiteOptions::default() };
        Box::pin(update(client, site, options.amend(site.into())?, &options)).await?;
    }
    Ok(())
}

/// Verifies the kit of an existing site in `file`, or writes it there if the site has none yet.
async fn ensure_kit(site: &Site, arguments: &Arguments, client: &Client, invocation: &mut Invocation) -> Result<()> {
    let Arguments { kit: file, passphrase, .. } = arguments;
    if !file.exists() && site.state.kit_exported {
        // The kit should have been moved to a safe place, and another run must not leave a second copy of the key here.
        let file = file.display();
        let name = &site.name;
        return invocation.output.line(format!(
            "= kit {file}: NOT written, because the site has one; if that is lost, run `holdfast repo kit {name} --output {file}`"
        ));
    }
    if !file.exists() {
        flush(invocation)?;
        let passphrase = passphrase.remembered(Prompt::Once).await?;
        return kit::export(&site.name, file, &passphrase, invocation).await;
    }
    kit::confirm(site, file, client).await?;
    invocation.output.line(format!("= kit {}: opens the repository", file.display()))
}

/// Prints the settings of the schedule and the policy that the node has created, if any.
fn print_created(protection: &Protection, site: &Site, invocation: &mut Invocation) -> Result<()> {
    let output = &mut invocation.output;
    if let Some(schedule) = &protection.new_schedule {
        Diff::new("snapshot_schedule", &schedule.name, None, snapshot_schedule_fields(schedule)).print(output)?;
    }
    if protection.is_new_policy {
        let spec = &protection.policy.spec;
        Diff::new("policy", &spec.name, None, policy_fields(spec, std::slice::from_ref(&site.name))).print(output)?;
    }
    output
        .line("Schedules are in UTC. `holdfast policy update` and `holdfast snapshot schedule update` change them.")?;
    output.flush()
}

fn flush(invocation: &mut Invocation) -> Result<()> {
    ignore_closed(invocation.output.flush())
}

/// A closed pipe makes other commands exit successfully; here it must not skip the remaining steps.
fn ignore_closed(written: Result<()>) -> Result<()> {
    match written {
        Err(CliError::OutputClosed) => Ok(()),
        written => written,
    }
}
