//! `holdfastd --import`: makes an empty node the one whose volumes it is given, from the copy of the metadata on them
//! (docs/protocols/storage-cluster.md#import).
//!
//! Everything is checked on a state in the scratch directory, and no volume is changed. The durable steps are then those of a bootstrap:
//! write the identity as *joining*, the keystore, the report, the Raft log with the state, and the identity as *member*. The start that
//! follows forces a new cluster, which registers the node's new key.

mod disks;
mod keys;
mod offer;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use auth::{AddedVolume, Identity, MembershipState};
use consensus::RestoredState;
use console::{ImportOutcome, ImportRequest};
use futures::future::join_all;
use namespace::View;
use repo::{RecoveryKit, Repository, Unlock};
use types::{Node, Site, Timestamp};

use self::disks::Disks;
use self::keys::Secrets;
pub use self::keys::register_new_key;
pub use self::offer::Offer;
use super::{join, member};
use crate::cli::Import;
use crate::config::absolute;
use crate::daemon::{Daemon, DataDir};
use crate::{NodeError, Result};

/// An import needs no site, so it waits for one only this long.
const SITE_TIMEOUT: Duration = Duration::from_secs(20);

/// An import that has been prepared.
struct Plan {
    disks: Disks,
    state: RestoredState,
    /// The node that has written the copy.
    node: Node,
    others: Vec<Node>,
    sites: Vec<Site>,
    secrets: Secrets,
    /// The time of the last change in the copy.
    time: Timestamp,
    /// What the import gives up beyond the last seconds, in sentences.
    losses: Vec<String>,
}

/// Imports the volumes, or prints what that would do. Does nothing on a member, so the option may stay in place.
///
/// # Errors
/// [`NodeError::CannotImport`] if the volumes are unsuitable, or a loss has not been accepted.
pub async fn run(daemon: &Arc<Daemon>, options: &Import) -> Result<()> {
    let identity = daemon.blocking(|daemon| daemon.identity_file().read()).await?;
    if let Some(identity) = identity.filter(|identity| identity.state != MembershipState::Joining) {
        let dirs = options.dirs.clone();
        let check = move |daemon: &Daemon| disks::belong_to(daemon, &dirs, &identity).then_some(()).ok_or(identity);
        return match daemon.blocking(check).await {
            Ok(()) if !options.dry_run => Ok(()),
            Ok(()) => Err(refusal("these disks belong to this node already".to_owned())),
            Err(identity) => {
                let dir = daemon.dir.path.display();
                Err(refusal(format!("{dir} holds {identity}. To give that up, move the directory aside")))
            }
        };
    }
    let kit_file = options.kit.clone();
    let kit = daemon.blocking(move |daemon| kit_file.map(|path| read_kit(daemon, &path)).transpose()).await?;
    let request = ImportRequest { dirs: options.dirs.clone(), kit, accepts_loss: options.accepts_loss };
    let report = match import(daemon, request, options.dry_run).await? {
        ImportOutcome::Imported(report) => report.join("\n"),
        ImportOutcome::NeedsConsent(losses) => {
            return Err(refusal(format!("{} To go on regardless, add --accept-loss", losses.join(" "))));
        }
    };
    let end =
        if options.dry_run { "This was a dry run: nothing has changed." } else { "See `holdfast cluster holds`." };
    crate::print_line(std::io::stdout(), &format!("{report}\n{end}"));
    Ok(())
}

/// Imports volumes into a node that has never been a member. A dry run needs no consent, and reports what would be imported.
pub async fn import(daemon: &Arc<Daemon>, request: ImportRequest, is_dry_run: bool) -> Result<ImportOutcome> {
    let importing = async {
        let accepts_loss = request.accepts_loss;
        let kit = request.kit.clone();
        let mut plan = daemon.blocking(move |daemon| Plan::prepare(daemon, &request)).await?;
        refuse_if_running(daemon, &plan).await?;
        if let Some(kit) = kit {
            Box::pin(plan.compare_with_site(daemon, kit)).await;
        }
        let report = plan.report();
        if !is_dry_run {
            if !plan.losses.is_empty() && !accepts_loss {
                return Ok(ImportOutcome::NeedsConsent(plan.losses));
            }
            daemon.blocking(move |daemon| plan.commit(daemon)).await?;
        }
        Ok(ImportOutcome::Imported(report))
    };
    let imported = Box::pin(importing).await;
    daemon.blocking(|daemon| daemon.platform.files.remove_dir_all(&scratch_dir(daemon))).await?;
    imported
}

/// Refuses while any member that the copy lists may be running, including the node itself with clones of its disks.
async fn refuse_if_running(daemon: &Daemon, plan: &Plan) -> Result<()> {
    let nodes: Vec<&Node> = plan.others.iter().chain([&plan.node]).collect();
    let probes = nodes.iter().map(|node| auth::is_member_at(&node.address, &daemon.platform.clock));
    for (node, is_member) in nodes.iter().zip(Box::pin(join_all(probes)).await) {
        if is_member? {
            return Err(refusal(format!(
                "a member of a cluster answers at {}, the address of node {}. If its cluster still works, run `holdfast cluster \
                 token` there, and start this node with --join TOKEN instead. Otherwise stop it",
                node.address, node.name
            )));
        }
    }
    Ok(())
}

impl Plan {
    /// Examines the volumes, and restores the newest intact copy in the scratch directory. Blocks.
    fn prepare(daemon: &Daemon, request: &ImportRequest) -> Result<Self> {
        let mut disks = Disks::examine(daemon, &request.dirs)?;
        let (node, state) = disks.restore_newest(&daemon.platform.files, &scratch_dir(daemon))?;
        let view = state.view()?;
        let mut others = view.nodes().map_err(cluster::ClusterError::from)?;
        let own = others.iter().position(|other| other.id == node);
        let node = others.remove(own.ok_or_else(|| refusal("the node of these disks has been removed".to_owned()))?);
        disks.drop_former(&node);
        let mut losses = disks.losses(&node, &view)?;
        if !others.is_empty() {
            let names: Vec<&str> = others.iter().map(|other| other.name.as_str()).collect();
            losses.push(format!(
                "The cluster had other nodes ({}). Their metadata is given up, even if it is newer, and they must join again with \
                 their disks. If one has its data directory, force a new cluster there instead.",
                names.join(", ")
            ));
        }
        let secrets = Secrets::unseal(daemon, &disks, request.kit.as_ref(), &view)?;
        losses.extend(secrets.loss(&view)?);
        Ok(Self {
            time: view.state_time(),
            disks,
            state,
            node,
            others,
            sites: read(&view, View::sites)?,
            secrets,
            losses,
        })
    }

    /// Asks the kit's site for its newest backup. The disks cannot show that all of them are out of date together.
    async fn compare_with_site(&mut self, daemon: &Daemon, kit: RecoveryKit) {
        let Some(record) = self.sites.iter().find(|site| site.repository == kit.repository) else { return };
        let newest = async {
            let (url, config) = (record.url.parse().ok()?, self.secrets.access_to(record)?);
            let site = runtime::blocking(move || site::Site::connect(&url, move || Ok(config.clone()))).await.ok()?;
            let repository = Repository::open_head(&site.read_only(), Unlock::Kit(kit)).await.ok()?;
            Some(repository.backups().iter().map(|backup| backup.snapshot_time).max())
        };
        let name = &record.name;
        match daemon.platform.clock.timeout(SITE_TIMEOUT, newest).await.ok().flatten() {
            Some(Some(time)) if time > self.time => self.losses.push(format!(
                "Site {name} has a backup of {}, which is newer than these disks. They may be old ones. What has changed since is \
                 only in the backups.",
                types::problem::Span::time(time).text
            )),
            Some(_) => {}
            None => self.secrets.gaps.push(format!("Site {name} cannot be read, so it may have a newer backup.")),
        }
    }

    fn report(&self) -> Vec<String> {
        let time = types::problem::Span::time(self.time).text;
        let mut lines = self.disks.describe();
        lines.push(format!(
            "Node {} continues with its metadata as of {time}. Any later change is lost.",
            self.node.name
        ));
        lines.extend(self.losses.iter().chain(&self.secrets.gaps).cloned());
        lines.push(
            "The blocks of lost changes are kept until you have checked the files, and released their hold.".to_owned(),
        );
        lines
    }

    /// Makes the data directory that of a member. Blocks.
    fn commit(self, daemon: &Daemon) -> Result<()> {
        let files = &daemon.platform.files;
        join::clear_failed_attempt(daemon)?;
        let mut identity = Identity::joining(self.disks.cluster, self.node.id, 1, Vec::new());
        identity.added = self.disks.volumes().map(|(id, dir)| AddedVolume { id, dir: dir.to_owned() }).collect();
        let configured = daemon.config.volumes.iter().map(|dir| absolute(dir));
        identity.retired = configured.filter(|dir| identity.added.iter().all(|added| added.dir != *dir)).collect();
        daemon.identity_file().write(&identity)?;
        self.secrets.install(daemon, &identity)?;
        let report = format!("{}\n", self.report().join("\n"));
        files.write_atomic(&DataDir::repair_report(&daemon.dir.path), report.as_bytes(), 0o600)?;
        self.state.into_member(&member::raft_options(&daemon.config, &daemon.dir, self.node.id), files)?;
        Ok(daemon.identity_file().write(&identity.into_member())?)
    }
}

fn read_kit(daemon: &Daemon, path: &Path) -> Result<RecoveryKit> {
    let bytes = zeroize::Zeroizing::new(daemon.platform.files.read(path).map_err(|error| refusal(error.to_string()))?);
    String::from_utf8_lossy(&bytes).parse().map_err(|error| refusal(format!("{}: {error}", path.display())))
}

fn scratch_dir(daemon: &Daemon) -> PathBuf {
    daemon.dir.path.join("import")
}

const fn refusal(reason: String) -> NodeError {
    NodeError::CannotImport { reason }
}

/// Converts the error of a read from a [`View`].
fn read<T>(view: &View, read: impl FnOnce(&View) -> Result<T, namespace::StoreError>) -> Result<T> {
    Ok(read(view).map_err(cluster::ClusterError::from)?)
}
