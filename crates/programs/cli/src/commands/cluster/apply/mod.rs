//! `holdfast apply`: makes the cluster's configuration match a file.
//!
//! The whole file is validated and planned before the first change. The changes are not one transaction, since adding a
//! site writes to its bucket; but each is idempotent, so an interrupted run is completed by running it again.

mod access;
mod accounts;
mod diff;
mod file;
mod notifications;
pub mod protect;
mod storage;

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::Args;
use client::Client;
use serde_json::{Value, json};
use types::{Account, Constraint, Limits, Lin, PolicySpec, Revision, Site, SiteSettings, SnapshotSchedule};
use wire::v1;

use self::diff::{Action, Diff};
use self::file::{Declarations, SiteEntry, Source};
use crate::commands::protection::policy;
use crate::commands::protection::settings::{Fields, is_set, policy_fields, snapshot_schedule_fields};
use crate::commands::protection::site::{self, SiteSpec};
use crate::commands::protection::tiering_keys::TieringKeyOptions;
use crate::commands::recovery::repo;
use crate::commands::sharing::user;
use crate::ui::passphrase::PassphraseSource;
use crate::ui::{Format, notify, warn, warn_of};
use crate::{CliError, Invocation, Result};

pub const EXAMPLES: &[&str] = &["holdfast apply -f backup.toml --dry-run", "holdfast apply -f backup.toml"];

pub const FILE_EXAMPLE: &str = r#"Example file; its keys are the options of `site add`, `quota set`,
`placement set` and the `create` commands of `policy`, `snapshot schedule`,
`export`, `address`, `group`, `user` and `notify`:
  [site.cloud]
  url = "s3://bucket/prefix"
  kit = "cloud.kit"

  [policy.nightly]
  site = "cloud"
  paths = ["/home"]
  schedule = "30 2 * * *"

  [snapshot_schedule.hourly]
  schedule = "@every 1h"
  keep_last = 24

  [group.finance]

  [user.ann]
  groups = ["finance"]
  password_file = "ann.txt"

  [export.finance]
  path = "/finance"
  allow = ["group:finance=write"]

  [export.home]
  path = "/home"

  [address."192.0.2.50/24"]

  [user.laptop]
  role = "client"
  exports = ["home"]
  output = "laptop"

  [quota."/home"]
  bytes = "2TiB"

  [notification.chat]
  webhook_file = "chat-url""#;

/// Arguments of `apply`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// Read this TOML file, or standard input for -
    #[arg(short, long)]
    file: PathBuf,
    /// Show the differences without applying them
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    passphrase: PassphraseSource,
}

/// The declared state of one resource.
enum Desired {
    Site(Box<SiteEntry>, SiteSpec),
    /// With the names of its sites, and the revision that it replaces.
    Policy(PolicySpec, Vec<String>, Revision),
    SnapshotSchedule(SnapshotSchedule),
    CreateExport(v1::CreateExportRequest),
    UpdateExport(v1::UpdateExportRequest),
    Address(v1::CreateAddressRequest),
    Pool(v1::UpdatePoolRequest),
    Placement {
        directory: Lin,
        constraint: Constraint,
        best_effort: bool,
    },
    CreateGroup(v1::CreateGroupRequest),
    CreateAccount(v1::CreateAccountRequest),
    UpdateAccount(v1::UpdateAccountRequest),
    CreateUser(user::NewRole),
    UpdateUser(v1::UpdateUserRequest),
    Quota(Account, Limits),
    Notification(v1::CreateNotificationRequest),
    /// The resource is left as it is.
    Undeclared,
}

/// The steps of a run, in order.
type Steps = Vec<(Diff, Desired)>;

/// Reports the resources of a kind that the file does not mention, if it mentions any.
fn with_undeclared(mut steps: Steps, kind: &'static str, existing: impl Iterator<Item = String>) -> Steps {
    let declared: BTreeSet<_> = steps.iter().map(|(diff, _)| diff.name.clone()).collect();
    let others = existing.filter(|name| !declared.is_empty() && !declared.contains(name));
    steps.extend(others.map(|name| (Diff::undeclared(kind, &name), Desired::Undeclared)));
    steps
}

pub async fn run(arguments: Arguments, invocation: &mut Invocation) -> Result<()> {
    let source = Source::read(arguments.file)?;
    let mut declared = source.parse()?;
    let client = invocation.connect().await?;
    let format = invocation.output.format();
    // Not an error: a new cluster is often configured before its data arrives.
    for path in declared.policy.values().flat_map(|policy| &policy.patch.paths) {
        if let Err(error) = policy::check_root(&client, &path.0).await {
            warn_of(format, error.warning(format!("backups of {} will fail until this is fixed", path.0)));
        }
    }
    let mut pending = accounts::Pending::default();
    let groups = Box::pin(accounts::plan_groups(&source, &declared, &client, &mut pending)).await?;
    let identities = Box::pin(accounts::plan_identities(&source, &declared, &client, &mut pending)).await?;
    let exports = Box::pin(access::plan_exports(&source, &declared, &client, &pending)).await?;
    let users = Box::pin(access::plan_users(&source, &declared, &client, &pending, format)).await?;
    let later = accounts::postpone_quotas(&mut declared, &pending, &exports);
    let postponed = accounts::postponed_steps(&later);
    let quotas = Box::pin(storage::plan_quotas(&source, &declared, &client, format)).await?;
    let notifications = Box::pin(notifications::plan(&source, &declared, &client)).await?;
    let addresses = Box::pin(access::plan_addresses(&source, &declared, &client)).await?;
    let pools = Box::pin(storage::plan_pools(&source, &declared, &client)).await?;
    let rules = Box::pin(storage::plan_rules(&source, &declared, &client)).await?;
    let backups = plan(&source, declared, &client).await?;
    // A quota precedes the export that it limits, an address and an account their shares, and an export its clients.
    let kinds =
        [backups, pools, rules, quotas, addresses, groups, identities, exports, postponed, users, notifications];
    let steps: Steps = kinds.into_iter().flatten().collect();
    // A closed pipe makes other commands exit successfully; here it must not skip the changes.
    let printed =
        steps.iter().try_for_each(|(diff, _)| diff.print(&mut invocation.output)).and(invocation.output.flush());

    let count = |action| steps.iter().filter(|(diff, _)| diff.action == action).count();
    let summary = match (count(Action::Create), count(Action::Update)) {
        (0, 0) => "No changes to settings.".to_owned(),
        (create, update) if arguments.dry_run => format!("Dry run: {create} to create, {update} to update."),
        (create, update) => format!("Applied: {create} created, {update} updated."),
    };
    if !arguments.dry_run {
        Box::pin(execute_all(steps, &arguments.passphrase, &client, invocation)).await?;
        let quotas = Box::pin(storage::plan_quotas(&source, &later, &client, format)).await?;
        Box::pin(execute_all(quotas, &arguments.passphrase, &client, invocation)).await?;
    }
    printed?;
    if format == Format::Text { invocation.output.summary(summary, &Value::Null) } else { Ok(()) }
}

/// Compares the file's sites, policies and schedules with the cluster's. Sites come first, because policies refer to them.
async fn plan(source: &Source, declared: Declarations, client: &Client) -> Result<Steps> {
    let sites = client.sites().await?;
    let policies = client.policies().await?;
    let schedules = client.snapshot_schedules().await?;
    let is_planned =
        |steps: &[(Diff, _)], kind, name: &str| steps.iter().any(|(diff, _)| diff.kind == kind && diff.name == name);
    let mut steps = Vec::new();
    for (name, entry) in declared.site {
        let current = sites.iter().find(|site| site.name == name.0);
        let span = entry.url.span();
        steps.push(plan_site(&name.0, entry, current).map_err(|error| source.error(span, error))?);
    }
    for (name, entry) in declared.policy {
        let names = entry.site.get_ref().as_slice().to_vec();
        let span = entry.site.span();
        let is_known = |site: &str| is_planned(&steps, "site", site) || sites.iter().any(|known| known.name == site);
        if let Some(site) = names.iter().find(|site| !is_known(site)) {
            return Err(source.error(span, format!("unknown site {site:?}: declare [site.{site}]")));
        }
        if entry.patch.paths.is_empty() {
            let span = entry.paths.map_or(span, |paths| paths.span());
            return Err(source.error(span, "a policy needs at least one path"));
        }
        let current = policies.iter().find(|policy| policy.spec.name == name.0);
        let old = current.map(|current| policy_fields(&current.spec, &policy::site_names(&current.spec, &sites)));
        let modified = current.map(|current| current.modified).unwrap_or_default();
        let mut spec = PolicySpec { name: name.0, ..PolicySpec::default() };
        // A file that does not mention `paused` must not undo an operator's `pause`.
        spec.schedule.paused = current.is_some_and(|current| current.spec.schedule.paused);
        entry.patch.apply(&mut spec);
        if names.is_empty() || names.len() < spec.required_copies() {
            return Err(source.error(span, "too few sites: each copy needs its own"));
        }
        let diff = Diff::new("policy", &spec.name, old, policy_fields(&spec, &names));
        steps.push((diff, Desired::Policy(spec, names, modified)));
    }
    for (name, entry) in declared.snapshot_schedule {
        if entry.get_ref().schedule.is_none() {
            return Err(source.error(entry.span(), "missing field `schedule`"));
        }
        let current = schedules.iter().find(|schedule| schedule.name == name.0);
        let mut spec = SnapshotSchedule { name: name.0, ..SnapshotSchedule::default() };
        spec.modified = current.map(|current| current.modified).unwrap_or_default();
        spec.schedule.paused = current.is_some_and(|current| current.schedule.paused);
        entry.into_inner().apply(&mut spec);
        let old = current.map(snapshot_schedule_fields);
        let new = snapshot_schedule_fields(&spec);
        steps.push((Diff::new("snapshot_schedule", &spec.name, old, new), Desired::SnapshotSchedule(spec)));
    }
    let existing = (sites.iter().map(|site| ("site", &site.name)))
        .chain(policies.iter().map(|policy| ("policy", &policy.spec.name)))
        .chain(schedules.iter().map(|schedule| ("snapshot_schedule", &schedule.name)));
    for (kind, name) in existing {
        if !is_planned(&steps, kind, name) {
            steps.push((Diff::undeclared(kind, name), Desired::Undeclared));
        }
    }
    Ok(steps)
}

fn plan_site(name: &str, entry: SiteEntry, current: Option<&Site>) -> Result<(Diff, Desired)> {
    let options = &entry.options;
    let spec = match current {
        None => options.resolve(entry.url.get_ref())?,
        Some(site) => {
            // These may have come from the environment; a different shell must not redirect the site.
            let SiteSettings { endpoint, region, account, ca_certificates, .. } = (*site.settings).clone();
            let settings = SiteSettings { endpoint, region, account, ca_certificates, ..SiteSettings::default() };
            let url = entry.url.get_ref().parse::<::site::Location>()?.to_string();
            options.amend(SiteSpec { url, organization: String::new(), location: String::new(), settings })?
        }
    };
    if let Some(Site { url, .. }) = current.filter(|site| site.url != spec.url) {
        return Err(CliError::usage(format!("site {name} is at {url}: only `holdfast site move` changes its URL")));
    }
    if current.is_none() || options.specifies_credentials() {
        options.credentials(&spec.url.parse()?)?;
    }
    let was_exported = current.is_some_and(|site| site.state.kit_exported);
    if let Some(kit) = entry.kit.as_deref().filter(|_| !was_exported) {
        repo::kit::check_kit_path(kit)?;
    }
    let old = current.map(|site| site_fields(&site.into(), was_exported));
    let diff = Diff::new("site", name, old, site_fields(&spec, was_exported || entry.kit.is_some()));
    Ok((diff, Desired::Site(Box::new(entry), spec)))
}

fn site_fields(spec: &SiteSpec, kit_exported: bool) -> Fields {
    let SiteSettings {
        endpoint,
        region,
        account,
        allow_http,
        ca_certificates,
        proxy,
        storage_class,
        checksum,
        upload_concurrency,
        soft_delete_seconds,
        bandwidth_limit,
        bandwidth_timezone,
    } = &spec.settings;
    let ca = Some(json!(ca_certificates)).filter(is_set);
    vec![
        ("url", json!(spec.url)),
        ("endpoint", json!(endpoint)),
        ("region", json!(region)),
        ("account", json!(account)),
        ("allow_http", json!(allow_http)),
        ("proxy", json!(proxy)),
        ("storage_class", json!(storage_class)),
        ("checksum", json!(checksum)),
        ("upload_concurrency", json!(upload_concurrency)),
        ("bandwidth_limit", json!(bandwidth_limit)),
        ("bandwidth_timezone", json!(bandwidth_timezone)),
        ("soft_delete", json!(soft_delete_seconds.map(|_| ::policy::exact_duration(spec.settings.soft_delete())))),
        ("ca_fingerprint", json!(ca.map(|ca| ::policy::fingerprint(&ca.to_string())))),
        ("organization", json!(spec.organization)),
        ("location", json!(spec.location)),
        ("kit_exported", json!(kit_exported)),
    ]
}

async fn execute_all(
    steps: Steps,
    passphrase: &PassphraseSource,
    client: &Client,
    invocation: &mut Invocation,
) -> Result<()> {
    for (diff, desired) in steps {
        let result = Box::pin(execute(&diff, desired, passphrase, client, invocation)).await;
        result.map_err(|error| CliError::At { path: format!("{} {}", diff.kind, diff.name), source: error.into() })?;
    }
    Ok(())
}

async fn execute(
    diff: &Diff,
    desired: Desired,
    passphrase: &PassphraseSource,
    client: &Client,
    invocation: &mut Invocation,
) -> Result<()> {
    match (desired, diff.action) {
        (Desired::Site(entry, spec), action) => {
            let name = &diff.name;
            let format = invocation.output.format();
            let passphrase = entry.passphrase_file.clone().map_or_else(|| passphrase.clone(), PassphraseSource::from);
            if action == Action::Create {
                site::add(client, name, spec, &entry.options, &passphrase).await?;
            } else if action == Action::Update || entry.options.specifies_credentials() || entry.options.proxy.is_some()
            {
                // Only the nodes can detect whether the credentials have changed.
                let current = client.get_site(name).await?;
                if site::update(client, &current, spec, &entry.options).await?.credentials != current.credentials {
                    notify(format, &format!("site {name}: credentials rotated"));
                }
            }
            let advice = format!("backups cannot start until you run `holdfast repo kit {name} --output FILE`");
            match entry.kit {
                _ if client.get_site(name).await?.state.kit_exported => {}
                Some(kit) => repo::kit::export(name, &kit, &passphrase, invocation).await?,
                None => warn(format, &advice),
            }
        }
        (Desired::Undeclared, _) | (_, Action::Unchanged) => {}
        (Desired::Policy(mut spec, sites, modified), action) => {
            spec.sites = policy::site_ids(client, &sites).await?;
            let tiering_keys = TieringKeyOptions { kit: Vec::new(), passphrase: passphrase.clone() };
            Box::pin(tiering_keys.grant_for(&spec, client, invocation.output.format())).await?;
            match action {
                Action::Create => drop(client.create_policy(spec).await?),
                _ => drop(client.update_policy(spec, modified).await?),
            }
        }
        (Desired::SnapshotSchedule(spec), Action::Create) => client.create_snapshot_schedule(spec).await?,
        (Desired::SnapshotSchedule(spec), _) => client.update_snapshot_schedule(spec).await?,
        (Desired::CreateExport(request), _) => drop(client.create_export(request).await?),
        (Desired::UpdateExport(request), _) => drop(client.update_export(request).await?),
        (Desired::Address(request), _) => drop(client.create_address(request).await?),
        (Desired::Pool(request), _) => drop(client.update_pool(request).await?),
        (Desired::Placement { directory, constraint, best_effort }, _) => {
            client.set_rule(directory, constraint, best_effort).await?;
        }
        (Desired::CreateGroup(request), _) => drop(client.create_group(request).await?),
        (Desired::CreateAccount(request), _) => drop(client.create_account(request).await?),
        (Desired::UpdateAccount(request), _) => drop(client.update_account(request).await?),
        (Desired::CreateUser(role), _) => Box::pin(user::create_role(role, None, client, invocation)).await?,
        (Desired::UpdateUser(request), _) => Box::pin(access::update_user(request, client)).await?,
        (Desired::Quota(account, limits), _) => drop(client.set_quota(account, limits).await?),
        (Desired::Notification(request), _) => drop(client.create_notification(request).await?),
    }
    Ok(())
}
