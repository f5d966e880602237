//! The user who edits the trees, while backups run.

use std::cell::{Cell, RefCell};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use client::{ClientError, FileUpdate, Piece, Session};
use runtime::{Clock, Seed};
use types::{
    AttributeChanges, Change, Clearing, Create, FileKind, Lin, Name, NewInode, Removal, Rename, RenameMode, Timestamp,
    XattrMode,
};

use super::tree::{Action, Edit, Inode, STAGING, XATTR};
use crate::checkers::restorable::History;
use crate::{Process, Run};

/// Edits come in bursts, so that most backups have exactly one right content.
const BURST_EDITS_MAX: u64 = 12;
const PAUSE_MILLISECONDS_MAX: u64 = 4000;
const STOP_TIME: Duration = Duration::from_secs(30);

/// A process on a node's machine. It ends at its first error.
pub(super) struct Editor {
    process: Process<()>,
    should_stop: Rc<Cell<bool>>,
}

impl Editor {
    pub(super) fn start(run: &Run, node: usize, seed: Seed, history: Rc<RefCell<History>>) -> Self {
        let should_stop = Rc::new(Cell::new(false));
        let editing = Editing { run: run.clone(), seed, history, should_stop: Rc::clone(&should_stop) };
        let process = run.world.spawn(run.nodes.machine(node), &[], async move {
            if let Err(error) = Box::pin(editing.run(node)).await {
                editing.run.world.record(format_args!("the editor has failed: {}", runtime::error_chain(&error)));
                editing.run.world.count("failed-edit");
                editing.pause().await;
            }
        });
        Self { process, should_stop }
    }

    pub(super) fn is_running(&self) -> bool {
        self.process.is_running()
    }

    pub(super) fn stop(self, run: &Run) {
        self.should_stop.set(true);
        // If it is killed instead, the outcome of its edit is unknown, as after an error.
        _ = run.world.wait(self.process, STOP_TIME);
    }
}

struct Editing {
    run: Run,
    seed: Seed,
    history: Rc<RefCell<History>>,
    should_stop: Rc<Cell<bool>>,
}

impl Editing {
    async fn run(&self, node: usize) -> Result<(), ClientError> {
        let session = Box::pin(self.run.nodes.client(node)).await.open_session("editor").await?;
        while !self.should_stop.get() {
            for _ in 0..=self.seed.below(BURST_EDITS_MAX) {
                let edit = self.history.borrow_mut().begin_edit(&self.seed);
                Box::pin(perform(&session, edit)).await?;
                self.history.borrow_mut().acknowledge_edit();
                self.run.world.count("edit");
            }
            self.pause().await;
        }
        session.close().await
    }

    async fn pause(&self) {
        Clock::real().sleep(Duration::from_millis(self.seed.below(PAUSE_MILLISECONDS_MAX))).await;
    }
}

async fn perform(session: &Session, Edit { path, action }: Edit) -> Result<(), ClientError> {
    let is_about_name =
        matches!(action, Action::Create(_) | Action::CloneOf { .. } | Action::RenameTo(_) | Action::Remove(_));
    let lin = if is_about_name { find_parent(session, &path).await? } else { find(session, &path).await? };
    let name = last_name(&path);
    let set = |changes| Change::SetAttributes { lin, changes };
    let change = match action {
        Action::Create(inode) => return Box::pin(create(session, lin, name, inode)).await,
        Action::Write { offset, bytes, mtime } => {
            return Box::pin(session.write_at(lin, offset as u64, bytes, Some(timestamp(mtime)))).await;
        }
        Action::Scatter { sectors, mtime } => {
            let ranges = sectors.into_iter().map(|(offset, bytes)| Piece { offset: offset as u64, bytes }).collect();
            let update = FileUpdate { lin, created_in: None, ranges, mtime: timestamp(mtime), attributes: None };
            for staged in Box::pin(session.stage(vec![update])).await? {
                Box::pin(session.publish_update(staged)).await?;
            }
            return Ok(());
        }
        Action::Discard { range, mtime } => {
            let (offset, length) = (range.start as u64, range.len() as u64);
            Change::ClearRange { lin, offset, length, clearing: Clearing::KeepLength, mtime: Some(timestamp(mtime)) }
        }
        Action::CloneOf { source, mtime } => {
            Change::rename(Box::pin(stage_clone(session, &source, mtime)).await?, (lin, name), RenameMode::NoReplace)
        }
        Action::Truncate { length, mtime } => {
            set(AttributeChanges { size: Some(length as u64), mtime: Some(timestamp(mtime)), ..Default::default() })
        }
        Action::Chmod(mode) => set(AttributeChanges { mode: Some(mode), ..Default::default() }),
        Action::SetXattr(value) => Change::SetXattr { lin, name: XATTR.into(), value, mode: XattrMode::Any },
        Action::LinkTo(to) => Change::Link { lin, parent: find_parent(session, &to).await?, name: last_name(&to) },
        Action::RenameTo(to) => Change::Rename(Rename {
            from_parent: lin,
            from_name: name,
            to_parent: find_parent(session, &to).await?,
            to_name: last_name(&to),
            mode: RenameMode::NoReplace,
        }),
        Action::Remove(FileKind::Directory) => Change::Remove { parent: lin, name, expect: Removal::Directory },
        Action::Remove(_) => Change::Remove { parent: lin, name, expect: Removal::NotDirectory },
    };
    session.execute_one("edit the tree", change).await.map(drop)
}

async fn create(session: &Session, parent: Lin, name: Name, inode: Inode) -> Result<(), ClientError> {
    let new = NewInode { mtime: inode.mtime.map(timestamp), ..NewInode::new(inode.kind, inode.mode) };
    if inode.kind != FileKind::File {
        let create = Create::new(parent, name, NewInode { target: inode.content, ..new });
        return session.execute_one("edit the tree", Change::Create(create)).await.map(drop);
    }
    let mut writer = session.write_file(Create { replace: true, ..Create::new(parent, name, new) });
    Box::pin(writer.write(0, &inode.content)).await?;
    Box::pin(writer.finish()).await.map(drop)
}

/// Clones a file into the staging directory, and returns the clone's entry.
async fn stage_clone(session: &Session, source: &Path, mtime: i64) -> Result<(Lin, Name), ClientError> {
    let (parent, name) = (find(session, STAGING.as_ref()).await?, crate::workloads::name(&session.id().to_string()));
    let inode = NewInode { mtime: Some(timestamp(mtime)), ..NewInode::new(FileKind::File, 0o644) };
    session.clone_file(find(session, source).await?, None, Create::new(parent, name.clone(), inode)).await?;
    Ok((parent, name))
}

async fn find(session: &Session, path: &Path) -> Result<Lin, ClientError> {
    let names: Vec<_> = path.iter().skip(1).map(|name| last_name(name.as_ref())).collect();
    let steps = session.client().lookup(Lin::ROOT, &names, None).await?;
    assert_eq!(steps.len(), 1 + names.len(), "{} is missing", path.display());
    Ok(steps.last().map_or(Lin::ROOT, |step| step.lin))
}

async fn find_parent(session: &Session, path: &Path) -> Result<Lin, ClientError> {
    find(session, path.parent().expect("the root is not edited")).await
}

fn last_name(path: &Path) -> Name {
    crate::workloads::name(&path.file_name().expect("the path has a name").to_string_lossy())
}

const fn timestamp(seconds: i64) -> Timestamp {
    Timestamp { seconds, nanoseconds: 0 }
}
