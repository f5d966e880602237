//! The credentials with which each request runs in the mount of an export.

use std::sync::Arc;

use runtime::OnError;
use types::Credentials;
use vfs::Requester;

use super::{Filesystem, State};

/// Runs a request on behalf of a process.
pub(super) struct Caller<'a> {
    filesystem: &'a Filesystem,
    /// `None` outside an export.
    requester: Option<Requester>,
    /// The thread whose supplementary groups have yet to be added.
    thread: Option<u32>,
}

impl Filesystem {
    /// Acts for the process that made the system call.
    pub(super) fn caller(&self, request: &fuser::Request) -> Caller<'_> {
        let credentials = Credentials::new(request.uid(), request.gid());
        let thread = (!credentials.is_root()).then(|| request.pid());
        let requester = self.0.vfs.export().map(|export| Requester { export: export.to_owned(), credentials });
        Caller { filesystem: self, requester, thread }
    }

    /// Acts for the process that opened a file. Its descriptor may have been passed on, and the kernel writes pages back in
    /// nobody's name.
    pub(super) fn opener(&self, handle: fuser::FileHandle) -> Caller<'_> {
        let file = self.0.vfs.export().and_then(|_| self.0.files.get(handle).ok());
        Caller { filesystem: self, requester: file.and_then(|file| file.opener().cloned()), thread: None }
    }
}

impl Caller<'_> {
    /// Runs a request as a task.
    pub(super) fn spawn<F: Future<Output = ()> + Send + 'static>(self, request: impl FnOnce(Arc<State>) -> F) {
        let Self { filesystem: Filesystem(state), mut requester, thread } = self;
        let request = Box::pin(request(Arc::clone(state)));
        let _context = state.runtime.enter();
        state.tasks.spawn("request", OnError::Log, async move {
            if let (Some(requester), Some(thread)) = (&mut requester, thread) {
                requester.credentials.groups = runtime::blocking(move || supplementary_groups(thread)).await;
            }
            Requester::scope_of(requester, request).await;
        });
    }
}

/// FUSE requests carry only the effective group. A thread in another PID namespace appears to have no others.
fn supplementary_groups(thread: u32) -> Vec<u32> {
    let status = std::fs::read_to_string(format!("/proc/{thread}/status")).unwrap_or_default();
    let groups = status.lines().find_map(|line| line.strip_prefix("Groups:")).unwrap_or_default();
    groups.split_whitespace().filter_map(|group| group.parse().ok()).take(Credentials::GROUPS_MAX).collect()
}
