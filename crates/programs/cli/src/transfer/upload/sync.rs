//! Makes a directory in the cluster equal to a local one, by passing only what differs to an [`Upload`].
//!
//! Each window of directories is listed in the cluster before it is scanned, so that unchanged files are not even opened. As in
//! rsync, a file with the same size and mtime counts as unchanged. An entry is deleted only if its source directory was listed
//! completely and lacks the name. Memory grows with the entries of one window, and with the hard-linked files.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::ffi::OsStr;
use std::mem;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use client::{CHANGES_MAX, Client, ClientError, Inheritance, Inode, Parts, metadata_changes, printable};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::json;
use types::{AttributeChanges, Change, Content, ErrorKind, FileKind, Lin, Name, NewInode, Removal};

use super::directories::{self, Directory, NewDirectory, is_unprivileged, times_of};
use super::{InFlight, Report, Upload, WINDOW};
use crate::transfer::local::scan::{Scanned, ScannedEntry, scan};
use crate::transfer::local::source::{self, Body, LocalInode};
use crate::transfer::{Remover, Settings};
use crate::ui::{Output, text};
use crate::{CliError, Result};

/// Directories that are listed in the cluster at a time.
const LISTINGS_MAX: usize = 16;
const OWNER_WRITE: u32 = 0o200;
const WITH_XATTRS: Parts = Parts { xattrs: true, content: false };

/// The entries of a directory in the cluster.
type Listing = BTreeMap<Name, Inode>;

pub struct SyncOptions {
    /// Whether to delete the entries that the source lacks.
    pub delete: bool,
    /// Whether to print the changes instead of making them.
    pub dry_run: bool,
    /// A directory that has one of these is reported instead of deleted.
    pub protected: Settings,
}

/// The result of a sync.
#[derive(Clone, Copy, Default)]
pub struct SyncReport {
    pub upload: Report,
    /// Entries of which only the metadata differed.
    pub updated: u64,
    /// A directory counts once, whatever it contained.
    pub deleted: u64,
    pub unchanged: u64,
}

/// A sync in progress.
pub struct TreeSync<'a> {
    upload: Upload,
    options: SyncOptions,
    source: PathBuf,
    output: &'a mut Output,
    report: SyncReport,
    /// The directories that are left.
    stack: Vec<Visit>,
    /// The directories to create once the current window is finished.
    missing: Vec<NewDirectory>,
    /// Removals and changes of metadata that have not been sent.
    changes: Vec<(PathBuf, Change)>,
    /// Hard-linked files in the cluster that are kept. Each can stand for only one local file.
    claimed: HashSet<Lin>,
    /// The modes of kept directories that their owner must make writable before changing an entry.
    read_only: BTreeMap<Lin, u32>,
    /// The root directories of the exports, once they have been needed.
    export_roots: Option<ExportRoots>,
}

enum ExportRoots {
    Known(HashSet<Lin>),
    /// The caller may not list them, so any directory may be one.
    Hidden,
}

/// A directory to compare.
struct Visit {
    /// In a dry run, a new directory has the LIN of its parent.
    directory: Directory,
    /// Whether it was just created, and so need not be listed.
    is_new: bool,
    /// Whether its times differ, or will once its entries are changed.
    needs_times: bool,
}

impl<'a> TreeSync<'a> {
    pub fn new(upload: Upload, source: PathBuf, options: SyncOptions, output: &'a mut Output) -> Self {
        Self {
            upload,
            options,
            source,
            output,
            report: SyncReport::default(),
            stack: Vec::new(),
            missing: Vec::new(),
            changes: Vec::new(),
            claimed: HashSet::new(),
            read_only: BTreeMap::new(),
            export_roots: None,
        }
    }

    /// Syncs the source to the existing directory `lin`.
    pub async fn update(mut self, lin: Lin) -> Result<SyncReport> {
        let LocalInode { inode, .. } = source::inspect(&self.source)?;
        let current = self.upload.session.client().describe(lin, WITH_XATTRS, None).await?;
        self.keep_directory(self.source.clone(), &current, inode, None)?;
        self.run().await
    }

    /// Copies the source to a new directory.
    pub async fn create(mut self, parent: Lin, name: Name) -> Result<SyncReport> {
        let LocalInode { inode, .. } = source::inspect(&self.source)?;
        let path = self.source.clone();
        self.announce('+', &path)?;
        let inheritance = Inheritance::read(self.upload.session.client(), parent).await?;
        self.missing.push(NewDirectory { path, parent, name, inode, inheritance });
        self.run().await
    }

    async fn run(mut self) -> Result<SyncReport> {
        self.finish_window(Vec::new()).await?;
        while !self.stack.is_empty() {
            let mut window = self.stack.split_off(self.stack.len().saturating_sub(WINDOW));
            Box::pin(self.compare_window(&mut window)).await?;
            self.finish_window(window).await?;
        }
        Ok(SyncReport { upload: self.upload.finish().await?, ..self.report })
    }

    async fn compare_window(&mut self, window: &mut [Visit]) -> Result<()> {
        let client = self.upload.session.client();
        let lists: Vec<_> = window.iter().map(|visit| list(client, visit)).collect();
        let listings: Arc<Vec<Listing>> = Arc::new(stream::iter(lists).buffered(LISTINGS_MAX).try_collect().await?);
        let existing = Arc::clone(&listings);
        let dry_run = self.options.dry_run;
        let is_needed = move |directory: usize, name: &Name, inode: &NewInode| {
            let current = existing.get(directory).and_then(|listing| listing.get(name));
            !dry_run && !current.is_some_and(|current| has_same_content(current, inode))
        };
        let paths = window.iter().map(|visit| visit.directory.path.clone()).collect();
        let mut scanned = scan(&self.upload.tasks, paths, self.upload.seen_files.clone(), is_needed);
        let mut names = BTreeSet::new();
        while let Some(item) = scanned.recv().await {
            match item {
                Scanned::Unlisted(error) => self.upload.tally.failed(&error),
                Scanned::Entry(entry) => {
                    let index = entry.directory;
                    let Some((visit, listing)) = window.get_mut(index).zip(listings.get(index)) else { continue };
                    let current = listing.get(&entry.name);
                    names.insert(entry.name.clone());
                    visit.needs_times |= self.compare(&visit.directory, *entry, current).await?;
                }
                Scanned::Complete(index) => {
                    let names = mem::take(&mut names);
                    let Some((visit, listing)) = window.get_mut(index).zip(listings.get(index)) else { continue };
                    if self.options.delete {
                        visit.needs_times |= self.delete_others(&visit.directory, listing, &names).await?;
                    }
                }
            }
            if self.changes.len() >= CHANGES_MAX {
                self.send_changes().await?;
            }
        }
        Ok(())
    }

    /// Sends what a window has queued, and then its directories' times.
    async fn finish_window(&mut self, window: Vec<Visit>) -> Result<()> {
        self.send_changes().await?;
        self.upload.flush().await?;
        let missing = mem::take(&mut self.missing);
        let visit = |directory| Visit { directory, is_new: true, needs_times: true };
        if self.options.dry_run {
            for NewDirectory { path, parent, inode, .. } in missing {
                self.upload.tally.created(FileKind::Directory, 0);
                let times = times_of(&inode);
                self.stack.push(visit(Directory { path, lin: parent, times, inheritance: Inheritance::default() }));
            }
            return Ok(());
        }
        let created = directories::create_all(&self.upload.session, missing, &mut self.upload.tally).await?;
        self.stack.extend(created.into_iter().map(visit));
        let changed = window.into_iter().filter(|visit| visit.needs_times);
        let times: Vec<_> = changed.map(|visit| (visit.directory.lin, visit.directory.times)).collect();
        if !times.is_empty() {
            self.upload.wait_for_slot().await?;
            self.upload.in_flight.push_back(InFlight::Finished(times));
        }
        Ok(())
    }

    /// Brings one entry up to date, and returns whether that changes its directory.
    async fn compare(&mut self, directory: &Directory, entry: ScannedEntry, current: Option<&Inode>) -> Result<bool> {
        let ScannedEntry { name, path, result, .. } = entry;
        let Ok(mut found) = result.inspect_err(|error| self.upload.tally.failed(error)) else { return Ok(false) };
        let parent = directory.lin;
        let is_directory = found.inode.kind == FileKind::Directory;
        if !is_directory {
            directory.inheritance.apply_to_copy(&mut found.inode);
        }
        let mut symbol = if current.is_some() { 'M' } else { '+' };
        match current {
            Some(current) if current.attributes.kind == FileKind::Directory => {
                if is_directory {
                    let is_top = !directory.inheritance.has_default_acl()
                        && Inheritance::of(current).applies_to_copy(&found.inode)
                        && self.may_be_export(current.attributes.lin).await?;
                    let above = (!is_top).then_some(&directory.inheritance);
                    return self.keep_directory(path, current, found.inode, above).map(|()| false);
                }
                if !self.make_room(&path, parent, &name, current, &found).await? {
                    return Ok(true);
                }
                if current.attributes.size > 0 {
                    self.announce('-', &path)?;
                    self.report.deleted += 1;
                    symbol = '+';
                }
            }
            Some(current) if is_directory => self.remove(&path, parent, &name, current).await?,
            Some(current) if self.keep_file(&path, current, &found)? => return Ok(false),
            _ => {}
        }
        self.announce(symbol, &path)?;
        self.make_writable(parent).await?;
        if is_directory {
            let inheritance = directory.inheritance.clone();
            self.missing.push(NewDirectory { path, parent, name, inode: found.inode, inheritance });
        } else if !self.options.dry_run {
            self.upload.add(path, parent, name, found, Some(directory.times.clone())).await?;
        } else if found.link_id.is_none_or(|id| self.upload.links.register(id)) {
            self.upload.tally.created(found.inode.kind, found.inode.size);
        } else {
            self.upload.tally.linked();
        }
        Ok(true)
    }

    async fn may_be_export(&mut self, lin: Lin) -> Result<bool> {
        if self.export_roots.is_none() {
            self.export_roots = Some(match Box::pin(self.upload.session.client().exports()).await {
                Err(error) if error.kind() == ErrorKind::Denied => ExportRoots::Hidden,
                exports => ExportRoots::Known(exports?.iter().map(|export| Lin(export.root)).collect()),
            });
        }
        Ok(!matches!(&self.export_roots, Some(ExportRoots::Known(roots)) if !roots.contains(&lin)))
    }

    /// `above` is what the directory inherits, and `None` for the top one and for an export. If the source has no ACL, a directory
    /// with a default ACL keeps its permissions there and wherever copies inherit: a sync must not open a share to everyone.
    fn keep_directory(
        &mut self,
        path: PathBuf,
        current: &Inode,
        mut wanted: NewInode,
        above: Option<&Inheritance>,
    ) -> Result<()> {
        let needs_times = wanted.mtime != Some(current.attributes.mtime);
        let mut times = times_of(&wanted);
        let mut inheritance = Inheritance::of(current);
        if above.is_none_or(Inheritance::has_default_acl) && inheritance.applies_to_copy(&wanted) {
            self.report.unchanged += 1;
        } else {
            inheritance = above.map(|above| above.apply_to_copy(&mut wanted)).unwrap_or_default();
            if is_unprivileged(&self.upload.session) && wanted.mode & OWNER_WRITE == 0 && !self.options.dry_run {
                self.read_only.insert(current.attributes.lin, wanted.mode);
                times.mode = Some(wanted.mode);
            }
            self.update_metadata(&path, current, wanted)?;
        }
        let directory = Directory { path, lin: current.attributes.lin, times, inheritance };
        self.stack.push(Visit { directory, is_new: false, needs_times });
        Ok(())
    }

    /// The mode is restored with the directory's times. If this is rejected, so is the change that follows.
    async fn make_writable(&mut self, lin: Lin) -> Result<()> {
        if let Some(mode) = self.read_only.remove(&lin) {
            let changes = AttributeChanges { mode: Some(mode | OWNER_WRITE), ..AttributeChanges::default() };
            self.upload.session.execute(vec![Change::SetAttributes { lin, changes }]).await?;
        }
        Ok(())
    }

    /// Returns whether a file can stay: it has the same content, and the same names are linked to it as locally.
    fn keep_file(&mut self, path: &Path, current: &Inode, found: &LocalInode) -> Result<bool> {
        let lin = current.attributes.lin;
        let links = &mut self.upload.links;
        if let Some(id) = found.link_id.filter(|id| links.is_registered(*id)) {
            let is_linked = links.uploaded(id) == Some(lin);
            self.report.unchanged += u64::from(is_linked);
            return Ok(is_linked);
        }
        if !has_same_content(current, &found.inode) || (current.attributes.nlink > 1 && !self.claimed.insert(lin)) {
            return Ok(false);
        }
        if let Some(id) = found.link_id {
            links.set_uploaded(id, lin);
        }
        self.update_metadata(path, current, found.inode.clone())?;
        Ok(true)
    }

    fn update_metadata(&mut self, path: &Path, current: &Inode, mut wanted: NewInode) -> Result<()> {
        if is_unprivileged(&self.upload.session) {
            wanted.uid = current.attributes.uid;
            wanted.gid = current.attributes.gid;
        }
        let changes = metadata_changes(&current.attributes, &current.xattrs, &wanted);
        if changes.is_empty() {
            self.report.unchanged += 1;
            return Ok(());
        }
        self.report.updated += 1;
        self.changes.extend(changes.into_iter().map(|change| (path.to_owned(), change)));
        self.announce('M', path)
    }

    /// Removes a directory whose name now belongs to a file. Returns false, after reporting why, if it must stay.
    async fn make_room(
        &mut self,
        path: &Path,
        parent: Lin,
        name: &Name,
        current: &Inode,
        found: &LocalInode,
    ) -> Result<bool> {
        if current.attributes.size > 0 && !self.options.delete {
            let reason = "the destination is a directory that is not empty: use --delete to replace it";
            self.upload.tally.failed(&format!("{}: {reason}", path.display()));
            return Ok(false);
        }
        if self.is_protected(path, name, current).await? {
            return Ok(false);
        }
        if found.inode.kind == FileKind::File
            && !matches!(found.body, Body::Buffered(_))
            && let Err(error) = source::check_readable(path)
        {
            self.upload.tally.failed(&error);
            return Ok(false);
        }
        self.remove(path, parent, name, current).await?;
        self.send_changes().await?;
        Ok(true)
    }

    /// Deletes the entries that are not among `names`, and returns whether there were any.
    async fn delete_others(&mut self, parent: &Directory, listing: &Listing, names: &BTreeSet<Name>) -> Result<bool> {
        if names.is_empty() && !listing.is_empty() && parent.path == self.source {
            return Err(CliError::usage(format!(
                "{} is empty, so --delete would delete everything: mount it, or use `holdfast fs rm -r`",
                self.source.display()
            )));
        }
        let before = self.report.deleted;
        for (name, current) in listing.iter().filter(|(name, _)| !names.contains(*name)) {
            let path = parent.path.join(OsStr::from_bytes(name.as_bytes()));
            if self.is_protected(&path, name, current).await? {
                continue;
            }
            self.announce('-', &path)?;
            self.remove(&path, parent.lin, name, current).await?;
            self.report.deleted += 1;
        }
        Ok(self.report.deleted > before)
    }

    /// Returns whether an entry must stay for the sake of an export, a quota or a rule, and reports it if so.
    async fn is_protected(&mut self, path: &Path, name: &Name, current: &Inode) -> Result<bool> {
        if current.attributes.kind != FileKind::Directory {
            return Ok(false);
        }
        let client = self.upload.session.client();
        let affected = Box::pin(self.options.protected.describe(client, name, current.attributes.lin)).await?;
        let Some(affected) = affected else { return Ok(false) };
        let message = format!("{}: the destination has {affected}: use --yes to remove it", path.display());
        self.upload.tally.failed(&message);
        Ok(true)
    }

    /// Removes an entry. Only with `--delete` does it remove the contents of a directory.
    async fn remove(&mut self, path: &Path, parent: Lin, name: &Name, current: &Inode) -> Result<()> {
        self.make_writable(parent).await?;
        let name = name.clone();
        let is_directory = current.attributes.kind == FileKind::Directory;
        if !is_directory || !self.options.delete || self.options.dry_run {
            let expect = if is_directory { Removal::Directory } else { Removal::NotDirectory };
            self.changes.push((path.to_owned(), Change::Remove { parent, name, expect }));
            return Ok(());
        }
        let mut remover = Remover::new(&self.upload.session, &self.upload.tasks);
        let removal = async {
            remover.tree(current.attributes.lin, parent, name).await?;
            remover.flush().await
        };
        match Box::pin(removal).await {
            Err(ClientError::Rejected { failure, .. }) => self.upload.tally.rejected(path, &failure),
            removed => removed?,
        }
        Ok(())
    }

    async fn send_changes(&mut self) -> Result<()> {
        let (paths, changes): (Vec<_>, Vec<_>) = mem::take(&mut self.changes).into_iter().unzip();
        if self.options.dry_run {
            return Ok(());
        }
        for (path, result) in paths.iter().zip(self.upload.session.execute(changes).await?) {
            if let Err(failure) = result {
                self.upload.tally.rejected(path, &failure);
            }
        }
        Ok(())
    }

    /// In a dry run, prints a change with its path relative to the source.
    fn announce(&mut self, symbol: char, path: &Path) -> Result<()> {
        if !self.options.dry_run {
            return Ok(());
        }
        let relative = path.strip_prefix(&self.source).unwrap_or(path).as_os_str().as_bytes();
        let relative = if relative.is_empty() { b"." } else { relative };
        let change = match symbol {
            '+' => "added",
            '-' => "removed",
            _ => "modified",
        };
        let value = json!({ "change": change, "path": text::name(relative) });
        self.output.result(format_args!("{symbol} {}", printable(relative)), &value)
    }
}

/// Returns whether a non-directory needs no upload.
fn has_same_content(current: &Inode, wanted: &NewInode) -> bool {
    let attributes = &current.attributes;
    attributes.kind == wanted.kind
        && Some(attributes.mtime) == wanted.mtime
        && (wanted.kind != FileKind::File || attributes.size == wanted.size)
        && current.target == wanted.target
        && current.device.map_or(Content::Empty, Content::Device) == wanted.content
}

/// Lists a directory in the cluster, with link targets, device numbers and extended attributes.
async fn list(client: &Client, visit: &Visit) -> Result<Listing, ClientError> {
    let mut listing = Listing::new();
    let mut more = !visit.is_new;
    let mut after = None;
    while more {
        let entries;
        (entries, more) = client.read_directory(visit.directory.lin, after.as_ref(), None).await?;
        after = entries.last().map(|entry| entry.name.clone());
        let mut incomplete = Vec::new();
        for entry in entries {
            let is_plain = matches!(entry.kind, FileKind::File | FileKind::Directory);
            let Some(attributes) = entry.attributes.filter(|attributes| is_plain && attributes.xattrs == 0) else {
                incomplete.push((entry.name, entry.lin));
                continue;
            };
            let target = Bytes::new();
            let inode = Inode {
                attributes,
                target,
                device: None,
                xattrs: Vec::new(),
                last_access: None,
                extent_count: None,
                content: None,
            };
            listing.insert(entry.name, inode);
        }
        let (names, lins): (Vec<_>, Vec<_>) = incomplete.into_iter().unzip();
        let described = client.describe_all(&lins, WITH_XATTRS, None).await?;
        // An entry that was removed meanwhile is uploaded again.
        listing.extend(names.into_iter().zip(described).filter_map(|(name, inode)| Some((name, inode.ok()?))));
    }
    Ok(listing)
}
