//! Reads and changes POSIX ACLs on behalf of an admin (docs/permissions.md).
//!
//! A file's ACLs and mode change in separate commits, in an order in which no entry gains a permission that it has neither
//! before nor afterwards. Repeating an edit completes one that was interrupted.

mod edit;
pub mod export;
mod job;
mod path;
pub mod report;

use std::collections::VecDeque;

use cluster::ClusterError;
use namespace::View;
use types::{Action, Change, ErrorKind, Lin, Operation, OperationError, Principal, RecordUpdate, Request};

pub use self::edit::{Acls, Edit};
pub use self::job::EditTree;
pub use self::path::Walk;
use crate::daemon::Member;

/// Performs a linearizable read, and recalls the leases that it reports.
pub async fn read<T: Send + 'static>(
    member: &Member,
    read: impl Fn(&View) -> Result<T, ClusterError> + Clone + Send + Sync + 'static,
) -> Result<T, ClusterError> {
    let read = move |view: View| read(&view);
    Box::pin(member.state.recalling(|| member.state.read(read.clone()))).await
}

/// Makes the changes to one file, and records `summary` in the audit log first.
pub async fn change_file(
    member: &Member,
    principal: Principal,
    summary: String,
    changes: Vec<Change>,
) -> Result<(), ClusterError> {
    member.state.propose_for(principal, RecordUpdate::default().audited(Action::SetAcl, summary).into()).await?;
    commit(member, vec![changes]).await?.pop().map_or(Ok(()), |rejection| Err(rejection.error.into()))
}

/// The reason why a file has not been changed completely.
struct Rejection {
    /// The file's position among those to change.
    index: usize,
    error: OperationError,
}

/// Commits the changes of each file in order, and stops at its first rejection: a new mask must not apply to the old entries.
/// Ignores files and attributes that have been removed meanwhile.
async fn commit(member: &Member, files: Vec<Vec<Change>>) -> Result<Vec<Rejection>, ClusterError> {
    let mut files: Vec<_> = files.into_iter().map(VecDeque::from).collect();
    let mut rejections = Vec::new();
    loop {
        let next = files.iter_mut().enumerate().filter_map(|(index, file)| Some((index, request(file.pop_front()?))));
        let (indexes, requests): (Vec<_>, Vec<_>) = next.unzip();
        if requests.is_empty() {
            return Ok(rejections);
        }
        member.metadata_space.check(&requests)?;
        for (index, result) in indexes.into_iter().zip(member.state.propose_all(requests).await?) {
            if let Some(error) = result.err().filter(|error| error.kind() != ErrorKind::NotFound) {
                rejections.push(Rejection { index, error });
                if let Some(file) = files.get_mut(index) {
                    file.clear();
                }
            }
        }
    }
}

fn request(change: Change) -> Request {
    Request { key: None, author: None, operation: Operation::Change(change) }
}

fn has_entries(view: &View, directory: Lin) -> Result<bool, ClusterError> {
    Ok(!view.read_directory(directory, None, 1)?.is_empty())
}
