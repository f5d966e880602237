//! What the cluster knows about the health of a repository.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use control::{By, State, StateError};
use futures::future::BoxFuture;
use namespace::{StoreError, View};
use repo::{DamagedFile, LockState, ObjectNumber, Watermark};
use serde::{Deserialize, Serialize};
use types::encoding::is_default;
use types::problem::{Problem, Remedy, Span};
use types::{Epoch, Lin, Record, SetId, Timestamp, text};
use wire::{InvalidMessage, v1};

use crate::BackupContext;

/// Delay between a sign of damage and the verification that follows it up.
const SUSPICION_DELAY: Duration = Duration::from_mins(1);
/// Longest time between two listings of all objects, whatever the schedule.
pub(crate) const LISTING_INTERVAL: Duration = Duration::from_hours(24);
/// Longest delay before a failed verification is repeated.
pub(crate) const RETRY_DELAY: Duration = Duration::from_hours(1);

/// How much of the data objects one verification reads.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum ReadData {
    /// A share of their total size, from 0 to 100.
    Percent(f64),
    /// A number of bytes.
    Bytes(u64),
}

impl ReadData {
    /// Only listings. Unlike `Bytes(0)`, this leaves no allowance for metadata and journal entries either.
    pub(crate) const NOTHING: Self = Self::Percent(0.0);

    /// Returns the budget in bytes, given the total size of the objects.
    #[allow(clippy::cast_possible_truncation, clippy::cast_precision_loss, clippy::cast_sign_loss)]
    pub(crate) fn of(self, total: u64) -> u64 {
        match self {
            Self::Percent(100.0..) => total,
            Self::Percent(percent) => (total as f64 * percent / 100.0).ceil() as u64,
            Self::Bytes(bytes) => bytes,
        }
    }
}

/// The start of a verification.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    /// The wall clock time.
    pub time: Timestamp,
    /// The newest backup of each policy, by name.
    pub backups: BTreeMap<String, Epoch>,
}

/// A pass over all data objects, which may take many verifications.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pass {
    /// When it began.
    pub started: Checkpoint,
    /// The first object that it has not read.
    pub next: ObjectNumber,
    /// The last object that it will read. Without this limit, a pass over a fast-growing repository would never end.
    pub last: ObjectNumber,
    /// The objects that it could not read, because they were archived.
    #[serde(default, skip_serializing_if = "is_default")]
    pub archived: u64,
}

/// The result of a restore drill, as reported by the client that has the kit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drill {
    /// When it ended, in wall clock time.
    pub time: Timestamp,
    /// The size of the sample.
    pub paths: u64,
    /// The bytes of file data restored.
    pub bytes: u64,
    /// Why it failed, if it did.
    pub failure: Option<String>,
}

/// The schedule and the results of a repository's verification. The record's name is the repository ID.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Verification {
    /// Time between the scheduled verifications that read data; zero turns those off.
    pub interval: Duration,
    /// How much each of them reads.
    pub read_data: ReadData,
    /// The start of the first interval.
    pub first_seen: Option<Timestamp>,
    /// The last completed verification.
    pub verified: Option<Checkpoint>,
    /// The start of the last completed pass.
    pub data_read: Option<Checkpoint>,
    /// The total size of the data objects at the last verification.
    pub object_bytes: u64,
    /// The pass in progress.
    pub pass: Option<Pass>,
    /// The name of the last metadata object that was read.
    pub metadata_cursor: String,
    /// When damage was found that no verification has tried to heal yet.
    pub suspected: Option<Timestamp>,
    /// When and why the last verification failed, if it did.
    pub failure: Option<(Timestamp, Problem)>,
    /// Missing and corrupt objects that backups or tiered blocks still reference.
    pub lost: BTreeSet<ObjectNumber>,
    /// The first of the files that have data in those objects.
    pub damaged_files: Vec<DamagedFile>,
    /// The number of such files.
    pub damaged_files_total: u64,
    /// The first of those that are damaged in the newest backup of their set.
    pub damaged_inodes: Vec<(SetId, Lin)>,
    /// The uncompressed bytes of the tiered blocks in lost objects.
    pub lost_tiered_bytes: u64,
    /// When and why a read of a tiered block failed, if one has since the last verification.
    pub failed_read: Option<(Timestamp, String)>,
    /// The tiered blocks that the last rebuild or verification did not find in the repository.
    pub missing_tiered_blocks: usize,
    /// The policies whose backups were all lost, and that no rebuild has copied since.
    pub lost_policies: BTreeSet<String>,
    /// Metadata objects that could not be repaired, with the reason.
    pub damaged_metadata: Vec<String>,
    /// The name of a commit that the site lost while it was the newest, until the next verification.
    pub lost_head: Option<String>,
    /// The last restore drill.
    pub drill: Option<Drill>,
    /// The number of drills that have passed.
    pub drills_passed: u64,
    /// The number of those that have failed.
    pub drills_failed: u64,
    /// Whether a backup counts as verified once a listing has shown its objects.
    #[serde(skip_serializing_if = "is_default")]
    pub accepts_presence: bool,
    /// The data objects that are known to be archived.
    #[serde(skip_serializing_if = "is_default")]
    pub archived_objects: u64,
    /// The tiered blocks whose copies the nodes have no key for.
    #[serde(skip_serializing_if = "is_default")]
    pub keyless_tiered_blocks: usize,
    /// Tells the next verification which objects have been rewritten since the last.
    #[serde(skip_serializing_if = "is_default")]
    pub watermark: Option<Watermark>,
    /// The rewritten data objects that the last verification has left to later ones.
    #[serde(skip_serializing_if = "is_default")]
    pub unread_rewrites: usize,
    /// The objects that were overwritten or deleted under Object Lock, until an administrator accepts that.
    #[serde(skip_serializing_if = "is_default")]
    pub overwritten_objects: usize,
    /// What is known about Object Lock.
    #[serde(skip_serializing_if = "is_default")]
    pub locks: LockState,
}

impl Record for Verification {
    const KIND: &'static str = "verification";
}

impl Default for Verification {
    /// The budget is a size, so that the default never causes a large bill: 60 GiB of downloads a month.
    fn default() -> Self {
        Self {
            interval: Duration::from_hours(24),
            read_data: ReadData::Bytes(2 << 30),
            first_seen: None,
            verified: None,
            data_read: None,
            object_bytes: 0,
            pass: None,
            metadata_cursor: String::new(),
            suspected: None,
            failure: None,
            lost: BTreeSet::new(),
            damaged_files: Vec::new(),
            damaged_files_total: 0,
            damaged_inodes: Vec::new(),
            lost_tiered_bytes: 0,
            failed_read: None,
            missing_tiered_blocks: 0,
            lost_policies: BTreeSet::new(),
            damaged_metadata: Vec::new(),
            lost_head: None,
            drill: None,
            drills_passed: 0,
            drills_failed: 0,
            accepts_presence: false,
            archived_objects: 0,
            keyless_tiered_blocks: 0,
            watermark: None,
            unread_rewrites: 0,
            overwritten_objects: 0,
            locks: LockState::default(),
        }
    }
}

impl Verification {
    /// Reads a site's record, or returns the defaults.
    pub fn of(view: &View, site: &types::Site) -> Result<Self, StoreError> {
        let mut record: Self =
            view.record(&site.repository.to_string())?.map(|stored| stored.value).unwrap_or_default();
        // The site may have been moved or changed since.
        record.accepts_presence &= Self::checks_uploads(site);
        Ok(record)
    }

    /// Like [`Self::of`], in a linearizable view.
    pub(crate) async fn read(state: &dyn State, site: &types::Site) -> Result<Self, StateError> {
        let site = site.clone();
        state.read(move |view| Self::of(&view, &site)).await
    }

    /// Returns whether a site's store verifies a checksum of each upload, so that an object which is present arrived intact.
    pub fn checks_uploads(site: &types::Site) -> bool {
        site.url.starts_with("s3://") && site.settings.checksum.as_deref() != Some("none")
    }

    /// Changes a site's record on this node's own behalf, and returns the result.
    pub(crate) async fn update(
        context: &BackupContext,
        site: &types::Site,
        change: impl Fn(&mut Self) + Send + Sync,
    ) -> Result<Self, StateError> {
        Self::update_by(&*context.state, By::NODE, site, &change).await
    }

    /// Changes a site's record, and returns the result. `change` runs again if another node has changed it meanwhile.
    pub fn update_by<'a>(
        state: &'a dyn State,
        by: By,
        site: &types::Site,
        change: &'a (dyn Fn(&mut Self) + Sync),
    ) -> BoxFuture<'a, Result<Self, StateError>> {
        let name = site.repository.to_string();
        let change = move |record: &mut Self| {
            change(record);
            record.clone()
        };
        Box::pin(async move { state.update(&name, by, change).await })
    }

    /// Records a drill.
    pub fn add_drill(&mut self, drill: Drill) {
        *if drill.failure.is_none() { &mut self.drills_passed } else { &mut self.drills_failed } += 1;
        self.drill = Some(drill);
    }

    /// Returns the time between scheduled verifications, including those that only list.
    pub(crate) fn period(&self) -> Duration {
        if self.interval.is_zero() { LISTING_INTERVAL } else { self.interval.min(LISTING_INTERVAL) }
    }

    /// Returns when a schedule that is slower than the listings next reads data: a whole number of intervals after its start.
    fn next_reading(&self) -> Option<Timestamp> {
        let start = self.first_seen.filter(|_| self.interval > LISTING_INTERVAL)?;
        let last = self.verified.as_ref().map_or(start, |checkpoint| checkpoint.time.max(start));
        let intervals = last.seconds.abs_diff(start.seconds) / self.interval.as_secs() + 1;
        Some(Timestamp { nanoseconds: 0, ..start }.plus(Duration::from_secs(intervals * self.interval.as_secs())))
    }

    /// Returns how much a scheduled verification reads if it starts `now`.
    pub(crate) fn scheduled_read(&self, now: Timestamp) -> ReadData {
        if !self.interval.is_zero() && self.next_reading().is_none_or(|due| due <= now || self.failed_read.is_some()) {
            return self.read_data;
        }
        // A listing would not find corrupt metadata again, and so would end its alert.
        if self.damaged_metadata.is_empty() { ReadData::NOTHING } else { ReadData::Bytes(0) }
    }

    /// Returns when the next verification is due.
    pub(crate) fn next_run(&self) -> Option<Timestamp> {
        let interval = self.period();
        if let Some((failed, _)) = &self.failure {
            return Some(failed.plus(interval.min(RETRY_DELAY)));
        }
        let last = self.verified.as_ref().map(|checkpoint| checkpoint.time).or(self.first_seen);
        let regular = last.map(|last| last.plus(interval)).into_iter().chain(self.next_reading());
        // Reads that keep failing must not cause a verification every minute.
        let earliest = self.verified.as_ref().map(|checkpoint| checkpoint.time.plus(RETRY_DELAY));
        let after_read = self.failed_read.as_ref().and_then(|(time, _)| earliest.max(Some(time.plus(SUSPICION_DELAY))));
        regular.chain(after_read).chain(self.suspected.map(|found| found.plus(SUSPICION_DELAY))).min()
    }

    /// Returns how long the schedule takes to read all data, if it ever does and the size is known.
    fn pass_duration(&self) -> Option<Duration> {
        let budget = Some(self.read_data.of(self.object_bytes)).filter(|budget| *budget > 0)?;
        let runs = u32::try_from(self.object_bytes.div_ceil(budget)).unwrap_or(u32::MAX);
        Some(self.interval.saturating_mul(runs)).filter(|duration| !duration.is_zero())
    }

    /// Returns whether there may be damage beyond the files that the record lists.
    pub(crate) const fn is_suspect(&self) -> bool {
        self.suspected.is_some()
            || self.failure.is_some()
            || !self.damaged_metadata.is_empty()
            || self.unread_rewrites > 0
    }

    /// Returns the newest backup of a policy whose objects have all been read, or listed if that is accepted. Returns `None`
    /// if the site is not known to be intact, or has archived objects.
    pub(crate) fn read_backup(&self, policy: &str) -> Option<Epoch> {
        let is_intact = self.lost.is_empty() && !self.is_suspect() && !self.lost_policies.contains(policy);
        let checked = if self.accepts_presence { &self.verified } else { &self.data_read };
        checked.as_ref().filter(|_| is_intact && self.archived_objects == 0)?.backups.get(policy).copied()
    }

    /// Describes what needs attention at the site of this name.
    pub(crate) fn problems(&self, site: &str) -> Vec<Problem> {
        let verify = || Remedy::verify_site(site);
        let failure = self.failure.iter().map(|(_, reason)| reason.clone().context("the last verification failed"));
        let suspected = self.suspected.map(|_| "data objects are lost and have not been uploaded again yet".into());
        let files = self.damaged_files_total;
        let lost =
            (files > 0).then(|| text!("files that are lost from some backups and cannot be healed: {}", files).into());
        let rewritten = (self.unread_rewrites > 0).then(|| {
            text!("{} objects have been written again, and may have changed", Span::value(self.unread_rewrites))
                .remedy(Remedy::verify_site_data(site))
        });
        let head = self.lost_head.as_ref().map(|name| {
            text!(
                "both copies of {} or of its manifest were lost, and the cluster used its own: find the cause",
                Span::value(name)
            )
            .remedy(verify())
        });
        let drill = self.drill.as_ref().and_then(|drill| drill.failure.as_ref());
        let drill = drill.map(|reason| {
            text!("the last restore drill failed: {}", Span::detail(reason))
                .remedy(verify())
                .remedy(Remedy::repeat_drill(site))
        });
        let metadata = self.damaged_metadata.iter().map(Problem::opaque);
        let damage = [suspected, lost].into_iter().chain(self.tiering_problems(site)).chain([rewritten, head, drill]);
        failure
            .chain(damage.flatten())
            .chain(metadata)
            .map(|problem| problem.or_code(wire::ErrorCode::Verification))
            .collect()
    }

    fn tiering_problems(&self, site: &str) -> [Option<Problem>; 4] {
        let bytes = self.lost_tiered_bytes;
        let lost = (bytes > 0).then(|| {
            text!("{} bytes of tiered data are in lost or damaged objects: save what is readable", bytes)
                .remedy(Remedy::recall_files())
        });
        let read = self.failed_read.as_ref().map(|(_, reason)| {
            text!("a read of tiered data failed: {}", Span::detail(reason)).remedy(Remedy::verify_site(site))
        });
        let missing = (self.missing_tiered_blocks > 0).then(|| {
            text!("{} tiered blocks are missing: recall or delete their files", Span::value(self.missing_tiered_blocks))
                .remedy(Remedy::recall_files())
                .remedy(Remedy::verify_site(site))
        });
        let keyless = (self.keyless_tiered_blocks > 0).then(|| {
            text!("the nodes lack the keys of {} tiered blocks", Span::value(self.keyless_tiered_blocks))
                .remedy(Remedy::verify_with_kit(site))
        });
        [keyless, lost, read, missing]
    }

    /// Returns the record as the API presents it.
    pub fn status(&self, site: &types::Site) -> v1::SiteVerification {
        let time = |checkpoint: &Option<Checkpoint>| checkpoint.as_ref().map(|checkpoint| checkpoint.time.into());
        let file = |DamagedFile { path, policy, first, last, .. }| v1::DamagedFile {
            path: path.into(),
            policy,
            first_backup: first.0,
            last_backup: last.0,
        };
        let drill =
            |Drill { time, paths, bytes, failure }| v1::Drill { time: Some(time.into()), paths, bytes, failure };
        // No extension reaches the intact version of a lost object.
        let lock = self.locks.weakest(site.generation).filter(|_| site.state.head.is_some() && self.lost.is_empty());
        v1::SiteVerification {
            site: site.name.clone(),
            interval: Some(wire::duration_message(self.interval)),
            read_data: Some(self.read_data.into()),
            verified: time(&self.verified),
            data_read: time(&self.data_read),
            next_run: self.next_run().map(Into::into),
            problems: self.problems(&site.name).into_iter().map(Into::into).collect(),
            lost_objects: self.lost.len() as u64,
            damaged_files: self.damaged_files.iter().cloned().map(file).collect(),
            damaged_files_total: self.damaged_files_total,
            drill: self.drill.clone().map(drill),
            drills_passed: self.drills_passed,
            drills_failed: self.drills_failed,
            accepts_presence: self.accepts_presence,
            archived_objects: self.archived_objects,
            locked_until: lock.map(|lock| lock.until.into()),
            lock_mode: lock.map(|lock| lock.mode.to_string()).unwrap_or_default(),
            pass_duration: self.pass_duration().map(wire::duration_message),
        }
    }
}

impl From<ReadData> for v1::ReadData {
    fn from(read: ReadData) -> Self {
        let amount = match read {
            ReadData::Percent(percent) => v1::read_data::Amount::Percent(percent),
            ReadData::Bytes(bytes) => v1::read_data::Amount::Bytes(bytes),
        };
        Self { amount: Some(amount) }
    }
}

impl TryFrom<v1::ReadData> for ReadData {
    type Error = InvalidMessage;

    fn try_from(read: v1::ReadData) -> Result<Self, InvalidMessage> {
        match read.amount {
            Some(v1::read_data::Amount::Percent(percent @ 0.0..=100.0)) => Ok(Self::Percent(percent)),
            Some(v1::read_data::Amount::Bytes(bytes)) => Ok(Self::Bytes(bytes)),
            _ => Err(InvalidMessage::Missing { field: "read_data: a size, or a percentage from 0 to 100" }),
        }
    }
}
