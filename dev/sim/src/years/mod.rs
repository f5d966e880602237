//! A cluster that is left alone for years, with the schedules of the first-day guide, a mount, Object Lock and tiering.
//!
//! The amount of data stays the same, and some of it changes each day. The world runs only for a few seconds at a time, and
//! [skips](calendar) the hours in between. No call may fail, no alert may be raised, every retained backup must restore, and
//! no [measure](measures) may be larger in the last year than in the one before.

mod calendar;
mod documents;
mod measures;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, fs};

use anyhow::{Context as _, Result, ensure};
use client::Client;
use parking_lot::Mutex;
use runtime::Tasks;
use site::{Connector, DefaultLock, LockMode, Operation};
use types::ErrorKind;
use wire::{Endpoint, v1};

use self::documents::Documents;
use self::measures::Measures;
use crate::cluster::{Cli, Cluster, PASSPHRASE, Runtime, within};
use crate::services::{Gate, Inbox, Passage, Sites, Store};
use crate::workloads::operator::{number, text};
use crate::{Failure, World, interpose};

const CHECKER: &str = "years";
const BUCKET: &str = "s3://bucket/nas";
const DAY: Duration = Duration::from_hours(24);
const YEAR_DAYS: u32 = 365;
/// Shares no factor with the days of a week, so that the samples meet each phase of the weekly work.
const SAMPLE_DAYS: u32 = 15;
/// Just after the slot of the nightly backup.
const FIRST_WAKE: Duration = Duration::from_secs(2 * 3600 + 30 * 60 + 20);
/// Lets the Raft log, the segments and the caches reach their limits within the first year, although little is written.
const SMALL_LIMITS: &str =
    "[metadata]\nlog_entries = 1000\ncache_mib = 16\n[blocks]\nsegment_mib = 1\n[tiering]\ncache_mib = 4\n";
/// The work of a waking is over once the bucket has had no request for this long. Most tasks poll more often.
const QUIET: Duration = Duration::from_millis(1200);
const WORK_LIMIT: Duration = Duration::from_mins(5);
/// The time in which a node restarts a retired copy of the metadata, and reports that it is current.
const COPY_RESTART: Duration = Duration::from_secs(3);
/// The time in which the voters confirm an outage, and the leader starts to measure again.
const OUTAGE_CONFIRMATION: Duration = Duration::from_secs(15);

/// The size of the scenario `years`.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct Life {
    /// For how many days the cluster lives in the scenario years. The measures are compared from three years on
    #[arg(long, default_value_t = 3 * YEAR_DAYS)]
    pub days: u32,
    /// How many nodes it has
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=5))]
    pub nodes: u8,
    /// How often it runs each day. With 24, it takes every hourly snapshot
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=24))]
    pub wakings: u32,
}

/// Formats the options that select it.
impl fmt::Display for Life {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "--days {} --nodes {} --wakings {}", self.days, self.nodes, self.wakings)
    }
}

/// Lets a cluster live, and prints its measures for each year to standard error. The seed decides whether its key may delete.
///
/// # Errors
/// A call has failed, an alert was raised, a backup is wrong, or something keeps growing.
pub fn years(world: &World, life: Life) -> Result<(), Failure> {
    interpose::allow_compaction();
    within(world, || {
        let mut office = Office::open(world, life).map_err(|error| Failure::new(CHECKER, format!("{error:#}")))?;
        if let Err(error) = office.live() {
            office.note("failure", &format!("{error:#}"));
        }
        eprint!("{}", office.measures.table());
        let noted = office.findings.iter().map(|(name, finding)| format!("{name} {finding}"));
        let findings: Vec<_> = noted.chain(office.measures.excesses()).collect();
        findings.iter().for_each(|finding| eprintln!("WRONG: {finding}"));
        findings
            .first()
            .map_or(Ok(()), |first| Err(Failure::new(CHECKER, format!("{first} (1 of {})", findings.len()))))
    })
}

/// Returns the time within which an alert must end, if a skip can have caused it.
fn recovery_from_skip(alert: &v1::Alert) -> Option<Duration> {
    match alert.code.as_str() {
        // The copy is synced every two seconds. If the skip falls in between, it is hours behind and gets retired.
        "metadata_not_copied" if alert.summary.contains("too slow") => Some(COPY_RESTART),
        // A skip that the leader has not measured in time looks like an outage. A waking is too short to confirm that.
        "clock_jumped" => Some(OUTAGE_CONFIRMATION),
        _ => None,
    }
}

/// The nodes' key to the bucket.
struct Key {
    may_delete: bool,
    /// The virtual time of the last request.
    used_at: Mutex<Duration>,
}

impl Gate for Key {
    fn pass(&self, _: &str, operation: Operation, _: &str) -> Passage {
        *self.used_at.lock() = interpose::now();
        if operation == Operation::Delete && !self.may_delete {
            return Passage::Refused(ErrorKind::Denied);
        }
        Passage::Open
    }
}

/// Something that should not have happened, but lets the run go on.
#[derive(derive_more::Display)]
#[display("{times} times from day {first_day} to day {last_day}: {message}")]
struct Finding {
    first_day: u32,
    last_day: u32,
    times: u32,
    message: String,
}

/// The cluster, with its user and its bucket.
struct Office {
    world: World,
    life: Life,
    day: u32,
    /// The Raft term at the first waking.
    term: Option<u64>,
    /// Reads the status through the first node's socket.
    client: Client,
    observer: Runtime,
    documents: Documents,
    cluster: Cluster,
    /// Has the kit, and a key that may delete.
    workstation: Cli,
    bucket: Arc<Store>,
    key: Arc<Key>,
    measures: Measures,
    findings: BTreeMap<String, Finding>,
}

impl Office {
    fn open(world: &World, life: Life) -> Result<Self> {
        let sites = Sites::install(world);
        Inbox::install(world);
        let bucket = sites.store(BUCKET);
        bucket.shorten_latency();
        bucket.set_default_lock(Some(DefaultLock { mode: LockMode::Compliance, period: 30 * DAY }));
        let key = Arc::new(Key { may_delete: world.seed("key").below(2) == 0, used_at: Mutex::default() });
        world.trace().tally(format!("key that {} delete", if key.may_delete { "can" } else { "cannot" }));

        let cluster = Cluster::formed_with(life.nodes.into(), SMALL_LIMITS)?;
        for node in cluster.nodes() {
            world.provide::<dyn Connector>(Some(node.machine()), sites.behind(Arc::<Key>::clone(&key)));
        }
        let variables =
            [("HOLDFAST_PASSPHRASE", PASSPHRASE), ("AWS_ACCESS_KEY_ID", "key"), ("AWS_SECRET_ACCESS_KEY", "secret")];
        let variables = variables.map(|(name, value)| (name, value.to_owned()));
        let admin = cluster.cli(1).with_variables(&variables);
        admin.try_ok("fs mkdir /data")?;
        admin.try_ok("export create data /data --no-root-squash")?;
        admin.try_ok("user create laptop --role client --export data --output DIR/laptop")?;
        let documents = Documents::mount(world, cluster.path("laptop/config.toml"))?;
        admin.try_ok(&format!("protect / {BUCKET} --kit DIR/kit"))?;
        admin.try_ok("policy update daily --tier-after 7d")?;
        admin.try_ok("notify create admin --webhook https://example.org/alerts")?;

        let observer = Runtime::new()?;
        let endpoints = vec![Endpoint::Unix(cluster.path("n1/admin.sock"))];
        let client = observer.block_on(async {
            Box::pin(Client::connect(client::Options::new(endpoints, Tasks::new("observer")))).await
        })?;
        Ok(Self {
            world: world.clone(),
            life,
            day: 0,
            term: None,
            client,
            observer,
            documents,
            workstation: cluster.cli_without_cluster().with_variables(&variables),
            cluster,
            bucket,
            key,
            measures: Measures::default(),
            findings: BTreeMap::new(),
        })
    }

    fn live(&mut self) -> Result<()> {
        for day in 0..self.life.days {
            self.day = day;
            for waking in 0..self.life.wakings {
                self.wake(interpose::EPOCH + day * DAY + FIRST_WAKE + waking * DAY / self.life.wakings)?;
            }
            self.documents.edit(day + 1)?;
            let days = day + 1;
            if days.is_multiple_of(7) && !self.key.may_delete {
                self.workstation.try_ok("repo sweep --kit DIR/kit --grace 7d")?;
            }
            if days.is_multiple_of(SAMPLE_DAYS) || days == self.life.days {
                self.measures.sample((day / YEAR_DAYS) as usize, &self.cluster, &self.bucket, self.world.trace())?;
            }
            if days.is_multiple_of(YEAR_DAYS) || days == self.life.days {
                self.documents.check(days)?;
                self.restore_all()?;
            }
        }
        Ok(())
    }

    /// Skips to `time` since 1970, lets the cluster do what is due, and looks at its alerts.
    fn wake(&mut self, time: Duration) -> Result<()> {
        let status = self.observer.block_on(self.client.status())?;
        // A new leader has not measured the skipped time, and would take it for an outage.
        ensure!(*self.term.get_or_insert(status.term) == status.term, "an election has taken place");
        let leader = status.leader.context("the cluster has no leader")?;
        let (leaders, followers): (Vec<_>, Vec<_>) =
            self.cluster.nodes().iter().partition(|node| node.number() as u64 == leader);
        let machines = calendar::Machines {
            followers: followers.into_iter().map(|node| node.machine()).collect(),
            leader: leaders.first().context("the leader is unknown")?.machine(),
            client: self.documents.machine(),
        };
        calendar::skip_to(&self.world, &machines, time);
        *self.key.used_at.lock() = self.world.now();
        let mut alerts = self.alerts_after_work()?;
        if let Some(time) = alerts.iter().filter_map(recovery_from_skip).max() {
            self.world.count("recovery-from-skip");
            self.world.advance(time);
            alerts = self.alerts_after_work()?;
        }
        for alert in alerts {
            let is_expected = alert.code == "no_redundancy" && self.life.nodes == 1;
            if alert.severity() != v1::Severity::Info && !is_expected {
                self.note(&alert.code, &alert.summary);
            }
        }
        Ok(())
    }

    fn alerts_after_work(&self) -> Result<Vec<v1::Alert>> {
        self.world.advance_until("the backups", WORK_LIMIT, || self.world.now() >= *self.key.used_at.lock() + QUIET)?;
        Ok(self.observer.block_on(self.client.alerts())?)
    }

    fn note(&mut self, name: &str, message: &str) {
        self.world.record(format_args!("WRONG on day {}: {name}: {message}", self.day));
        let first = || Finding { first_day: self.day, last_day: self.day, times: 0, message: message.to_owned() };
        let finding = self.findings.entry(name.to_owned()).or_insert_with(first);
        finding.last_day = self.day;
        finding.times += 1;
    }

    /// Restores each retained backup, from the bucket and the kit alone.
    fn restore_all(&self) -> Result<()> {
        let mut days = Vec::new();
        for row in self.workstation.try_ok("--json repo list --kit DIR/kit")?.rows() {
            let (backup, time) = (number(&row, "backup"), text(&row, "time").parse::<jiff::Timestamp>()?);
            let day = ((time.as_duration().unsigned_abs() - interpose::EPOCH).as_secs() / DAY.as_secs()) as u32;
            self.workstation.try_ok(&format!("restore --kit DIR/kit --backup {backup} --path /data DIR/restored"))?;
            let restored = self.cluster.path("restored");
            self.documents.check_copy(&restored, day).with_context(|| format!("backup {backup} of day {day}"))?;
            fs::remove_dir_all(restored)?;
            self.world.count("restored-backup");
            days.push(day);
        }
        // The policy keeps the last backup of 14 days, and of 12 months.
        let has_recent = (self.day.saturating_sub(13)..=self.day).all(|day| days.contains(&day));
        let has_old = days.iter().any(|day| *day <= self.day.saturating_sub(300).max(31));
        ensure!(has_recent && has_old, "on day {}, the backups are those of the days {days:?}", self.day);
        Ok(())
    }
}
