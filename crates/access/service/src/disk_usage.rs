//! Computes the size of each entry of a directory, including everything below it, like `du`. The walk advances only
//! while its client reads the results, so an abandoned request costs nothing.

use std::collections::{BTreeMap, VecDeque};

use futures::stream::{self, BoxStream, StreamExt as _};
use namespace::{DirectoryEntry, Need, View};
use runtime::blocking;
use tonic::Status;
use types::{Attributes, ErrorKind, FileKind, Lin, Name, Subject};
use wire::{ErrorCode, Failure, v1};

use super::admission::Admission;
use crate::Result;

/// Directory entries that are read at once.
const PAGE: usize = 256;
/// The number of entries and directories that one step of the walk visits. It bounds how long a step occupies a
/// blocking thread.
const STEP_COST: usize = 4096;
/// The most hard-linked files that a walk remembers in order to count each only once, at about 25 bytes each. A file is
/// forgotten once all its names have been seen.
const OPEN_LINKS_MAX: usize = 4_000_000;

/// A depth-first walk of a directory tree, on one consistent view of the namespace.
pub struct Walk {
    view: View,
    subject: Option<Subject>,
    root: Lin,
    /// The entries of the root directory that have been listed, but whose summing has not begun.
    children: VecDeque<DirectoryEntry>,
    /// The entry of the root that is being summed.
    current: Option<(Name, v1::EntryUsage)>,
    /// The directories below `current` that remain to be summed, each with the name of its last entry that has been
    /// counted.
    pending: Vec<(Lin, Option<Name>)>,
    /// For each hard-linked file that has been counted, the number of its names that the walk has not reached yet.
    links: BTreeMap<Lin, u32>,
}

impl Walk {
    /// Starts a walk of the directory `root`. Fails unless the caller may list and search it.
    pub fn start(view: View, admission: Admission, root: Lin) -> Result<Self> {
        admission.authorize_read(&view, root, Need::List)?;
        admission.authorize(&view, root, Need::Search)?;
        let children = view.read_directory(root, None, PAGE)?.into();
        let subject = admission.subject;
        Ok(Self { view, subject, root, children, current: None, pending: Vec::new(), links: BTreeMap::new() })
    }

    /// Runs the walk in steps on a blocking thread, and yields the entries that each step has completed.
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

    /// Advances the walk by a bounded amount of work. Returns the totals of the root's entries that are now complete.
    fn step(&mut self) -> Result<Vec<v1::EntryUsage>> {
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

    fn count(&mut self, lin: Lin, usage: &mut v1::EntryUsage) -> Result<()> {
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

    fn may_read(&self, directory: Lin) -> Result<bool> {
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
