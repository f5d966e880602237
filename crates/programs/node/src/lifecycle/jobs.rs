//! Starts the runners of backups and of all other kinds of job, once Raft has assigned this process an incarnation.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use backup::jobs::{Prune, Rebuild, Verify};
use backup::sites::{Move, Mover, SiteAdmin};
use backup::{BackupContext, BackupMetrics, Options, Runner, WorkService};
use cluster::defragment::{Defragment, Rewriter};
use cluster::maintenance::Scrub;
use cluster::pki::rotation::Rotation;
use control::TaskRunner;
use control::job::{self, JobKind};
use import::Restorer;
use rollback::{Rollback, SnapshotRestore};
use tiering::jobs::{Recall, Tier};
use types::{Incarnation, Operation, Outcome, Principal, Registration};
use wire::JobName;

use super::force::SiteFencer;
use crate::backups::{BackupHost, BackupServices, Heal, until_sites_are_adopted};
use crate::daemon::Member;
use crate::lost_files::SiteSearcher;

const RANSOMWARE_INTERVAL: Duration = Duration::from_secs(3);
const REGISTER_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The job runner, and the names of all kinds of job.
struct JobKinds {
    runner: job::Runner,
    names: BTreeSet<&'static str>,
}

impl JobKinds {
    fn register<K: JobKind>(mut self, context: K::Context) -> Self {
        self.names.insert(K::NAME);
        Self { runner: self.runner.register::<K>(context), ..self }
    }
}

/// Registers this process's incarnation, name and address, then starts the job runner, the backup runner and its `Work` service.
///
/// It retries until Raft assigns an incarnation, which the names of upload objects contain. `scratch_dir` is for the temporary
/// files of backups and restores.
pub async fn launch(member: Arc<Member>, scratch_dir: PathBuf, service: WorkService, rewriter: Rewriter) {
    let Member { state, config, platform, background, .. } = &*member;
    let shutdown = background.shutdown();
    let restorer = Restorer::new(member.imports(), scratch_dir.join("restore")).await;
    let address = config.network.advertise.clone();
    let registration = Registration::StartNode { node: state.node, name: config.name.clone(), address };
    let register = || state.propose(Operation::Register(registration.clone()));
    let mut reporter = background.reporter("start of jobs", platform.clock.clone());
    while let Some(result) = shutdown.unless_cancelled(register()).await {
        match result {
            Ok(Outcome::Incarnation(incarnation)) => {
                // A backup that is due must not open its site before reverted metadata has been noticed.
                let Some(checked) = shutdown.unless_cancelled(member.files.revert_guard.check()).await else { return };
                let Err(error) = checked else {
                    let runner = start(&member, incarnation, restorer, scratch_dir, &service, rewriter);
                    // Nor before a promotion has been noticed, which may not have fenced that site.
                    let is_owner = async {
                        state.owner_checked.cancelled().await;
                        until_sites_are_adopted(state, &platform.clock).await;
                    };
                    if shutdown.unless_cancelled(is_owner).await.is_some() {
                        runner.spawn(background.child("backup"));
                    }
                    return;
                };
                tracing::info!(%error, "failed to compare the volumes with the metadata; retrying");
                reporter.failed(&format!("the volumes cannot be compared with the metadata: {error}"));
            }
            Ok(other) => tracing::error!(?other, "unexpected outcome of registering the incarnation"),
            Err(error) => tracing::info!(%error, "failed to register the incarnation; retrying"),
        }
        shutdown.unless_cancelled(platform.clock.sleep(REGISTER_RETRY_DELAY)).await;
    }
}

/// Starts everything but the backup runner, which it returns.
fn start(
    member: &Arc<Member>,
    incarnation: Incarnation,
    restorer: Restorer,
    dir: PathBuf,
    service: &WorkService,
    rewriter: Rewriter,
) -> Runner {
    tracing::info!(%incarnation, "registered incarnation");
    member.peers.processes.set_incarnation(incarnation);
    let Member { config, platform, background, .. } = &**member;
    let host = Arc::new(BackupHost {
        state: member.state.clone(),
        peers: member.peers.clone(),
        reader: member.files.reader.clone(),
        secrets: Arc::clone(&member.secrets),
        keyring: member.keyring.clone(),
    });
    let context = BackupContext {
        cluster: member.identity.cluster,
        node: host.state.node,
        incarnation,
        state: Arc::new(host.state.clone()),
        peers: host.clone(),
        blocks: host.clone(),
        keys: host.secrets.clone(),
        sites: host.clone(),
        traffic: backup::Traffic::default(),
        clock: platform.clock.clone(),
        seed: platform.seed.clone(),
        files: platform.files.clone(),
        metrics: BackupMetrics::new(&platform.metrics),
        dir,
    };
    let runner = Runner::new(context, backup_options(&config.backup));
    let rebuilder = runner.rebuilder();
    service.start(runner.work());
    let tasks = TaskRunner { tasks: background.clone(), clock: platform.clock.clone() };
    runner.maintainer().schedule_verifications(&tasks, &platform.metrics);
    let tiering = member.tiering();
    let names = [JobName::BACKUP, JobName::RESTORE, Prune::NAME, Verify::NAME].into();
    let jobs = JobKinds { runner: restorer.register(runner.job_runner()), names }
        .register::<Rebuild>(rebuilder.clone())
        .register::<Heal>(Arc::clone(member))
        .register::<Move>(Mover { maintainer: runner.maintainer(), keystore: member.keystore.clone() })
        .register::<Tier>(tiering.clone())
        .register::<Recall>(tiering)
        .register::<Defragment>(rewriter)
        .register::<Rotation>(member.pki_context())
        .register::<Scrub>(member.scrub_context())
        .register::<cluster::membership::Replacement>(member.survey.clone())
        .register::<exports::EditTree>(Arc::clone(&member.exports))
        .register::<exports::DeleteTree>(Arc::clone(&member.exports))
        .register::<Rollback>(member.snapshot_restorer())
        .register::<SnapshotRestore>(member.snapshot_restorer());
    let incidents = runner.incidents();
    let services = BackupServices {
        maintainer: runner.maintainer(),
        rebuilder,
        heal_kits: job::Secrets::default(),
        incidents,
        job_kinds: jobs.names,
    };
    member.backups.get_or_init(|| services);
    jobs.runner.spawn(background);
    spawn_site_fencer(&tasks, member, &runner);
    tasks.spawn("restorable files", SiteSearcher::new(Arc::clone(member)));
    runner.maintainer().watch_owners(&tasks, member.state.owner_checked.clone());
    runner
}

fn spawn_site_fencer(tasks: &TaskRunner, member: &Member, backups: &Runner) {
    let admin = SiteAdmin {
        maintainer: backups.maintainer(),
        keystore: member.keystore.clone(),
        keyring: Arc::new(member.keyring.clone()),
        principal: Principal::Node(member.node()),
    };
    tasks.spawn("site fencing", SiteFencer { state: member.state.clone(), admin });
}

fn backup_options(config: &crate::config::BackupConfig) -> Options {
    let mut options = Options {
        ransomware_interval: Some(RANSOMWARE_INTERVAL),
        checkpoint_interval: Duration::from_secs(config.checkpoint_seconds.into()),
        snapshot_interval: Duration::from_secs(config.fresh_snapshot_seconds.into()),
        ..Options::default()
    };
    options.objects.capacity = (config.object_mib as usize) << 20;
    options.units.bytes_target = u64::from(config.object_mib) << 20;
    options.units.range_length = options.units.range_length.min(4 * options.units.bytes_target);
    options
}
