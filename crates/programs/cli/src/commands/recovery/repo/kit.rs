//! `holdfast repo kit`: exports and verifies recovery kits.

use std::path::{Path, PathBuf};

use clap::Args;
use repo::{Bootstrap, Opened, RecoveryKit, RepoError, Repository, Unlock};
use runtime::Files;
use serde_json::json;

use super::open::{open_site, read_kit, warn_about_damage, warn_about_unfinished};
use crate::commands::files::mount::is_in_mount;
use crate::commands::protection::site::AccessOptions;
use crate::ui::passphrase::{PassphraseSource, Prompt};
use crate::ui::text;
use crate::{CliError, Invocation, Result};

/// The kit decrypts every backup, so only its owner may read it.
pub const KIT_MODE: u32 = 0o600;

/// Arguments of `repo kit`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// Site name
    #[arg(required_unless_present = "verify", conflicts_with = "verify")]
    site: Option<String>,
    /// Write the kit to this file; store it outside the cluster
    #[arg(long, value_name = "FILE", required_unless_present = "verify")]
    output: Option<PathBuf>,
    #[command(flatten)]
    passphrase: PassphraseSource,
    /// Verify that this kit opens its repository
    #[arg(long, visible_alias = "kit", value_name = "FILE", conflicts_with_all = ["output", "passphrase_file"])]
    verify: Option<PathBuf>,
    #[command(flatten)]
    access: Box<AccessOptions>,
}

pub async fn run(arguments: Arguments, invocation: &mut Invocation) -> Result<()> {
    match (arguments.verify, arguments.site, arguments.output) {
        (Some(file), ..) => verify(&file, &arguments.access, invocation).await,
        (None, Some(site), Some(output)) => export(&site, &output, &arguments.passphrase, invocation).await,
        _ => Err(CliError::usage("specify a site and --output, or --verify")),
    }
}

/// Fails unless `path` names a new file in an existing directory, outside any Holdfast mount.
pub fn check_kit_path(path: &Path) -> Result<()> {
    if path.exists() {
        let advice = "choose another file; a kit is never overwritten";
        return Err(CliError::Exists { what: "file", name: path.display().to_string(), advice });
    }
    path.with_file_name(".").metadata().map_err(|source| CliError::local("write", path, source))?;
    check_outside_mounts(path)
}

fn check_outside_mounts(path: &Path) -> Result<()> {
    if is_in_mount(path) || is_in_mount(&path.with_file_name(".")) {
        return Err(CliError::usage(format!(
            "{} is in a Holdfast mount, where the kit would be exposed to the nodes and lost with them: choose a local file",
            path.display()
        )));
    }
    Ok(())
}

/// Writes the recovery kit. The site is marked as exported only after the written file has opened the repository.
pub async fn export(name: &str, file: &Path, passphrase: &PassphraseSource, invocation: &mut Invocation) -> Result<()> {
    let client = invocation.connect().await?;
    let site = client.get_site(name).await?;
    check_kit_path(file)?;
    let keys = key_objects(&client, &site).await?;
    let unlock = Unlock::Passphrase(passphrase.read(Prompt::Once).await?);
    let repository = open_registered(&site, &keys, unlock).await?;
    warn_about_damage(&repository, &invocation.output);
    let missing = || CliError::usage("the repository was opened without its private key");
    let private = repository.private_key().cloned().ok_or_else(missing)?;
    let kit = RecoveryKit::of_site(&site, private);
    Files::real().write_atomic(file, kit.to_text().as_bytes(), KIT_MODE)?;
    open_with_kit(file, &keys).await?;
    client.kit_exported(site.id).await?;
    let line = format!("wrote the recovery kit to {}; store it outside the cluster", file.display());
    invocation.output.result(line, &json!({ "file": file, "repository": repository.id() }))
}

/// Checks that an existing file is the kit of a site, and marks the site as exported, which an interrupted [`export`] has not.
pub async fn confirm(site: &types::Site, file: &Path, client: &client::Client) -> Result<()> {
    check_outside_mounts(file)?;
    let kit = read_kit(file)?;
    if kit.repository != site.repository {
        let advice = "it is the kit of another repository, and is never overwritten; choose another file";
        return Err(CliError::Exists { what: "file", name: file.display().to_string(), advice });
    }
    let (place, settings) = site::settings::from_kit_url(&kit.url)?;
    let settings = types::SiteSettings { proxy: site.settings.proxy.clone(), ..settings };
    if place.to_string() != site.url || settings.reroutes(&site.settings) {
        let advice = "it leads to a former address of the site; export a new kit with `holdfast repo kit`";
        return Err(CliError::Exists { what: "file", name: file.display().to_string(), advice });
    }
    open_with_kit(file, &key_objects(client, site).await?).await?;
    if !site.state.kit_exported {
        client.kit_exported(site.id).await?;
    }
    Ok(())
}

/// Opens the repository of a site, and checks that its ID and keys are those registered in the cluster.
pub async fn open_registered(record: &types::Site, site: &site::Site, unlock: Unlock) -> Result<Repository<Opened>> {
    let other = |found| CliError::OtherRepository { url: record.url.clone(), found, expected: record.repository };
    // Checked first, so that another repository is not reported as a wrong passphrase.
    match Bootstrap::new(record.repository).confirm(site).await {
        Err(RepoError::Foreign { found, .. }) => return Err(other(found)),
        Err(error) if !error.is_damage() => return Err(error.into()),
        _ => {}
    }
    let repository = Repository::open(site, unlock).await?;
    if repository.id() != record.repository {
        return Err(other(repository.id()));
    }
    if repository.keys().fingerprint() != record.keys_fingerprint {
        return Err(RepoError::WrongKey { name: format!("the keys of site {}", record.name) }.into());
    }
    Ok(repository)
}

async fn verify(file: &Path, access: &AccessOptions, invocation: &mut Invocation) -> Result<()> {
    let site = open_site(&read_kit(file)?.url, None, access).await?;
    let repository = open_with_kit(file, &site).await?.list().await?;
    repository.check_not_moved().await?;
    warn_about_damage(&repository, &invocation.output);
    warn_about_unfinished(&repository, &invocation.output).await;
    let id = repository.id();
    let count = repository.backups().len();
    let line = format!("the kit is valid for repository {id}, which has {}", text::plural(count as u64, "backup"));
    invocation.output.result(line, &json!({ "repository": id, "backups": count }))
}

async fn open_with_kit(file: &Path, site: &site::Site) -> Result<Repository<Opened>> {
    Ok(Repository::open(site, Unlock::Kit(read_kit(file)?)).await?)
}

/// Fetches the bootstrap and key objects into an in-memory site. A node reads them, because this machine may have no
/// access to the store.
pub async fn key_objects(client: &client::Client, record: &types::Site) -> Result<site::Site> {
    let memory = site::Memory::default();
    for (name, bytes) in client.key_objects(record.id).await?.objects {
        memory.replace(&name, Some(bytes));
    }
    Ok(site::Site::over(&record.url, std::sync::Arc::new(memory)))
}
