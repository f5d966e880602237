//! Directory leases and their recalls.

use std::cell::Cell;
use std::collections::BTreeSet;

use types::{ErrorKind, FileKind, LeaseConflict, LeaseMode, Lin, Name, Recall, Revision, SessionId};

use super::View;
use crate::access::{Accessor, check_targets};
use crate::error::{Failure, Result};
use crate::schema::keys::{KeyRange, RecallKey};
use crate::schema::rows::{LeaseCounts, RecallRow};
use crate::schema::tables::{Cooldowns, Leases, Recalls};
use crate::storage::{Read as _, ReadPoint, tree};

/// A session's lease on a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// The directory.
    pub directory: Lin,
    /// The holder.
    pub session: SessionId,
    /// The mode.
    pub mode: LeaseMode,
    /// Whether a recall is outstanding.
    pub is_recalled: bool,
}

/// A recall or flush request that has not been acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutstandingRecall {
    /// The holder.
    pub session: SessionId,
    /// What it is asked to do.
    pub recall: Recall,
    /// The revision that issued the recall.
    pub issued: Revision,
}

/// Directory leases. Always read at the head.
impl View {
    /// Returns the lease counters, without reading a row.
    pub fn lease_counts(&self) -> LeaseCounts {
        self.progress.leases
    }

    /// Checks that no other session may have buffered changes to these inodes or, for directories, to their entries. Always
    /// succeeds at a snapshot.
    ///
    /// # Errors
    /// [`types::OperationError::Leased`] with the exclusive leases to recall.
    pub fn check_leases(&self, reader: Accessor, lins: impl IntoIterator<Item = Lin>) -> Result<(), Failure> {
        if self.progress.leases.held.exclusive == 0 || !matches!(self.point, ReadPoint::Head) {
            return Ok(());
        }
        check_targets(&*self.rows, reader, lins.into_iter().map(|lin| (lin, None)), true, &Cell::default())
    }

    /// Checks that no lease of either mode covers a file at the head. A holder may have the file open without a handle.
    ///
    /// # Errors
    /// [`types::OperationError::Leased`] with the leases to recall.
    pub fn check_unleased(&self, lin: Lin) -> Result<(), Failure> {
        check_targets(&*self.rows, Accessor::default(), [(lin, None)], false, &Cell::default())
    }

    /// Returns whether one of the conflicting leases is being recalled.
    pub fn is_recalling(&self, conflict: &LeaseConflict) -> Result<bool> {
        for &directory in &conflict.directories {
            let Some(lease) = self.rows.row::<Leases>(&directory)? else { continue };
            for session in lease.conflicting(conflict.requester, conflict.keep_shared) {
                if self.is_recalled(session, directory)? {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Returns all leases on up to `limit` directories after `after`.
    pub fn leases(&self, after: Lin, limit: usize) -> Result<Vec<Lease>> {
        let mut leases = Vec::new();
        for row in self.rows.rows::<Leases>(KeyRange::all().after(&after)).take(limit) {
            let (directory, lease) = row?;
            for session in lease.holders {
                let is_recalled = self.is_recalled(session, directory)?;
                leases.push(Lease { directory, session, mode: lease.mode, is_recalled });
            }
        }
        Ok(leases)
    }

    /// Returns the sessions that may have buffered changes in `top` or below it. Reads every lease.
    pub fn writers_below(&self, top: Lin) -> Result<BTreeSet<SessionId>> {
        let mut writers = BTreeSet::new();
        if self.progress.leases.held.exclusive == 0 {
            return Ok(writers);
        }
        for row in self.rows.all::<Leases>() {
            let (directory, lease) = row?;
            if lease.mode != LeaseMode::Exclusive || lease.holders.iter().all(|holder| writers.contains(holder)) {
                continue;
            }
            let mut above = Some(directory);
            while let Some(lin) = above.filter(|lin| *lin != top) {
                above = tree::parent(&*self.rows, ReadPoint::Head, lin)?;
            }
            if above.is_some() {
                writers.extend(lease.holders);
            }
        }
        Ok(writers)
    }

    /// Like [`Self::writers_below`], for an absolute path, which need not exist. Includes the sessions that may have created
    /// or renamed one of its components.
    pub fn writers_on_path(&self, path: &[u8]) -> Result<BTreeSet<SessionId>, Failure> {
        let mut writers = BTreeSet::new();
        let mut directory = Lin::ROOT;
        for component in path.split(|byte| *byte == b'/').filter(|component| !component.is_empty()) {
            let lease = self.rows.row::<Leases>(&directory)?.filter(|lease| lease.mode == LeaseMode::Exclusive);
            writers.extend(lease.into_iter().flat_map(|lease| lease.holders));
            match Name::new(component.to_vec()).map(|name| self.lookup(directory, &name)) {
                Ok(Ok(entry)) if entry.kind == FileKind::Directory => directory = entry.lin,
                Ok(Ok(entry)) if entry.kind != FileKind::Symlink => return Ok(writers),
                Ok(Err(failure)) if failure.kind() == ErrorKind::NotFound => return Ok(writers),
                Ok(Err(failure)) => return Err(failure),
                // A symbolic link or `..` may lead anywhere.
                Ok(Ok(_)) | Err(_) => return Ok(self.writers_below(Lin::ROOT)?),
            }
        }
        writers.extend(self.writers_below(directory)?);
        Ok(writers)
    }

    /// Iterates over the outstanding recalls of one session, or of all. A session's flush request comes first.
    pub fn recalls(&self, session: Option<SessionId>) -> impl Iterator<Item = Result<OutstandingRecall>> {
        let range = session.map_or_else(KeyRange::all, KeyRange::of);
        // Most of the time the table holds only tombstones.
        let rows = (self.progress.leases.outstanding > 0).then(|| self.rows.rows::<Recalls>(range));
        rows.into_iter().flatten().map(|row| {
            let (RecallKey { session, directory }, RecallRow { issued, keep_shared }) = row?;
            Ok(OutstandingRecall { session, recall: Recall { directory, keep_shared }, issued })
        })
    }

    /// Returns up to `limit` directories whose cooldown is over and can be deleted.
    pub fn finished_cooldowns(&self, limit: usize) -> Result<Vec<Lin>> {
        let finished = self.rows.all::<Cooldowns>().map(|row| {
            let (directory, cooldown) = row?;
            Ok(cooldown.is_over(&*self.rows, self.state_time())?.then_some(directory))
        });
        finished.filter_map(Result::transpose).take(limit).collect()
    }

    fn is_recalled(&self, session: SessionId, directory: Lin) -> Result<bool> {
        Ok(self.rows.row::<Recalls>(&RecallKey { session, directory: Some(directory) })?.is_some())
    }
}
