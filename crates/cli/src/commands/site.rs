//! `holdfast site`: the places that keep backups.
//!
//! A new repository's keys are made here and not on a node, so that no node ever sees the private key: the nodes get
//! the public half and the symmetric keys, the private half lies in the repository, wrapped under the passphrase.

use clap::{Args, Subcommand};
use client::Client;
use repo::{KeyObject, NewKeys, NewRepository, PassphraseCost};
use runtime::{Seed, blocking};
use serde_json::{Value, json};
use site::{Credentials, Identity};
use types::{ClusterId, Generation, Policy, RepositoryId, Site};
use wire::v1;

use super::find_site;
pub use super::site_options::{SiteOptions, SiteSpec};
use crate::error::CliError;
use crate::invocation::Invocation;
use crate::passphrase::{PassphraseSource, Typed};

/// A new repository's first owner.
const FIRST_GENERATION: Generation = Generation(1);

/// What to do with sites.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Attach a site with a new repository, which the passphrase opens
    Add(Box<Add>),
    /// Rotate a site's credentials or change its settings
    ///
    /// Without options, the credentials are replaced by those in the environment. Changing a setting keeps them, unless
    /// --credentials-file, --profile or --instance-role is given. An empty value resets a setting. Nothing takes effect
    /// unless a node can use the site with the result.
    Update {
        /// Its name
        name: String,
        #[command(flatten)]
        options: Box<SiteOptions>,
    },
    /// List sites
    List,
    /// Try a site from every node: reach, write, read back, keys
    Test {
        /// Its name
        name: String,
    },
    /// Forget a site that no policy uses; its backups stay restorable, but it cannot be attached again
    Remove {
        /// Its name
        name: String,
    },
}

/// Attach a site with a new repository.
#[derive(Debug, Args)]
pub struct Add {
    /// Its name
    name: String,
    /// s3://bucket/prefix, az://container/prefix, gs://bucket/prefix, or file:///path as the nodes see it
    url: String,
    #[command(flatten)]
    options: SiteOptions,
    #[command(flatten)]
    passphrase: PassphraseSource,
}

pub async fn run(command: Command, invocation: &mut Invocation) -> Result<(), CliError> {
    match command {
        Command::Add(add) => run_add(*add, invocation).await,
        Command::Update { name, options } => run_update(&name, &options, invocation).await,
        Command::List => {
            let sites = invocation.connect().await?.sites().await?;
            let rows: Vec<_> = sites.iter().map(|site| (cells(site), value(site))).collect();
            invocation.output.table(&["NAME", "URL", "REPOSITORY", "BACKUPS", "KIT"], &rows)
        }
        Command::Test { name } => test(&name, invocation).await,
        Command::Remove { name } => remove(&name, invocation).await,
    }
}

/// Creates a repository and registers its site. `spec` comes from [`SiteOptions::resolve`].
pub async fn add(
    client: &Client,
    name: &str,
    spec: SiteSpec,
    options: &SiteOptions,
    passphrase: &PassphraseSource,
) -> Result<Site, CliError> {
    let credentials = options.credentials(&spec.url.parse()?)?;
    let cluster = cluster_id(client).await?;
    let passphrase = passphrase.read(Typed::New).await?;
    let seed = Seed::from_os();
    let repository = RepositoryId(seed.uuid());
    let drawing = seed.clone();
    let wrap = move || KeyObject::create(repository, &passphrase, PassphraseCost::RECOMMENDED, &drawing);
    let NewKeys { keys, object } = blocking(wrap).await?;

    let mut site = Site::proposed(name.to_owned(), spec.url, repository, FIRST_GENERATION);
    site.organisation = spec.organisation;
    site.location = spec.location;
    *site.settings = spec.settings;
    site.data_key_public = keys.writer.data_public;
    site.keys_fingerprint = keys.writer.fingerprint();
    let request = v1::AddSiteRequest {
        site: Some(site.into()),
        objects: first_objects(repository, cluster, object),
        metadata_key: keys.writer.metadata.expose().to_vec().into(),
        digest_key: keys.writer.digest.expose().to_vec().into(),
        credentials: credentials.encode().into(),
    };
    Ok(client.add_site(request).await?)
}

/// Makes a site match `spec`, and replaces its credentials if `options` names them. If nothing differs, nothing is
/// committed; [`Site::credentials`] changes exactly when the credentials do.
pub async fn update(client: &Client, site: &Site, spec: SiteSpec, options: &SiteOptions) -> Result<Site, CliError> {
    let url: site::Location = site.url.parse()?;
    if url != spec.url.parse()? {
        let message = format!("site {:?} is at {url}, and its URL cannot change: add another site", site.name);
        return Err(CliError::Usage { message });
    }
    let credentials =
        if options.names_credentials() { options.credentials(&url)? } else { options.proxy_credentials() };
    send_update(client, site, spec, &credentials).await
}

async fn send_update(
    client: &Client,
    site: &Site,
    spec: SiteSpec,
    credentials: &Credentials,
) -> Result<Site, CliError> {
    let request = v1::UpdateSiteRequest {
        site: site.id.0,
        organisation: spec.organisation,
        location: spec.location,
        settings: Some(spec.settings.into()),
        credentials: credentials.encode().into(),
    };
    Ok(client.update_site(request).await?)
}

async fn run_update(name: &str, options: &SiteOptions, invocation: &mut Invocation) -> Result<(), CliError> {
    let client = invocation.connect().await?;
    let site = find_site(&client, name).await?;
    let spec = options.amend(SiteSpec::from(&site))?;
    let changed = spec != SiteSpec::from(&site);
    // Tuning a site must not swap its restricted key for whatever is in the admin's shell.
    let updated = if *options == SiteOptions::default() {
        let credentials = options.credentials(&site.url.parse()?)?;
        if credentials.identity == Some(Identity::Ambient) {
            let message = "nothing to update: no setting changes, and the environment has no credentials (see \
                           --credentials-file and --instance-role)";
            return Err(CliError::Usage { message: message.to_owned() });
        }
        send_update(&client, &site, spec, &credentials).await?
    } else {
        update(&client, &site, spec, options).await?
    };
    let word = |changed| if changed { "updated" } else { "unchanged" };
    let line = format!(
        "site {name}: settings {}, credentials {}",
        word(changed),
        word(updated.credentials != site.credentials)
    );
    invocation.output.result(line, &value(&updated))
}

async fn run_add(Add { name, url, options, passphrase }: Add, invocation: &mut Invocation) -> Result<(), CliError> {
    let spec = options.resolve(&url)?;
    let added = add(&invocation.connect().await?, &name, spec, &options, &passphrase).await?;
    let advice = "export its recovery kit before the first backup";
    let line = format!(
        "site {name} has repository {}; {advice}: holdfast repo kit {name} --output FILE",
        added.repository,
        name = added.name
    );
    invocation.output.result(line, &value(&added))
}

fn first_objects(repository: RepositoryId, cluster: ClusterId, keys: KeyObject) -> Vec<v1::NewObject> {
    let new = NewRepository { repository, cluster, generation: FIRST_GENERATION, keys };
    new.objects().into_iter().map(|(name, bytes)| v1::NewObject { name, bytes }).collect()
}

async fn cluster_id(client: &Client) -> Result<ClusterId, CliError> {
    let text = client.status().await?.cluster;
    text.parse().map_err(|_| CliError::Usage { message: "the node does not belong to a cluster yet".to_owned() })
}

async fn remove(name: &str, invocation: &mut Invocation) -> Result<(), CliError> {
    let client = invocation.connect().await?;
    let site = find_site(&client, name).await?;
    let uses = |policy: &Policy| (policy.spec.site == site.id).then(|| policy.spec.name.clone());
    let policies: Vec<_> = client.policies().await?.iter().filter_map(uses).collect();
    if !policies.is_empty() {
        return Err(CliError::SiteInUse { site: site.name, policies: policies.join(", ") });
    }
    client.remove_site(site.id).await?;
    let line = format!("site {} is forgotten; its repository stays at {}", site.name, site.url);
    invocation.output.summary(line, &value(&site))
}

async fn test(name: &str, invocation: &mut Invocation) -> Result<(), CliError> {
    let client = invocation.connect().await?;
    let site = find_site(&client, name).await?;
    let tests = client.test_site(site.id).await?;
    let rows: Vec<_> = tests.iter().map(|test| (test_cells(test), test_value(test))).collect();
    invocation.output.table(&["NODE", "CREATE ONCE", "CAN OVERWRITE", "CAN DELETE", "KEYS", "RESULT"], &rows)?;
    match tests.iter().filter(|test| !test.problem.is_empty() || !test.has_keys).count() {
        0 => Ok(()),
        failed => Err(CliError::SiteUnusable { failed }),
    }
}

/// A node that cannot use the site has not found out what it may do there. What is wrong comes last: it is a sentence.
fn test_cells(test: &v1::SiteTest) -> Vec<String> {
    let word = |yes: bool| if yes { "yes" } else { "no" }.to_owned();
    let of_site = |yes: bool| if test.problem.is_empty() { word(yes) } else { "-".to_owned() };
    vec![
        test.node.to_string(),
        of_site(test.conditional_create),
        of_site(test.can_overwrite),
        of_site(test.can_delete),
        word(test.has_keys),
        if test.problem.is_empty() { "ok".to_owned() } else { test.problem.clone() },
    ]
}

fn test_value(test: &v1::SiteTest) -> Value {
    let probed = |yes: bool| test.problem.is_empty().then_some(yes);
    json!({
        "node": test.node,
        "problem": if test.problem.is_empty() { Value::Null } else { test.problem.as_str().into() },
        "conditional_create": probed(test.conditional_create),
        "can_overwrite": probed(test.can_overwrite),
        "can_delete": probed(test.can_delete),
        "has_keys": test.has_keys,
    })
}

fn cells(site: &Site) -> Vec<String> {
    let kit = if site.state.kit_exported { "exported" } else { "not exported" };
    vec![
        site.name.clone(),
        site.url.clone(),
        site.repository.to_string(),
        site.state.head.as_ref().map_or(0, |head| head.number).to_string(),
        kit.to_owned(),
    ]
}

fn value(site: &Site) -> Value {
    json!({
        "id": site.id,
        "name": site.name,
        "url": site.url,
        "settings": site.settings,
        "organisation": site.organisation,
        "location": site.location,
        "repository": site.repository,
        "generation": site.generation,
        "commits": site.state.head.as_ref().map_or(0, |head| head.number),
        "kit_exported": site.state.kit_exported,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_cannot_use_a_site_says_why_and_not_what_it_may_do_there() {
        let sound = v1::SiteTest { node: 1, conditional_create: true, has_keys: true, ..Default::default() };
        assert_eq!(test_cells(&sound), ["1", "yes", "no", "no", "yes", "ok"]);
        let problem = "file:///mnt holds no repository".to_owned();
        let unmounted = v1::SiteTest { node: 2, problem, has_keys: true, ..Default::default() };
        assert_eq!(test_cells(&unmounted), ["2", "-", "-", "-", "yes", "file:///mnt holds no repository"]);
    }
}
