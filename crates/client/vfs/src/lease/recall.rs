//! Giving leases back, when the cluster recalls them or the cache is full.
//!
//! The client stops using a lease, waits until the kernel has forgotten the directory's names, tells the cluster which files
//! it has open, and appends the release to the log. The release thus commits after all changes made under the lease.

use std::sync::Arc;
use std::time::Duration;

use client::{ClientError, Recalls};
use types::{Change, LEASE_VALIDITY, LeaseMode, Lin, Recall};
use wire::ErrorCode;

use super::{DIRECTORIES_PER_REQUEST, DIRECTORIES_TARGET, ENTRIES_TARGET, Epoch, Local};
use crate::log::NO_CHANGE;
use crate::{Result, Vfs};

/// The kernel counts a name's lifetime from the arrival of the reply, in scheduler ticks.
const EXPIRY_MARGIN: Duration = Duration::from_millis(30);
const RETRY_DELAY: Duration = Duration::from_millis(200);

impl Vfs {
    pub(crate) async fn answer_recalls(self: Arc<Self>) {
        loop {
            if !Box::pin(self.renew_leases()).await {
                self.clock.sleep(RETRY_DELAY).await;
            }
            self.end_unprotected_caches().await;
        }
    }

    /// Polls once, and extends the validity of the leases if all recalls could be answered. Returns whether it did.
    async fn renew_leases(&self) -> bool {
        let Some(epoch) = self.local.lock().epoch else { return false };
        let sent = self.moment();
        let recalls = match self.poll(epoch).await {
            Ok(Some(recalls)) => recalls,
            result => {
                let mut local = self.local.lock();
                if local.epoch == Some(epoch) {
                    local.valid_until = sent;
                    if result.is_ok() {
                        // The cluster will reject this, and the sender then starts a new epoch.
                        let sequence = self.append_control(&mut local, NO_CHANGE);
                        self.expedite(&mut local, sequence);
                    }
                }
                return false;
            }
        };
        let changed: Vec<_> = recalls.iter().filter(|it| !it.keep_shared).filter_map(|it| it.directory).collect();
        if self.give_back(recalls).await.is_err() {
            return false;
        }
        let evicted = {
            let mut local = self.local.lock();
            if local.epoch == Some(epoch) {
                local.valid_until = sent + LEASE_VALIDITY;
            }
            let now = self.clock.now();
            local.refusals.retain(|_, refusal| refusal.until > now);
            local.contended.retain(|_, until| *until > now);
            changed.into_iter().for_each(|directory| local.note_contention(directory, now));
            local.choose_evictions()
        };
        let is_evicted = self.give_back(evicted.clone()).await.is_ok();
        let refusals = &mut self.local.lock().refusals;
        for directory in evicted.iter().filter_map(|recall| recall.directory) {
            refusals.remove(&directory);
        }
        is_evicted
    }

    /// Waits up to a second for recalls. Returns `None` if the epoch has ended.
    async fn poll(&self, epoch: Epoch) -> Result<Option<Vec<Recall>>, ClientError> {
        let session = self.sessions.current();
        if session.id() != epoch.session {
            return Ok(None);
        }
        let Recalls { epoch: number, recalls, access_version } = match session.poll_recalls().await {
            Err(error) if error.code() == ErrorCode::NoSession => return Ok(None),
            result => result?,
        };
        let attachment = self.client.current_attachment().await?;
        self.learn_attachment(attachment);
        self.learn_access_version(access_version).await?;
        // A change of memberships waits for the answer to a recall.
        if !recalls.is_empty() {
            self.access_lists.lock().forget_limits();
        }
        Ok((number == epoch.number).then_some(recalls))
    }

    async fn give_back(&self, recalls: Vec<Recall>) -> Result<()> {
        if recalls.is_empty() {
            return Ok(());
        }
        self.end_recalled_caches(&recalls).await;
        let open_files: Vec<_> = self.open_files.lock().keys().copied().collect();
        let names_expire = {
            let mut local = self.local.lock();
            local.begin_return(open_files);
            for recall in &recalls {
                self.stop_using(&mut local, recall);
            }
            local.names_expire + EXPIRY_MARGIN
        };
        let releases = recalls.iter().any(|recall| recall.directory.is_some() && !recall.keep_shared);
        if releases {
            self.clock.sleep_until(names_expire).await;
        }
        self.end_unprotected_caches().await;
        if releases {
            self.register_open_files();
        }
        {
            let mut local = self.local.lock();
            for recalls in recalls.chunks(DIRECTORIES_PER_REQUEST) {
                // No request for these leases may precede their release in the log.
                recalls.iter().for_each(|recall| self.stop_using(&mut local, recall));
                self.append_control(&mut local, Change::ReleaseLeases { recalls: recalls.to_vec() });
            }
            local.note_release();
        }
        self.drain_log().await?;
        self.local.lock().returning.clear();
        Ok(())
    }

    fn stop_using(&self, local: &mut Local, recall: &Recall) {
        let now = self.clock.now();
        match recall.directory {
            Some(directory) if recall.keep_shared => {
                local.requests.remove(&directory);
                local.tree.downgrade(directory);
                local.refuse(directory, LeaseMode::Exclusive, now);
            }
            Some(directory) => {
                self.remember_changed_entries(local, directory);
                local.forget_lease(directory);
                local.refuse(directory, LeaseMode::Shared, now);
            }
            // The cluster asks for the log before a snapshot, and after a change of quotas or placement rules.
            None => {
                local.tree.reset_origins();
                self.allowance.forget(now);
            }
        }
    }
}

impl Local {
    /// Remembers the open files that are under exclusive leases, before the client stops using some of those.
    fn begin_return(&mut self, open_files: Vec<Lin>) {
        self.recalled = open_files.into_iter().filter(|lin| self.tree.is_exclusive(*lin)).collect();
    }

    /// Records that the release has been appended to the log.
    fn note_release(&mut self) {
        self.returning.extend(self.recalled.drain());
    }

    /// Returns the least recently used leases, if the cache has outgrown its target.
    fn choose_evictions(&self) -> Vec<Recall> {
        let mut directories = self.tree.directory_count();
        let mut entries = self.tree.entry_count();
        if directories <= DIRECTORIES_TARGET && entries <= ENTRIES_TARGET {
            return Vec::new();
        }
        let mut evicted = Vec::new();
        for lin in self.tree.by_last_use() {
            if directories <= DIRECTORIES_TARGET * 3 / 4 && entries <= ENTRIES_TARGET * 3 / 4 {
                break;
            }
            directories -= 1;
            entries -= self.tree.directory(lin).map_or(0, |directory| directory.entries_after(None).count());
            evicted.push(Recall { directory: Some(lin), keep_shared: false });
        }
        evicted
    }
}

#[cfg(test)]
mod tests {
    use runtime::Clock;
    use types::{FileKind, SessionId};

    use super::*;
    use crate::cache::Invalidations;
    use crate::lease::tests::{DIRECTORY, FILE, NOW, attributes, create};
    use crate::lease::tree::Listed;

    #[test]
    fn recalled_file_uses_the_log_until_the_release_is_in_it() {
        let stamps = Invalidations::new(&Clock::real());
        let mut local = Local::new(SessionId(1), None, Clock::real().now());
        local.tree.grant(DIRECTORY, LeaseMode::Exclusive, stamps.advance()).listed = Listed::Everything;
        assert!(local.tree.learn_attributes(&attributes(DIRECTORY, FileKind::Directory), stamps.stamp()));
        local.tree.apply(&create(FILE, DIRECTORY, "f", FileKind::File), NOW).unwrap();

        local.begin_return(vec![FILE]);
        local.forget_lease(DIRECTORY);
        assert!(local.is_unreleased(FILE));
        local.note_release();
        assert!(!local.is_unreleased(FILE) && local.may_lose_lease_on(FILE));
    }
}
