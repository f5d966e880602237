//! `holdfast protect`: applies a default site, policy and snapshot schedule, writes the kit, and runs a backup.
//!
//! Only what is missing is declared, so running it again completes an interrupted run and undoes no later change.

use std::path::PathBuf;

use clap::Args;
use client::Client;
use policy::{PolicyPatch, RootPath, SchedulePatch, Setting, defaults};
use types::{Site, SiteId};
use wire::JobName;

use super::diff::Action;
use super::file::Source;
use super::{execute, plan};
use crate::commands::cluster::job;
use crate::commands::files::mount::is_in_mount;
use crate::commands::protection::backup;
use crate::commands::protection::policy::check_root;
use crate::commands::protection::site::{SiteOptions, update};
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
    let existing = sites.iter().find(|site| site.url == url);
    if let Some(site) = existing {
        let line = format!("= site {}: exists; `holdfast site update` changes its settings", site.name);
        invocation.output.line(line)?;
        Box::pin(ensure_kit(site, &arguments, &client, invocation)).await?;
        let SiteOptions { bandwidth_limit, bandwidth_timezone, .. } = arguments.options.clone();
        if let Some(limit) = &bandwidth_limit {
            invocation.output.line(format!("~ site {}: bandwidth limit {limit}", site.name))?;
            let options = SiteOptions { bandwidth_limit, bandwidth_timezone, ..SiteOptions::default() };
            Box::pin(update(&client, site, options.amend(site.into())?, &options)).await?;
        }
    } else {
        // Planning repeats these checks, but would report positions in a file that the user has not written.
        kit::check_kit_path(&arguments.kit)?;
        arguments.options.resolve(&url)?;
        arguments.options.credentials(&location)?;
    }
    let (tables, policy) = find_missing(&arguments.path.0, &url, &sites, &client).await?;
    Box::pin(create(tables, &arguments, &client, invocation)).await?;
    let advice = "Schedules are in UTC. `holdfast policy update` and `holdfast snapshot schedule update` change them.";
    invocation.output.line(advice)?;
    flush(invocation)?;
    Box::pin(back_up(policy, existing.map(|site| site.id), &client, invocation)).await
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

/// Returns an `apply` file with what is still to be created, and the name of the policy, whether or not it exists.
async fn find_missing(path: &str, url: &str, sites: &[Site], client: &Client) -> Result<(String, String)> {
    let mut tables = Vec::new();
    let existing = sites.iter().find(|site| site.url == url);
    let site_name = if let Some(site) = existing {
        site.name.clone()
    } else {
        let name = defaults::unused_name(SITE_NAME, |name| sites.iter().any(|site| site.name == name));
        tables.push(format!("[site.{name}]\nurl = {}\n", quoted(url)));
        name
    };
    if client.snapshot_schedules().await?.is_empty() {
        let schedule = defaults::snapshot_schedule(None);
        tables.push(format!("[snapshot_schedule.{}]\n{}", schedule.name, keys(SchedulePatch::SETTINGS, &schedule)));
    }
    let policies = client.policies().await?;
    let covering = policies.iter().map(|policy| &policy.spec).find(|spec| {
        let has_site = existing.is_some_and(|site| spec.sites.contains(&site.id));
        has_site && spec.definition.paths.iter().any(|root| root == path)
    });
    if let Some(spec) = covering {
        if spec.schedule.paused || spec.schedule.expression.is_none() {
            return Err(CliError::usage(format!(
                "policy {} backs up {path} to this site, but is paused or has no schedule: run `holdfast policy resume` or \
                 `holdfast policy update --schedule`",
                spec.name
            )));
        }
        return Ok((tables.concat(), spec.name.clone()));
    }
    let name =
        defaults::unused_name(defaults::POLICY_NAME, |name| policies.iter().any(|policy| policy.spec.name == name));
    // The site may have no ID yet, so the table names it.
    let settings = keys(PolicyPatch::SETTINGS, &defaults::policy(SiteId::default(), &[], None));
    tables.push(format!("[policy.{name}]\nsite = {}\npaths = [{}]\n{settings}", quoted(&site_name), quoted(path)));
    Ok((tables.concat(), name))
}

/// Returns a line of TOML for each setting that differs from its default. Each must be a number or plain text.
fn keys<S>(settings: &[Setting<S>], spec: &S) -> String {
    let set = settings.iter().filter(|setting| setting.is_set(spec));
    set.map(|setting| format!("{} = {}\n", setting.key, (setting.json)(spec))).collect::<Vec<_>>().concat()
}

fn quoted(text: &str) -> String {
    toml::Value::String(text.to_owned()).to_string()
}

/// Prints the missing resources with their settings, and creates them.
async fn create(tables: String, arguments: &Arguments, client: &Client, invocation: &mut Invocation) -> Result<()> {
    let source = Source::generated("protect", tables);
    let mut declared = source.parse()?;
    let has_new_site = !declared.site.is_empty();
    for entry in declared.site.values_mut() {
        entry.kit = Some(arguments.kit.clone());
        entry.options.clone_from(&arguments.options);
    }
    let mut steps = plan(&source, declared, client).await?;
    steps.retain(|(diff, _)| diff.action == Action::Create);
    for (diff, _) in &steps {
        ignore_closed(diff.print(&mut invocation.output))?;
    }
    flush(invocation)?;
    // Both the repository and its kit need the passphrase.
    let given = &arguments.passphrase;
    let passphrase = if has_new_site { given.remembered(Prompt::Confirm).await? } else { PassphraseSource::default() };
    for (diff, desired) in steps {
        Box::pin(execute(&diff, desired, &passphrase, client, invocation)).await?;
    }
    Ok(())
}

/// Waits for the backup that an interrupted run has started, or starts one.
async fn back_up(name: String, existing: Option<SiteId>, client: &Client, invocation: &mut Invocation) -> Result<()> {
    let policy = client.policy(&name).await?;
    let running = existing.and_then(|site| policy.target(site)?.open_job);
    if let Some(id) = running {
        return Box::pin(job::wait(&JobName::backup(id), client, &mut invocation.output)).await;
    }
    let command = backup::Command::Run { policy: name, full: false, accept_shrunk: false, detach: false };
    Box::pin(backup::run(command, invocation)).await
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
