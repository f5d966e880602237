//! The background job that applies an edit of an ACL to everything below a directory. It keeps no progress: after an
//! interruption it walks the tree again, and commits nothing for the files that already have the new permissions.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;

use control::job::{self, JobError, JobKind, Progress};
use namespace::{Accessor, View};
use serde::{Deserialize, Serialize};
use types::problem::{Remedy, Span};
use types::{
    Action, Attributes, Change, Directory, ErrorKind, Export, FileKind, Lin, Name, Permissions, Principal, text,
};
use wire::{ErrorCode, Failure, JobName, v1};

use super::{Acls, Audience, Edit, commit, read};
use crate::{ExportContext, Result, recycle};

/// The most directory entries that are read and changed in one batch. It is small because each file may have an ACL of
/// 64 KiB.
const PAGE_ENTRIES: usize = 64;
/// A preview must end within one request. It stops after this many pages, or when it has this many restricted files.
const PREVIEW_MAX: usize = 500;

/// The job that applies an edit to the files and directories below `root`. The request that starts it changes `root`
/// itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct EditTree {
    /// The directory at the top of the tree.
    pub root: Lin,
    /// The path of `root`, escaped for display.
    pub path: String,
    /// The entries to set and to remove.
    pub edit: Edit,
    /// The audiences of `root` before and after the edit. A file that has neither is *restricted*, and only loses permissions,
    /// as does everything below it. If `None`, no file counts as restricted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub usual: Option<Vec<Audience>>,
    /// Whether the job edits `root` too, because an unfinished job on a directory above it may overwrite what the
    /// request has set. [`Self::start`] sets this.
    pub repeats_root: bool,
}

/// The entries of a directory that remain to be visited.
#[derive(Clone)]
struct Cursor {
    directory: Lin,
    after: Option<Name>,
    /// Whether the directory, or one above it, is restricted.
    is_restricted: bool,
}

#[derive(Default)]
struct Page {
    /// The name of each file in `changes`, for error messages. If the root is edited too, its changes come last and
    /// have no name here.
    names: Vec<Name>,
    changes: Vec<Vec<Change>>,
    /// Where the walk continues: the rest of this directory, and the subdirectories in this page.
    next: Vec<Cursor>,
    /// The paths of the restricted files from which a grant is withheld, without those below others.
    restricted: Vec<String>,
}

impl EditTree {
    /// Starts the job and returns its number, unless it would have nothing to do.
    pub async fn start(mut self, context: &ExportContext, principal: Principal) -> Result<Option<u64>> {
        let root = self.root;
        let now = context.jobs.now();
        let (first_entry, jobs) =
            read(context, move |view, _| Ok((view.read_directory(root, None, 1)?, job::list(view, now)?))).await?;
        let path = Path::new(&self.path);
        let is_above = |other: &str| path != Path::new(other) && path.starts_with(other);
        self.repeats_root =
            jobs.iter().any(|job| job.kind == JobName::ACL && !job.has_ended() && is_above(&job.subject));
        if self.edit.is_empty() || (first_entry.is_empty() && !self.repeats_root) {
            return Ok(None);
        }
        let job = context.jobs.start(principal, &self).await?;
        Ok(job.name.parse::<JobName>().ok().map(|name| name.number))
    }

    /// Returns whether the edit sets an entry to more than `none`.
    pub fn grants_anything(&self) -> bool {
        self.edit.grants().iter().any(|grant| grant.permissions != Permissions::NONE)
    }

    const fn top(&self) -> Cursor {
        Cursor { directory: self.root, after: None, is_restricted: false }
    }

    /// Reports what the job would do. It examines the tree level by level, and only the top of a large one.
    pub async fn preview(&self, context: &ExportContext) -> Result<v1::PreviewAclResponse> {
        let job = Arc::new(self.clone());
        let mut preview = v1::PreviewAclResponse::default();
        let mut pending = VecDeque::from([self.top()]);
        for _ in 0..PREVIEW_MAX {
            let Some(cursor) = pending.pop_front() else { break };
            let page = Arc::clone(&job).read_page(context, cursor).await?;
            preview.examined += page.changes.len() as u64;
            preview.changed += page.changes.iter().filter(|changes| !changes.is_empty()).count() as u64;
            preview.restricted.extend(page.restricted);
            pending.extend(page.next);
            if preview.restricted.len() >= PREVIEW_MAX {
                break;
            }
        }
        Ok(v1::PreviewAclResponse { is_partial: !pending.is_empty(), ..preview })
    }

    /// The page of a directory that has been removed is empty.
    async fn read_page(self: Arc<Self>, context: &ExportContext, cursor: Cursor) -> Result<Page> {
        match read(context, move |view, accounts| self.page(view, &accounts, &cursor)).await {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Page::default()),
            page => page,
        }
    }

    fn page(&self, view: &View, accounts: &Directory, cursor: &Cursor) -> Result<Page> {
        let Cursor { directory, after, .. } = cursor;
        let mut page = Page::default();
        // Skip a directory that has been removed, or moved out of the tree, since it was listed.
        if !view.is_beneath(*directory, self.root)? {
            return Ok(page);
        }
        let mut entries = view.read_directory(*directory, after.as_ref(), PAGE_ENTRIES)?;
        view.check_leases(Accessor::default(), entries.iter().map(|entry| entry.lin).chain([*directory]))?;
        if let Some(last) = entries.get(PAGE_ENTRIES - 1) {
            page.next.push(Cursor { after: Some(last.name.clone()), ..*cursor });
        }
        entries.retain(|entry| matches!(entry.kind, FileKind::File | FileKind::Directory));
        for entry in entries {
            if self.edit.owner.is_some() && entry.kind == FileKind::Directory && is_personal(view, entry.lin)? {
                continue;
            }
            let file = Acls::read(view, entry.lin)?;
            let is_restricted =
                cursor.is_restricted || self.usual.as_ref().is_some_and(|usual| file.is_restricted(usual));
            let changes = match is_restricted {
                _ if self.spares(view, &file.file)? => Vec::new(),
                true => file.narrowed(&self.edit, accounts),
                false => file.edited(&self.edit),
            };
            if is_restricted && !cursor.is_restricted && self.grants_anything() {
                let parent = view.directory_path(*directory)?.unwrap_or_default();
                let parent = client::printable(parent.strip_suffix(b"/").unwrap_or(&parent[..]));
                page.restricted.push(format!("{parent}/{}", client::printable(entry.name.as_bytes())));
            }
            if entry.kind == FileKind::Directory {
                page.next.push(Cursor { directory: entry.lin, after: None, is_restricted });
            }
            page.changes.push(changes);
            page.names.push(entry.name);
        }
        if self.repeats_root && *directory == self.root && after.is_none() {
            page.changes.push(Acls::read(view, self.root)?.edited(&self.edit));
        }
        Ok(page)
    }

    /// Returns whether a handover leaves a file as it is.
    fn spares(&self, view: &View, file: &Attributes) -> Result<bool> {
        let Some(from) = self.edit.owner.and_then(|owner| owner.from) else { return Ok(false) };
        if file.uid == from && file.kind != FileKind::Directory && file.nlink > 1 {
            for (parent, _) in view.links(file.lin)? {
                if !view.is_beneath(parent, self.root)? {
                    return Ok(true);
                }
            }
        }
        Ok(file.uid != from)
    }

    /// Edits the whole tree. A file whose change is rejected does not stop the walk, because the edit may be
    /// withdrawing someone's access; the first such file is reported at the end.
    async fn walk(&self, context: &ExportContext) -> Result<()> {
        let job = Arc::new(self.clone());
        let mut pending = vec![self.top()];
        let mut failed = 0;
        let mut first_failure = None;
        while let Some(cursor) = pending.pop() {
            let directory = cursor.directory;
            let Page { names, changes, next, .. } = Arc::clone(&job).read_page(context, cursor).await?;
            pending.extend(next);
            let rejections = commit(context, changes).await?;
            failed += rejections.len();
            if let Some(first) = rejections.first().filter(|_| first_failure.is_none()) {
                let parent = context.state.read_local(move |view| view.directory_path(directory)).await;
                let parent = client::printable(&parent.ok().flatten().unwrap_or_default());
                let name = client::printable(names.get(first.index).map(Name::as_bytes).unwrap_or_default());
                first_failure = Some((first.error.kind(), format!("{parent}/{name}: {}", first.error)));
            }
        }
        let Some((kind, first)) = first_failure else { return Ok(()) };
        let message = text!(
            "cannot change {} of the files, such as {}. Remove the cause, and repeat the change \
             on those files",
            Span::value(failed),
            first
        );
        Err(Failure::new(kind, ErrorCode::FileError, message).remedy(Remedy::change_permissions()).into())
    }
}

impl JobKind for EditTree {
    const NAME: &'static str = JobName::ACL;
    const ACTION: Action = Action::SetAcl;
    const IS_SERIAL: bool = true;

    type Context = Arc<ExportContext>;
    type Report = ();

    fn subject(&self) -> String {
        self.path.clone()
    }

    async fn run(&self, context: &Arc<ExportContext>, progress: &Progress) -> Result<(), JobError> {
        progress.begin("changing permissions");
        Box::pin(self.walk(context)).await.map_err(|error| match Failure::from(error) {
            failure if failure.is_transient() => JobError::Interrupted(failure.message.to_string()),
            failure => JobError::Failed(failure),
        })
    }
}

/// Returns whether a directory holds homes or recycle bins. A change of their owner would give one person everybody's files, and
/// lock the others out.
pub fn is_personal(view: &View, directory: Lin) -> Result<bool> {
    let has_homes = view.records::<Export>()?.iter().any(|export| export.value.homes && export.value.root == directory);
    Ok(has_homes || recycle::marked(view, directory)?.is_some_and(|bins| bins.uid == 0))
}
