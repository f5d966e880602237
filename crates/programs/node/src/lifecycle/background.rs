//! Starts every background task of a member, giving each the handles that it needs.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use alerts::{AlertMonitor, disk_tasks};
use backup::scheduler::Scheduler;
use cluster::balance::{Backfiller, Balancer, Divider};
use cluster::capacity::Sampler;
use cluster::copies::{CopyAppointer, CopyKeeper};
use cluster::defragment::{Defragmenter, Rewriter};
use cluster::erasure::{Converter, ConverterContext};
use cluster::gc::{FreedCollector, HoldMeter, OnceChecked, OrphanCollector};
use cluster::health::HealthMonitor;
use cluster::leases::{DelayLimiter, RecallWatcher, Revoker};
use cluster::maintenance::{
    BaseReleaser, Compactor, ConsistencyChecker, Housekeeper, MetadataRestarter, MetadataScrubber, Reopener, Scrubber,
};
use cluster::membership::{DiskMonitor, FailureDetector, MembershipController, SessionCloser, VolumeMonitor};
use cluster::net::{DistancePublisher, Heartbeat};
use cluster::repair::{DamageReporter, Reconciler, RepairContext, Repairer};
use cluster::rules::{RuleEnforcer, RuleSuspender};
use cluster::secrets::KeySync;
use cluster::time::{ClockMonitor, LockLeaseMonitor, Ticker, Timekeeper, tick_period};
use control::TaskRunner;
use runtime::OnError;
use tiering::TieringTask;
use types::VolumeId;

use super::certificate::CertificateRenewer;
use super::jobs;
use super::member_keys::KeyRecorder;
use super::previous::PreviousVolumes;
use super::sealed_keystore::KeystoreSealer;
use crate::backups::VerifiedBackups;
use crate::config::pace::PaceReloader;
use crate::daemon::{Daemon, DataDir, Member};
use crate::metrics::Collector;

/// How long a tiering key may be unneeded, such as between its grant and the first tiered block.
const TIERING_KEY_GRACE_TICKS: u32 = 10;
/// However short the ticks are, the CLI needs time to derive the site's key from the passphrase and to start the job.
const TIERING_KEY_GRACE_MIN: Duration = Duration::from_secs(40);

/// Starts the tasks in the member's background group.
pub fn spawn(daemon: &Daemon, member: &Arc<Member>) {
    let runner = TaskRunner { tasks: member.background.clone(), clock: member.platform.clock.clone() };
    let lifetime = Duration::from_secs(member.config.network.certificate_seconds.into());
    runner.spawn("certificate", CertificateRenewer { context: member.pki_context(), lifetime });
    runner.spawn("member keys", KeyRecorder::new(daemon, member.peers.registry.clone()));
    spawn_format_level(member);
    spawn_control(&runner, member);
    spawn_alerts(&runner, member, &daemon.dir);
    spawn_storage(&runner, member);
    if let Some(path) = daemon.config_file.clone() {
        let files = member.platform.files.clone();
        runner.spawn("configuration", PaceReloader { files, path, pace: member.pace.clone() });
    }
    runner.spawn("restore cleanup", import::Cleanup::new(member.imports()));
    spawn_tiering(&runner, member);
    runner.spawn("parity backup", backup::ParityMonitor::new(member.shared_state()));
    runner.spawn("billing", billing::MeterTask::new(member.billing()));
    let rewriter = spawn_defragmenter(&runner, member);
    spawn_backups(&runner, daemon, member, rewriter);
    spawn_addresses(&runner, daemon, member);
    spawn_audit(&runner, member, &daemon.dir);
    spawn_metadata_scrub(&runner, daemon, member);
}

/// Starts the periodic scrub of the metadata, and the task that acts on damage.
fn spawn_metadata_scrub(runner: &TaskRunner, daemon: &Daemon, member: &Member) {
    let scrub = member.metadata_scrub();
    let is_new = !daemon.repair.is_resumed.load(Ordering::Relaxed);
    runner.spawn("metadata scrub", MetadataScrubber { scrub: scrub.clone(), is_new });
    let restart = daemon.repair.restart.clone();
    let restarter = MetadataRestarter {
        scrub,
        restart,
        delay: daemon.repair.restart_delay(),
        has_tried_copy: daemon.repair.state_damage.get().is_some(),
        relies_on_copy: Arc::clone(&daemon.repair.relies_on_copy),
    };
    runner.spawn("metadata repair", restarter);
}

/// Starts the defragmenter, and returns the rewriter that it shares with the jobs.
fn spawn_defragmenter(runner: &TaskRunner, member: &Member) -> Rewriter {
    let Member { state, files, platform, .. } = member;
    let (reader, writer) = (files.reader.clone(), files.writer.clone());
    let (space, pace) = (files.metadata_space.clone(), member.pace.subscribe());
    let rewriter = Rewriter::new(state.clone(), reader, writer, space, pace, &platform.metrics);
    let task = Defragmenter::new(rewriter.clone());
    runner.spawn("defragmenter", OnceChecked { guard: files.revert_guard.clone(), task });
    rewriter
}

fn spawn_tiering(runner: &TaskRunner, member: &Member) {
    let key_grace = tick_period(member.config.sessions.lease_seconds) * TIERING_KEY_GRACE_TICKS;
    let key_grace = key_grace.max(TIERING_KEY_GRACE_MIN);
    let (keys, reads, survey) = (member.tiering_keys(), Arc::clone(&member.files.reads), member.survey.clone());
    let task = TieringTask::new(keys, import::is_recovering, reads, survey, key_grace, &member.platform.metrics);
    runner.spawn("tiering", task);
}

/// Stops the process if the cluster turns out to be at a format level that it does not support.
fn spawn_format_level(member: &Member) {
    let shutdown = member.background.shutdown();
    let enforcing = Box::pin(cluster::format_level::enforce(member.state.clone(), crate::format_level()));
    let task = async move { shutdown.unless_cancelled(enforcing).await.map_or(Ok(()), Err) };
    member.background.spawn("format level", OnError::Exit, task);
}

fn spawn_control(runner: &TaskRunner, member: &Member) {
    let Member { state, peers, survey, .. } = member;
    runner.spawn("heartbeat", Heartbeat::new(peers.clone(), member.config.network.advertise.clone()));
    runner.spawn("failure detector", FailureDetector::new(state.clone(), peers.clone()));
    let bootstrap_expect = member.identity.bootstrap_expect.into();
    let controller = MembershipController::new(state.clone(), peers.clone(), survey.clone(), bootstrap_expect);
    runner.spawn("membership", controller);
    runner.spawn("distances", DistancePublisher { state: state.clone(), peers: peers.clone() });
    runner.spawn("revocations", member.revocations.clone());
    runner.spawn("session closer", SessionCloser::new(state.clone()));
    runner.spawn("key sync", KeySync::new(member.keyring.clone()));
    runner.spawn("timekeeper", Timekeeper::new(state.clone(), survey.clone()));
    runner.spawn("clock monitor", ClockMonitor { state: state.clone(), tracker: Arc::clone(&member.reporter.clock) });
    runner.spawn("balancer", Balancer::new(state.clone(), survey.clone()));
    runner.spawn("copy appointer", CopyAppointer::new(state.clone()));
    runner.spawn("keystore sealer", KeystoreSealer::new(member));
    runner.spawn("backfill", Backfiller { state: state.clone() });
    runner.spawn("recall watcher", RecallWatcher::new(state.clone(), &member.platform.metrics));
    runner.spawn("lease revoker", Revoker::new(state.clone()));
    runner.spawn("lease delay limiter", DelayLimiter::new(state.clone()));
    runner.spawn("housekeeping", Housekeeper { state: state.clone() });
    let samples = Arc::clone(&member.reporter.samples);
    runner.spawn("consistency", ConsistencyChecker::new(state.clone(), peers.clone(), survey.clone(), samples));
    runner.spawn("metadata space", member.files.metadata_space.clone());
    runner.spawn("space meter", member.space_meter.clone());
    let releaser = BaseReleaser::new(state.clone(), peers.clone(), survey.clone(), member.space_meter.clone());
    runner.spawn("base release", releaser);
    let volumes = Arc::clone(&member.volumes);
    runner.spawn("metrics collector", Collector::new(state.clone(), peers.clone(), volumes, &member.platform.metrics));
}

/// Starts the tasks that move floating addresses and serve SMB at them. The node hosts them while it serves requests.
fn spawn_addresses(runner: &TaskRunner, daemon: &Daemon, member: &Member) {
    let Member { state, gateway, machine, .. } = member;
    let is_serving = daemon.serving.subscribe();
    let holder =
        address::Holder::new(state.clone(), Arc::clone(gateway), machine.clone(), is_serving, runner.tasks.clone());
    runner.spawn("address holder", holder);
    runner.spawn("address controller", address::Controller::new(state.clone()));
    let servers = smb::Servers::new(
        runner,
        member.smb.clone(),
        Arc::clone(gateway),
        machine.clone(),
        Arc::clone(&daemon.observations) as _,
        Arc::clone(&daemon.accesses) as _,
        daemon.serving.subscribe(),
        member.config.admin.socket.clone(),
    );
    runner.spawn("smb", servers);
    runner.spawn("recycle bins", exports::BinEmptier(Arc::clone(&member.exports)));
    runner.spawn("home quotas", exports::HomeLimiter::new(Arc::clone(&member.exports)));
    runner.spawn("snapshots of deleted trees", exports::SnapshotExpirer(Arc::clone(&member.exports)));
    runner.spawn("domain accounts", smb::DomainCopier(member.smb.clone()));
}

/// Starts the tasks that commit observed events to the audits, and those that forward the audits to syslog.
fn spawn_audit(runner: &TaskRunner, member: &Member, dir: &DataDir) {
    let Member { config, platform, .. } = member;
    member.audit.spawn_recorders(runner);
    let retention = namespace::AuditRetention { days: config.audit.keep_days };
    runner.spawn("audit retention", audit::RetentionPublisher { state: member.state.clone(), retention });
    if let Some(target) = config.audit.syslog.clone() {
        let syslog = audit::Syslog {
            target,
            state: member.state.clone(),
            host: config.name.clone(),
            files: platform.files.clone(),
            position_file: dir.syslog_position.clone(),
            file_position_file: config.audit.syslog_files.then(|| dir.file_syslog_position.clone()),
        };
        syslog.spawn(runner, &platform.metrics);
    }
}

fn spawn_alerts(runner: &TaskRunner, member: &Member, dir: &DataDir) {
    let Member { state, survey, identity, .. } = member;
    let metrics = &member.platform.metrics;
    let health = HealthMonitor::new(state.clone(), survey.clone(), identity.clone(), metrics);
    runner.spawn("health", health.clone());
    let notifier =
        notify::Notifier::new(member.notifications(), runner, member.platform.files.clone(), dir.notified.clone());
    let interval = Duration::from_secs(member.config.alerts.interval_seconds.into());
    runner.spawn("alerts", AlertMonitor::new(member.alerts.clone(), notifier, health, interval, metrics));
}

fn spawn_storage(runner: &TaskRunner, member: &Member) {
    let state = || member.state.clone();
    let volumes = || Arc::clone(&member.volumes);
    let metrics = &member.platform.metrics;
    let tick = tick_period(member.config.sessions.lease_seconds);
    let guard = || member.files.revert_guard.clone();
    let locks = Arc::clone(&member.repair.removal_locks);

    let passes = runner.tasks.reporter(disk_tasks::ORPHAN_SCAN, runner.clock.clone());
    let orphans = OrphanCollector::new(state(), member.mover(), volumes(), locks, tick, metrics, passes);
    runner.spawn("ticks", Ticker::new(state(), tick, orphans.quarantined()));
    runner.spawn("lock lease", LockLeaseMonitor::new(state()));
    runner.spawn("volume stamps", guard());
    runner.spawn("hold meter", HoldMeter { state: state(), volumes: volumes() });
    runner.spawn("gc orphans", OnceChecked { guard: guard(), task: orphans });
    let deletions = runner.tasks.reporter(disk_tasks::DELETIONS, runner.clock.clone());
    let freed = FreedCollector::new(state(), volumes(), deletions);
    runner.spawn("gc freed", OnceChecked { guard: guard(), task: freed });

    let enforcer = RuleEnforcer::new(state(), member.mover(), member.pace.subscribe());
    runner.spawn("placement rules", OnceChecked { guard: guard(), task: enforcer });
    let divider = Divider::new(state(), member.mover(), member.pace.subscribe());
    runner.spawn("oversized groups", OnceChecked { guard: guard(), task: divider });
    runner.spawn("best-effort rules", RuleSuspender::new(state(), member.survey.clone()));
    let conversion = ConverterContext {
        state: state(),
        survey: member.survey.clone(),
        mover: member.mover(),
        peers: member.peers.clone(),
        volumes: volumes(),
        backed_up: Arc::new(VerifiedBackups::default()),
        pace: member.pace.subscribe(),
    };
    runner.spawn("erasure coding", OnceChecked { guard: guard(), task: Converter::new(conversion) });
    runner.spawn("disk monitor", DiskMonitor::new(state(), member.survey.clone()));
    runner.spawn("capacity history", Sampler::new(member.survey.clone()));
    runner.spawn("volume monitor", VolumeMonitor::new(state(), volumes()));
    runner.spawn("previous volumes", PreviousVolumes::new(state(), volumes(), member.config.name.clone()));
    for volume in member.volumes.ids() {
        spawn_volume(member, volume);
    }
}

/// Starts the tasks that maintain one volume, in a group of their own.
pub fn spawn_volume(member: &Member, volume: VolumeId) {
    let runner = TaskRunner { tasks: member.background.child("volume"), clock: member.platform.clock.clone() };
    let state = || member.state.clone();
    let volumes = || Arc::clone(&member.volumes);
    let losses = &member.losses;
    let name = |task: &str| disk_tasks::of_volume(task, volume);
    runner.spawn(&name("compact"), Compactor { volumes: volumes(), volume, pace: member.pace.subscribe() });
    runner.spawn(&name("damage"), DamageReporter::new(losses.clone(), volume));
    let guard = member.files.revert_guard.clone();
    let reconciler = Reconciler::new(losses.clone(), guard, volume, member.identity.cluster);
    runner.spawn(&name("reconcile"), reconciler);
    let repair = RepairContext {
        state: state(),
        peers: member.peers.clone(),
        reader: member.files.reader.clone(),
        volumes: volumes(),
        volume,
        lanes: Arc::clone(&member.repair),
        activity: member.reporter.activity.clone(),
        losses: losses.clone(),
    };
    runner.spawn(&name("repair"), Repairer::new(repair, &runner.clock));
    runner.spawn(&name("metadata copy"), copy_keeper(member, volume));
    runner.spawn(&name("reopen"), Reopener::new(volumes(), volume));
    let scrubber = Scrubber::new(volumes(), volume, member.pace.subscribe(), member.reporter.activity.clone());
    runner.spawn(&name("scrub"), scrubber);
    member.volume_tasks.lock().insert(volume, runner.tasks);
}

/// Returns what looks after the copy of the metadata on a volume.
pub fn copy_keeper(member: &Member, volume: VolumeId) -> CopyKeeper {
    let Member { state, volumes, identity, config, .. } = member;
    CopyKeeper::new(
        state.clone(),
        member.files.revert_guard.clone(),
        Arc::clone(volumes),
        volume,
        identity.cluster,
        config.name.clone(),
    )
}

fn spawn_backups(runner: &TaskRunner, daemon: &Daemon, member: &Arc<Member>, rewriter: Rewriter) {
    let Member { state, config, platform, background, .. } = &**member;
    let launching = jobs::launch(Arc::clone(member), daemon.dir.scratch.clone(), daemon.work.clone(), rewriter);
    background.spawn("incarnation", OnError::Exit, launching);
    let (survey, shutdown) = (member.survey.clone(), background.shutdown());
    let limiting = async move { _ = shutdown.unless_cancelled(Box::pin(survey.limit_owner_check())).await };
    background.spawn("owner check", OnError::Exit, limiting);
    let clock = platform.clock.clone();
    let max_concurrent_jobs = config.backup.max_concurrent_jobs;
    let scheduler = Scheduler { node: state.node, state: member.shared_state(), clock, max_concurrent_jobs };
    scheduler.spawn(runner, &platform.metrics);
}
