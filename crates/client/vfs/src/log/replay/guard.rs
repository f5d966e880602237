//! What a replay does for the programs that are still running, and believe that nothing has happened.

use client::{ClientError, Parts};
use types::{AttributeChanges, Change, ErrorKind, Lin};
use wire::{ErrorCode, Requester};

use super::Replay;
use crate::directory::OpenDirectory;
use crate::fail_stop::{Location, Names};
use crate::lease::tree::LeasedTree;
use crate::log::queue::{Body, Link, Record};
use crate::log::sender::ACTION;

/// Where the leases showed an open directory, or one above it.
pub struct Place {
    directory: OpenDirectory,
    link: Link,
}

impl Place {
    /// Returns all places that are known, except those that the `log` has yet to establish.
    pub fn all(tree: &LeasedTree, open: &[OpenDirectory], log: &[Record]) -> Vec<Self> {
        let mut names = Names::default();
        names.learn(tree, &[], &open.iter().map(|directory| directory.lin).collect::<Vec<_>>());
        let mut places = Vec::new();
        for directory in open {
            let ancestors = std::iter::successors(Some(directory.lin), |lin| Some(names.links.get(lin)?.parent));
            for (&lin, link) in ancestors.take(names.links.len()).filter_map(|lin| names.links.get_key_value(&lin)) {
                if !log.iter().any(|record| record.lin() == lin && record.added_link().is_some()) {
                    places.push(Self { directory: OpenDirectory { lin, ..directory.clone() }, link: link.clone() });
                }
            }
        }
        places
    }
}

impl Replay {
    /// Stops the jobs whose directories have been moved. `rm -r` works through descriptors, so it would not notice.
    pub(super) async fn find_moves(&mut self) -> Result<(), ClientError> {
        while let Some(Place { directory, link }) = self.places.last() {
            let request = Box::pin(self.vfs.client.links(directory.lin, None));
            let links = unless_refused(Requester::scope_of(directory.requester.clone(), request).await)?;
            if links.iter().flatten().any(|(parent, name)| *parent != link.parent || *name != link.name.to_bytes()) {
                self.vfs.local.lock().lost_names.learn_move(directory.lin, directory.job);
                self.vfs.end_tenure();
                let location = Location::new(directory.lin, Some(link.clone()), directory.requester.clone());
                self.vfs.report_conflict(location, " (moved while in use)");
            }
            self.places.pop();
        }
        Ok(())
    }

    /// Finds the inode that a program will meet under the name where it expects the result of a late record.
    pub(super) async fn find_winner(&self, late: &Record, link: &Link) -> Result<(), ClientError> {
        if !self.vfs.can_rescue() || self.plan.saved.contains(&link.parent) {
            return Ok(());
        }
        let found = self.vfs.client.lookup(link.parent, std::slice::from_ref(&link.name), None).await;
        if let Some(winner) = unless_refused(found)?.and_then(|mut steps| steps.pop()) {
            let mut local = self.vfs.local.lock();
            local.losses.mark_diverted(winner.lin);
            local.lost_names.learn_rival(late, Some(winner.lin));
        }
        Ok(())
    }

    /// Takes from the group and others what the log's last `chmod` of an inode denies them. That destroys nothing, and the
    /// program may go on to write secrets.
    pub(super) async fn restrict(&self, lin: Lin) -> Result<(), ClientError> {
        let wanted = self.steps.iter().rev().find_map(|step| match &step.record.body {
            Body::Change(Change::SetAttributes { lin: changed, changes }) if *changed == lin => changes.mode,
            Body::Change(_) | Body::Write(_) => None,
        });
        let Some(wanted) = wanted.filter(|_| self.vfs.can_rescue()) else { return Ok(()) };
        let inode = unless_refused(self.vfs.client.describe(lin, Parts::default(), None).await)?;
        let denied = !wanted & 0o77;
        if let Some(mode) = inode.map(|inode| inode.attributes.mode).filter(|mode| mode & denied != 0) {
            let changes = AttributeChanges { mode: Some(mode & !denied), ..AttributeChanges::default() };
            unless_refused(self.session.execute_one(ACTION, Change::SetAttributes { lin, changes }).await)?;
        }
        Ok(())
    }
}

/// Turns an error that another attempt would repeat into `None`.
pub fn unless_refused<T>(result: Result<T, ClientError>) -> Result<Option<T>, ClientError> {
    match result {
        Err(error) if error.kind() == ErrorKind::Unavailable || error.code() == ErrorCode::NoSession => Err(error),
        result => Ok(result.ok()),
    }
}
