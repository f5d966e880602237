//! Uploads the configuration as soon as access may have been withdrawn, so that a standby or a recovery learns of that
//! before the next backup (docs/protocols/protection-repository.md#withdrawals).
//!
//! The leader follows the audit log, and keeps nothing else. Its successor therefore repeats the last upload.

use std::collections::BTreeMap;
use std::time::Duration;

use control::Task;
use namespace::{Failure, View};
use repo::Repository;
use repo::names::Writer;
use runtime::Clock;
use types::{Action, AuditRecord, ClusterRole, Epoch, Fence, Revision, Site, SiteId, Target};

use crate::configuration::Configuration;
use crate::context::BackupContext;
use crate::options::Options;
use crate::sites::maintenance::MaintenanceError;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Each upload since a site's last backup lengthens the pause before the next by [`POLL_INTERVAL`], up to this. Otherwise a
/// user could fill the site by changing a password again and again.
const PAUSE_MAX: Duration = Duration::from_mins(5);
/// Audit records per read.
const PAGE: usize = 1024;

/// The actions that can withdraw access, or take a withdrawal back.
const ACTIONS: [Action; 14] = [
    Action::BlockUser,
    Action::UnblockUser,
    Action::RevokeUser,
    Action::UpdateUser,
    Action::UpdateAccount,
    Action::DeleteAccount,
    Action::SetAccountPassword,
    Action::SetSmbPassword,
    Action::SetConsolePassword,
    Action::RemoveConsolePassword,
    Action::UpdateExport,
    Action::DeleteExport,
    Action::SetAcl,
    Action::RevokeShare,
];

/// The leader's task that uploads interim configurations.
pub struct Uploader {
    context: BackupContext,
    options: Options,
    cursor: Cursor,
    sent: BTreeMap<SiteId, Sent>,
}

/// What has been read of the audit log.
#[derive(Clone, Copy, Default)]
struct Cursor {
    /// The last record.
    position: Revision,
    /// The last record of one of the [`ACTIONS`].
    withdrawal: Revision,
}

/// A site with its last backup.
struct Destination {
    site: Site,
    epoch: Epoch,
    /// The revision of the backup's snapshot. Its configuration is at least as new.
    revision: Revision,
}

/// The uploads to a site since its backup `epoch`.
#[derive(Clone, Copy)]
struct Sent {
    epoch: Epoch,
    /// The revision of the last one.
    revision: Revision,
    count: u32,
}

impl Task for Uploader {
    type Error = MaintenanceError;

    async fn step(&mut self, _: &Clock) -> Result<Duration, MaintenanceError> {
        if !self.context.state.is_leader() {
            return Ok(POLL_INTERVAL);
        }
        let cursor = self.cursor;
        let (cursor, mut due) = self.context.state.read_local(move |view| survey(&view, cursor)).await?;
        self.cursor = cursor;
        due.retain(|to| self.sent_to(to).revision < cursor.withdrawal);
        let uploads = Vec::from_iter(due.iter().map(|to| Box::pin(self.upload(to))));
        let results = futures::future::join_all(uploads).await;
        let mut outcome = Ok(POLL_INTERVAL);
        for (to, result) in due.iter().zip(results) {
            match result {
                Ok(revision) => {
                    let count = self.sent_to(to).count + 1;
                    self.sent.insert(to.site.id, Sent { epoch: to.epoch, revision, count });
                    outcome = outcome.map(|pause: Duration| (POLL_INTERVAL * count).clamp(pause, PAUSE_MAX));
                }
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }
}

impl Uploader {
    pub fn new(context: BackupContext, options: Options) -> Self {
        Self { context, options, cursor: Cursor::default(), sent: BTreeMap::new() }
    }

    fn sent_to(&self, to: &Destination) -> Sent {
        let sent = self.sent.get(&to.site.id).copied().filter(|sent| sent.epoch == to.epoch);
        sent.unwrap_or(Sent { epoch: to.epoch, revision: to.revision, count: 0 })
    }

    /// Returns the revision of the configuration that it has uploaded.
    async fn upload(&self, to: &Destination) -> Result<Revision, MaintenanceError> {
        let BackupContext { cluster, node, incarnation, state, seed, .. } = &self.context;
        let open = Box::pin(self.context.repositories(&self.options).open(&to.site)).await?;
        let mut configuration = state.read(|view| Configuration::current(&view)).await?;
        configuration.cluster = Some(*cluster);
        configuration.quotas.clear();
        let plain = serde_json::to_vec(&configuration).expect("the configuration serializes to JSON");
        let writer = Writer {
            generation: to.site.generation,
            epoch: to.epoch,
            fence: Fence(0),
            node: *node,
            incarnation: *incarnation,
            sequence: configuration.revision.0,
        };
        let repository = Repository::with_keys(&open.site, to.site.repository, &open.keys);
        Box::pin(repository.write_state(writer, seed, &plain)).await?;
        Ok(configuration.revision)
    }
}

/// Reads the rest of the audit log, and returns the sites that this cluster backs up to.
fn survey(view: &View, mut cursor: Cursor) -> Result<(Cursor, Vec<Destination>), Failure> {
    let destinations = destinations(view)?;
    let Some(oldest) = destinations.iter().map(|to| to.revision).min() else { return Ok((cursor, destinations)) };
    cursor.position = cursor.position.max(oldest);
    loop {
        let page = view.audit_log_after(cursor.position, PAGE)?;
        if page.is_empty() {
            return Ok((cursor, destinations));
        }
        for (revision, AuditRecord { event, error, .. }) in page {
            cursor.position = revision;
            if error.is_none() && ACTIONS.contains(&event.action) {
                cursor.withdrawal = revision;
            }
        }
    }
}

fn destinations(view: &View) -> Result<Vec<Destination>, Failure> {
    if matches!(view.role()?, Some(ClusterRole::Standby { .. } | ClusterRole::Superseded { .. })) {
        return Ok(Vec::new());
    }
    let targets: Vec<Target> = view.policies()?.into_iter().flat_map(|policy| policy.targets).collect();
    let with_backup = |site: Site| {
        let last = targets.iter().filter(|target| target.site == site.id).max_by_key(|target| target.base)?;
        // The ID of a snapshot is the revision that took it.
        let snapshot = last.base_snapshot.or(last.released.map(|base| base.snapshot))?;
        Some(Destination { site, epoch: last.base?, revision: Revision(snapshot.0) })
    };
    Ok(view.sites()?.into_iter().filter(|site| !site.is_read_only()).filter_map(with_backup).collect())
}
