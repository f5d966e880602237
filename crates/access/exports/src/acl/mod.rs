//! Reads and changes POSIX ACLs on behalf of an admin (docs/permissions.md).
//!
//! A file's ACLs and mode change in separate commits, in an order in which no entry gains a permission that it has neither
//! before nor afterwards. Repeating an edit completes one that was interrupted.

mod edit;
pub mod export;
mod job;
pub mod moves;
mod path;
pub mod report;
mod restricted;

use std::collections::VecDeque;
use std::sync::Arc;

use namespace::View;
use types::{
    Action, Author, Change, Directory, ErrorKind, Operation, OperationError, Origin, Outcome, Principal, RecordUpdate,
    Request,
};

pub use self::edit::{Acls, Edit, NewOwner, entry};
pub use self::job::{EditTree, is_personal};
pub use self::path::Walk;
pub use self::restricted::Audience;
use crate::{ExportContext, Result};

/// The result of each of several operations.
type Outcomes = Vec<Result<Outcome, OperationError>>;

/// Runs `read` on a linearizable view and its users and groups. If it reports that a client holds a lease, and so may
/// have buffered changes, that lease is recalled and `read` runs again.
pub async fn read<T: Send + 'static>(
    context: &ExportContext,
    read: impl Fn(&View, Arc<Directory>) -> Result<T> + Clone + Send + Sync + 'static,
) -> Result<T> {
    let state = context.state.clone();
    let read = move |view: View| read(&view, state.directory(&view)?);
    Box::pin(context.state.recalling(|| context.state.read(read.clone()))).await
}

/// Records `summary` in the audit log, and then commits the changes to one file's ACLs and mode in order.
pub async fn change_file(
    context: &ExportContext,
    principal: Principal,
    summary: String,
    changes: Vec<Change>,
) -> Result<()> {
    context.state.propose_for(principal, RecordUpdate::default().audited(Action::SetAcl, summary).into()).await?;
    commit(context, vec![changes]).await?.pop().map_or(Ok(()), |rejection| Err(rejection.error.into()))
}

/// The reason why a file has not been changed completely.
struct Rejection {
    /// The index of the file in the list that was passed to `commit`.
    index: usize,
    error: OperationError,
}

/// Commits a list of changes for each of several files, and returns the rejections. A file's changes are committed in
/// order, and end at the first rejection, because a new ACL mask must not apply to the old entries. Files and
/// attributes that have been removed meanwhile are ignored.
async fn commit(context: &ExportContext, files: Vec<Vec<Change>>) -> Result<Vec<Rejection>> {
    let mut files: Vec<_> = files.into_iter().map(VecDeque::from).collect();
    let mut rejections = Vec::new();
    loop {
        let next = files.iter_mut().enumerate().filter_map(|(index, file)| Some((index, file.pop_front()?)));
        let (indexes, changes): (Vec<_>, Vec<_>) = next.unzip();
        if changes.is_empty() {
            return Ok(rejections);
        }
        for (index, result) in indexes.into_iter().zip(propose(context, changes).await?) {
            if let Some(error) = result.err().filter(|error| error.kind() != ErrorKind::NotFound) {
                rejections.push(Rejection { index, error });
                if let Some(file) = files.get_mut(index) {
                    file.clear();
                }
            }
        }
    }
}

/// Proposes changes with this node as their author. They name an origin, because the file audit begins with the first
/// change that has one: without it, creating a new cluster's first export would leave a gap in that audit.
async fn propose(context: &ExportContext, changes: Vec<Change>) -> Result<Outcomes> {
    propose_from(context, Origin::INTERNAL, changes.into_iter().map(Operation::Change).collect()).await
}

/// Proposes operations with this node as their author, which the file audit attributes to `origin`.
pub async fn propose_from(context: &ExportContext, origin: Origin, operations: Vec<Operation>) -> Result<Outcomes> {
    let node = context.state.node;
    let author = Author { principal: Principal::Node(node), node, request_id: None, origin: Some(origin) };
    let request = |operation| Request { key: None, author: Some(author.clone()), operation };
    let requests: Vec<_> = operations.into_iter().map(request).collect();
    context.files.metadata_space.check(&requests)?;
    context.state.propose_all(requests).await
}
