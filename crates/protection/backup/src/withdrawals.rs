//! Uploads the configuration as soon as access may have been withdrawn, so that a standby or a recovery learns of that
//! before the next backup (docs/protocols/protection-repository.md#withdrawals).
//!
//! The leader follows the audit log for each site, uploads, and then records that. After a crash in between, its successor
//! repeats the upload.

use std::collections::BTreeMap;
use std::time::Duration;

use control::{By, StateError, Supervisor, Task};
use namespace::{Failure, View};
use repo::Repository;
use runtime::Clock;
use serde::{Deserialize, Serialize};
use types::problem::Span;
use types::{Action, AuditRecord, Epoch, Fence, Generation, Policy, Principal, Record, Revision, Site, SiteId, text};
use wire::{AlertCode, v1};

use crate::{BackupContext, Configuration, MaintenanceError, Options};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Each of a user's withdrawals since a site's last backup delays his next by [`POLL_INTERVAL`], up to this. Otherwise he could
/// fill the site by changing his password again and again.
const DELAY_MAX: Duration = Duration::from_mins(5);
/// An upload that takes longer raises the alert, as one that fails does.
const OVERDUE_AFTER: Duration = Duration::from_secs(30);
/// Audit records per read.
const PAGE: usize = 1024;
/// Stands for the epoch of a site's last backup if only its repository knows that.
const UNKNOWN_EPOCH: Epoch = Epoch(0);

/// The actions that can withdraw access, or take a withdrawal back.
const ACTIONS: [Action; 16] = [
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
    Action::CreateExport,
    Action::UpdateExport,
    Action::DeleteExport,
    Action::SetAcl,
    Action::RevokeShare,
    Action::SetSignInPolicy,
];

/// How far a site has the withdrawals. The record's name is the site's ID.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedWithdrawals {
    /// The backup after which the last upload is named. Readers may ignore that upload once there is another.
    backup: Option<LastBackup>,
    /// The revision of that upload's configuration.
    uploaded: Revision,
    /// The revision of a withdrawal whose upload has since failed or stalled.
    overdue: Option<Revision>,
}

impl Record for SavedWithdrawals {
    const KIND: &'static str = "saved withdrawals";
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LastBackup {
    site: SiteId,
    generation: Generation,
    epoch: Epoch,
    /// Whether no policy backs up to the site any more. It then gets one last upload, from which a standby learns that.
    #[serde(default)]
    is_final: bool,
}

/// A site that this cluster backs up to.
struct Destination {
    site: Site,
    backup: LastBackup,
    /// The site has a configuration that is at least this new.
    revision: Revision,
    /// Whether it should have a newer one by now.
    is_overdue: bool,
}

/// The leader's task that runs an [`Uploader`] for each site, so that one site cannot delay another.
pub struct UploadTask {
    pub context: BackupContext,
    pub options: Options,
    pub uploaders: Supervisor<LastBackup>,
}

impl Task for UploadTask {
    type Error = StateError;

    async fn step(&mut self, _: &Clock) -> Result<Duration, StateError> {
        let state = &self.context.state;
        let sites = if state.is_leader() { state.read_local(|view| destinations(&view)).await? } else { Vec::new() };
        self.uploaders.reconcile(sites.into_iter().map(|to| (to.backup, to)).collect(), |backup, to| {
            let uploader = Uploader { context: self.context.clone(), options: self.options, to };
            (format!("withdrawals-{}", backup.site), uploader.run())
        });
        Ok(POLL_INTERVAL)
    }
}

/// Uploads interim configurations to one site, until its next backup.
struct Uploader {
    context: BackupContext,
    options: Options,
    to: Destination,
}

impl Uploader {
    async fn run(self) -> Result<(), MaintenanceError> {
        let BackupContext { state, clock, .. } = &self.context;
        if self.to.backup.is_final {
            // A site is often left because it has failed, so that raises no alert.
            while Box::pin(self.save(self.to.revision)).await.is_err() {
                clock.sleep(DELAY_MAX).await;
            }
            return Ok(());
        }
        let mut position = self.to.revision;
        let mut withdrawal = position;
        let mut delays = BTreeMap::new();
        let mut due = None;
        loop {
            let page = state.read_local(move |view| view.audit_log_after(position, PAGE)).await?;
            for (revision, record) in &page {
                position = *revision;
                if record.error.is_none() && ACTIONS.contains(&record.event.action) {
                    withdrawal = position;
                    due = due.into_iter().chain([clock.now() + next_delay(&mut delays, record)]).min();
                } else if Box::pin(self.changes_policies(record)).await? {
                    // This is not a withdrawal, so a failure raises no alert.
                    due = due.into_iter().chain([clock.now() + next_delay(&mut delays, record)]).min();
                }
            }
            if due.take_if(|due| *due <= clock.now()).is_some() {
                position = Box::pin(self.save(withdrawal)).await?;
            }
            if page.len() < PAGE {
                clock.sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Returns whether an action has created a policy, which a standby must bring back, or may have taken one away from the
    /// site while others remain. A standby that follows that policy would otherwise consider itself up to date.
    async fn changes_policies(&self, record: &AuditRecord) -> Result<bool, StateError> {
        if record.error.is_none() && record.event.action == Action::CreatePolicy {
            // The site already has those that a recovery creates.
            return Ok(record.author.as_ref().is_some_and(|author| !matches!(author.principal, Principal::Node(_))));
        }
        if record.error.is_some() || !matches!(record.event.action, Action::UpdatePolicy | Action::DeletePolicy) {
            return Ok(false);
        }
        let mut remaining = self.context.state.read_local(|view| view.policies()).await?;
        remaining.retain(|policy| is_active_at(policy, self.to.site.id));
        Ok(!remaining.is_empty() && remaining.iter().all(|policy| policy.spec.name != record.event.resource))
    }

    /// Like [`Self::upload`], and records whether the site has the withdrawal with this revision.
    async fn save(&self, withdrawal: Revision) -> Result<Revision, MaintenanceError> {
        let BackupContext { state, clock, .. } = &self.context;
        let name = self.to.site.id.to_string();
        let mut upload = Box::pin(self.upload());
        let early = clock.timeout(OVERDUE_AFTER, &mut upload).await.ok();
        if !matches!(early, Some(Ok(_))) {
            state.update(&name, By::NODE, |saved: &mut SavedWithdrawals| saved.overdue = Some(withdrawal)).await?;
        }
        let uploaded = if let Some(result) = early { result? } else { upload.await? };
        let done = SavedWithdrawals { backup: Some(self.to.backup), uploaded, overdue: None };
        state.update(&name, By::NODE, |saved: &mut SavedWithdrawals| *saved = done).await?;
        Ok(uploaded)
    }

    /// Returns the revision of the configuration that it has uploaded.
    async fn upload(&self) -> Result<Revision, MaintenanceError> {
        let to = &self.to;
        let BackupContext { cluster, state, seed, .. } = &self.context;
        let open = Box::pin(self.context.repositories(&self.options).open(&to.site)).await?;
        let mut configuration = state.read(|view| Configuration::current(&view)).await?;
        configuration.cluster = Some(*cluster);
        configuration.quotas.clear();
        let plain = serde_json::to_vec(&configuration).expect("the configuration serializes to JSON");
        let repository = Repository::with_keys(&open.site, to.site.repository, &open.keys);
        let mut epoch = to.backup.epoch;
        if epoch == UNKNOWN_EPOCH {
            epoch = Box::pin(repository.clone().list()).await?.backups().first().map_or(epoch, |newest| newest.epoch);
        }
        let writer = self.context.writer(&to.site, epoch, Fence(0), configuration.revision.0);
        Box::pin(repository.write_state(writer, seed, &plain)).await?;
        Ok(configuration.revision)
    }
}

/// Returns how long the upload of a withdrawal may wait, and lengthens that for its user's next. Those of admins and nodes
/// never wait.
fn next_delay(delays: &mut BTreeMap<String, Duration>, record: &AuditRecord) -> Duration {
    let user = match record.author.as_ref().map(|author| &author.principal) {
        // A user without a role is recorded by UID, like an admin on the socket.
        Some(user) if record.event.action == Action::SetSmbPassword => user.to_string(),
        Some(Principal::Admin(_) | Principal::User(_) | Principal::Node(_)) | None => return Duration::ZERO,
        Some(user) => user.to_string(),
    };
    let delay = delays.entry(user).or_default();
    let next = (*delay + POLL_INTERVAL).min(DELAY_MAX);
    std::mem::replace(delay, next)
}

/// Returns whether a policy has backed up to a site or is going to, unlike one that a promotion has paused.
fn is_active_at(policy: &Policy, site: SiteId) -> bool {
    policy.target(site).is_some_and(|target| target.base.is_some() || !policy.spec.schedule.paused)
}

/// Returns an alert for each site that lacks a withdrawal. Performs blocking I/O.
pub fn alerts(view: &View) -> Result<Vec<v1::Alert>, Failure> {
    let alert = |Destination { site, .. }: Destination| {
        let summary = text!("A change of accounts, exports or links has not reached site {}.", Span::site(&site.name));
        AlertCode::WithdrawalNotSaved.alert(&site.name, summary)
    };
    Ok(destinations(view)?.into_iter().filter(|to| to.is_overdue).map(alert).collect())
}

fn destinations(view: &View) -> Result<Vec<Destination>, Failure> {
    if !crate::sites::promotion::writes_to_sites(view.role()?.as_ref()) {
        return Ok(Vec::new());
    }
    let policies = view.policies()?;
    let records = view.records::<SavedWithdrawals>()?;
    let with_backup = |site: Site| {
        let stored = records.iter().find(|stored| stored.name == site.id.to_string());
        let saved = stored.map(|stored| stored.value).unwrap_or_default();
        // The first backup sets the time of the last prune.
        if site.state.pruned.is_some() && !policies.iter().any(|policy| is_active_at(policy, site.id)) {
            let backup =
                LastBackup { site: site.id, generation: site.generation, epoch: site.state.epoch, is_final: true };
            let to = Destination { site, backup, revision: saved.uploaded, is_overdue: false };
            return (saved.backup != Some(backup)).then_some(to);
        }
        let last = policies.iter().filter_map(|policy| policy.target(site.id)).max_by_key(|target| target.base)?;
        // The ID of a snapshot is the revision that took it.
        let taken = last.base_snapshot.or(last.released.map(|base| base.snapshot)).map(|snapshot| Revision(snapshot.0));
        // An adopted site has backups of which none is a base. It may lack any withdrawal in the audit log.
        let adopted = site.state.head.is_some().then_some((UNKNOWN_EPOCH, Revision(0)));
        let (epoch, taken) = last.base.zip(taken).or(adopted)?;
        let backup = LastBackup { site: site.id, generation: site.generation, epoch, is_final: false };
        let revision = if saved.backup == Some(backup) { saved.uploaded } else { taken };
        Some(Destination { site, backup, revision, is_overdue: saved.overdue > Some(revision) })
    };
    Ok(view.sites()?.into_iter().filter(|site| !site.is_read_only()).filter_map(with_backup).collect())
}
