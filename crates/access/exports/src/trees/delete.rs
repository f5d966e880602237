//! The job that removes a directory with everything below it.
//!
//! It first takes a snapshot of the directory, and then removes only what that has in its present version. Each removal is
//! confined to the directory, so the state machine rejects it for whatever has been moved out. The job keeps no progress: after an
//! interruption it walks what is left.

#![deny(clippy::wildcard_enum_match_arm, reason = "this module decides what is deleted")]

use std::sync::Arc;

use cluster::leases::Holders;
use control::job::{JobError, JobKind, Progress};
use control::optional;
use namespace::{Accessor, DirectoryEntry, View};
use serde::{Deserialize, Serialize};
use types::problem::{Remedy, Span};
use types::{
    Action, Change, Credentials, ErrorKind, Export, FileKind, Lin, Name, Operation, Origin, Removal, UseKind, text,
};
use wire::{Failure, JobName, v1};

use super::{confirmed, expiry, refusal};
use crate::acl::{self, Walk};
use crate::{ExportContext, Result};

/// The most entries that are read and removed in one batch.
const PAGE_ENTRIES: usize = 256;

/// The job that removes the directory `root`, as long as it is at `path`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DeleteTree {
    pub(super) path: Vec<u8>,
    pub(super) root: Lin,
    /// The name of the snapshot to take, unless the admin has declined it. All attempts share it.
    pub(super) snapshot: Option<String>,
}

/// A piece of work on the stack of the walk.
#[derive(Clone)]
enum Step {
    /// Examines the entries of a directory that follow a name.
    List { directory: Lin, after: Option<Name> },
    /// Removes a directory, after its entries.
    Remove(Change),
}

#[derive(Default)]
struct Page {
    /// Those of the entries that are no directories.
    removals: Vec<Change>,
    next: Vec<Step>,
    /// The number of entries that stay.
    left: u64,
}

impl DeleteTree {
    /// Fails unless the directory is still at its path, has no export in it, and can be changed.
    pub(super) async fn check(&self, context: &ExportContext) -> Result<()> {
        let Self { path, root, .. } = self.clone();
        acl::read(context, move |view, _| {
            if !matches!(view.role()?, None | Some(types::ClusterRole::Testing { .. })) {
                return Err(refusal(UseKind::NotPrimary.explain()));
            }
            confirmed(view, &path, root)?;
            for Export { name, root: exported, .. } in view.records::<Export>()?.into_iter().map(|stored| stored.value)
            {
                if optional(view.is_beneath(exported, root))? == Some(true) {
                    let path = Span::path(client::printable(&path));
                    let text =
                        text!("{} has the files of the share {}: delete that share first", path, Span::export(&name));
                    return Err(refusal(text.remedy(Remedy::delete_export(&name))));
                }
            }
            Ok(())
        })
        .await
    }

    async fn delete(&self, context: &ExportContext, progress: &Progress) -> Result<v1::TreeDeletion> {
        let snapshot = self.snapshot.clone().unwrap_or_default();
        let mut report = v1::TreeDeletion { path: self.path.clone().into(), snapshot, removed: 0, left: 0 };
        let root = self.root;
        if progress.is_repeated() && context.state.read(move |view| optional(view.attributes(root))).await?.is_none() {
            return Ok(report);
        }
        self.check(context).await?;
        if let Some(name) = &self.snapshot {
            progress.begin("taking a snapshot");
            context.state.flush_holders(Holders::Below(root)).await?;
            expiry::take_snapshot(context, name, &self.path, root).await?;
        }
        progress.begin("removing");
        Box::pin(self.remove_entries(context, &mut report)).await?;
        let path = self.path.clone();
        let removal = acl::read(context, move |view, _| removal_of(view, &confirmed(view, &path, root)?)).await?;
        self.remove(context, Lin::ROOT, vec![removal], &mut report).await?;
        Ok(report)
    }

    async fn remove_entries(&self, context: &ExportContext, report: &mut v1::TreeDeletion) -> Result<()> {
        let job = Arc::new(self.clone());
        let mut pending = vec![Step::List { directory: self.root, after: None }];
        let mut removals = Vec::new();
        while let Some(step) = pending.pop() {
            let mut has_files = false;
            match step {
                Step::Remove(directory) => removals.push(directory),
                Step::List { directory, after } => {
                    let job = Arc::clone(&job);
                    let page = acl::read(context, move |view, _| job.page(view, directory, after.as_ref())).await?;
                    has_files = !page.removals.is_empty();
                    report.left += page.left;
                    pending.extend(page.next);
                    removals.extend(page.removals);
                }
            }
            // A file might change while its removal waits. A directory is only removed if it is empty.
            if has_files || removals.len() >= PAGE_ENTRIES || pending.is_empty() {
                self.remove(context, self.root, std::mem::take(&mut removals), report).await?;
            }
        }
        Ok(())
    }

    /// Commits removals, of which the state machine accepts only those below `scope`.
    async fn remove(
        &self,
        context: &ExportContext,
        scope: Lin,
        removals: Vec<Change>,
        report: &mut v1::TreeDeletion,
    ) -> Result<()> {
        if removals.is_empty() {
            return Ok(());
        }
        let subject = Export { root: scope, root_squash: false, ..Export::default() }.subject(Credentials::ROOT);
        let confined = |change| Operation::ChangeAs { subject: Box::new(subject.clone()), change };
        for result in acl::propose_from(context, Origin::INTERNAL, removals.into_iter().map(confined).collect()).await?
        {
            match result {
                Ok(_) => report.removed += 1,
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                // Its entries have been counted, unless they are newer than its page.
                Err(types::OperationError::NotEmpty { .. }) => report.left = report.left.max(1),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Fails once the tree has left its path: someone has rescued it.
    fn page(&self, view: &View, directory: Lin, after: Option<&Name>) -> Result<Page> {
        confirmed(view, &self.path, self.root)?;
        let mut page = Page::default();
        let entries = optional(view.read_directory(directory, after, PAGE_ENTRIES))?.unwrap_or_default();
        view.check_leases(Accessor::default(), entries.iter().map(|entry| entry.lin).chain([directory]))?;
        page.next
            .extend(entries.get(PAGE_ENTRIES - 1).map(|last| Step::List { directory, after: Some(last.name.clone()) }));
        let saved = self.snapshot.as_ref().map(|name| view.at_covered(view.snapshot_by_name(name)?.id)).transpose()?;
        let exports = view.records::<Export>()?;
        for entry in entries {
            let is_exported = exports.iter().any(|export| export.value.root == entry.lin);
            if is_exported || !saved.as_ref().map_or(Ok(true), |saved| is_saved(saved, view, &entry))? {
                page.left += 1;
                continue;
            }
            let remove = |expect| Change::Remove { parent: directory, name: entry.name.clone(), expect };
            if entry.kind == FileKind::Directory {
                page.next.extend([
                    Step::Remove(remove(Removal::Directory)),
                    Step::List { directory: entry.lin, after: None },
                ]);
            } else {
                page.removals.push(remove(Removal::NotDirectory));
            }
        }
        Ok(page)
    }
}

/// Returns whether a snapshot has an entry's inode with its present content. The removal of another hard link changes the inode
/// too, but neither its size nor its `mtime`.
fn is_saved(saved: &View, live: &View, entry: &DirectoryEntry) -> Result<bool> {
    let Some(then) = optional(saved.attributes(entry.lin))? else { return Ok(false) };
    let now = live.attributes(entry.lin)?;
    Ok(entry.kind == FileKind::Directory || (then.size == now.size && then.mtime == now.mtime))
}

fn removal_of(view: &View, walk: &Walk) -> Result<Change> {
    let lin = walk.last();
    let (parent, name) = view.links(lin)?.pop().ok_or(types::OperationError::Unlinked { lin })?;
    Ok(Change::Remove { parent, name, expect: Removal::Directory })
}

impl JobKind for DeleteTree {
    const NAME: &'static str = JobName::DELETE;
    const ACTION: Action = Action::DeleteTree;
    const IS_EXCLUSIVE: bool = true;

    type Context = Arc<ExportContext>;
    type Report = v1::TreeDeletion;

    fn subject(&self) -> String {
        client::printable(&self.path)
    }

    fn is_partial(report: &v1::TreeDeletion) -> bool {
        report.left > 0
    }

    async fn run(&self, context: &Arc<ExportContext>, progress: &Progress) -> Result<v1::TreeDeletion, JobError> {
        Box::pin(self.delete(context, progress)).await.map_err(|error| match Failure::from(error) {
            failure if failure.is_transient() => JobError::Interrupted(failure.message.to_string()),
            failure => JobError::Failed(failure),
        })
    }
}
