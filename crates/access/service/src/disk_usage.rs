//! Sums the trees below the entries of a directory. The walk advances only while its client reads the results.

use std::collections::{BTreeMap, VecDeque};

use cluster::ClusterError;
use futures::stream::{self, BoxStream, StreamExt as _};
use namespace::{DirectoryEntry, Need, View};
use runtime::blocking;
use tonic::Status;
use types::{Attributes, ErrorKind, FileKind, Lin, Name, Subject};
use wire::{ErrorCode, Failure, v1};

use super::admission::Admission;

/// Directory entries that are read at once.
const PAGE: usize = 256;
/// Entries and directories after which a step ends.
const STEP_COST: usize = 4096;
/// Hard-linked files with names still to come that a walk remembers, at about 25 bytes each.
const OPEN_LINKS_MAX: usize = 4_000_000;

/// A depth-first walk on one view.
pub struct Walk {
    view: View,
    subject: Option<Subject>,
    root: Lin,
    /// The entries of the root that have been read, but not started.
    children: VecDeque<DirectoryEntry>,
    /// The entry of the root that is being summed.
    current: Option<(Name, v1::EntryUsage)>,
    /// The directories below it that are left, each with the last entry that has been counted.
    pending: Vec<(Lin, Option<Name>)>,
    /// For each counted file with further names, the number of those.
    links: BTreeMap<Lin, u32>,
}

impl Walk {
    /// Fails unless the caller may list and search the directory `root`.
    pub fn start(view: View, admission: Admission, root: Lin) -> Result<Self, ClusterError> {
        admission.authorize_read(&view, root, Need::List)?;
        admission.authorize(&view, root, Need::Search)?;
        let children = view.read_directory(root, None, PAGE)?.into();
        let subject = admission.subject;
        Ok(Self { view, subject, root, children, current: None, pending: Vec::new(), links: BTreeMap::new() })
    }

    /// Yields one response for each step.
    pub fn into_stream(self) -> BoxStream<'static, Result<v1::DiskUsageResponse, Status>> {
        let steps = stream::try_unfold(self, |mut walk| {
            blocking(move || {
                if walk.current.is_none() && walk.children.is_empty() {
                    return Ok(None);
                }
                let entries = walk.step()?;
                Ok::<_, Status>(Some((v1::DiskUsageResponse { entries }, walk)))
            })
        });
        steps.boxed()
    }

    /// Returns the entries of the root that this step has finished.
    fn step(&mut self) -> Result<Vec<v1::EntryUsage>, ClusterError> {
        let mut finished = Vec::new();
        let mut cost = 0;
        while cost < STEP_COST {
            cost += 1;
            let Some((name, mut usage)) = self.current.take() else {
                let Some(child) = self.children.pop_front() else { break };
                let mut usage = v1::EntryUsage { name: child.name.to_bytes(), ..v1::EntryUsage::default() };
                self.count(child.lin, &mut usage)?;
                self.current = Some((child.name, usage));
                continue;
            };
            if let Some((directory, after)) = self.pending.pop() {
                let entries = self.view.read_directory(directory, after.as_ref(), PAGE)?;
                cost += entries.len();
                self.pending.extend(entries.get(PAGE - 1).map(|last| (directory, Some(last.name.clone()))));
                entries.iter().try_for_each(|entry| self.count(entry.lin, &mut usage))?;
                self.current = Some((name, usage));
                continue;
            }
            finished.push(usage);
            if self.children.is_empty() {
                self.children = self.view.read_directory(self.root, Some(&name), PAGE)?.into();
            }
        }
        Ok(finished)
    }

    fn count(&mut self, lin: Lin, usage: &mut v1::EntryUsage) -> Result<(), ClusterError> {
        let inode = self.view.stat(lin)?;
        match inode.kind {
            FileKind::Directory if self.may_read(lin)? => self.pending.push((lin, None)),
            FileKind::Directory => usage.denied += 1,
            _ if !self.is_first_link(&inode)? => return Ok(()),
            FileKind::File => {
                usage.bytes = usage.bytes.saturating_add(inode.size);
                usage.allocated_bytes = usage.allocated_bytes.saturating_add(inode.allocated);
            }
            _ => {}
        }
        usage.inodes += 1;
        Ok(())
    }

    fn may_read(&self, directory: Lin) -> Result<bool, ClusterError> {
        let Some(subject) = &self.subject else { return Ok(true) };
        let authorize = |need| self.view.authorize_entry(subject, directory, need);
        match authorize(Need::List).and_then(|()| authorize(Need::Search)) {
            Err(namespace::Failure::Rejected(_)) => Ok(false),
            allowed => Ok(allowed.map(|()| true)?),
        }
    }

    fn is_first_link(&mut self, inode: &Attributes) -> Result<bool, Failure> {
        let left = self.links.remove(&inode.lin);
        let further = left.unwrap_or(inode.nlink).saturating_sub(1);
        if further > 0 {
            self.links.insert(inode.lin, further);
        }
        if self.links.len() > OPEN_LINKS_MAX {
            let message = format!("more than {OPEN_LINKS_MAX} files have hard links: sum a smaller directory");
            return Err(Failure::new(ErrorKind::InvalidRequest, ErrorCode::OutOfRange, message));
        }
        Ok(left.is_none())
    }
}
