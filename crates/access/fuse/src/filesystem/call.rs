//! Running a request: for whom, on which thread, and what a signal does to it.
//!
//! A request starts on the FUSE thread, where one that needs only caches also ends. Any other continues as a task.
//!
//! A [signal](super::signals) can make the request fail early, but the operation itself is never cancelled: it runs to its end,
//! as it would after a timeout.

use std::sync::Arc;
use std::time::Duration;

use fuser::RequestId;
use nix::unistd::{Pid, getpgid, getsid};
use quick_cache::sync::Cache;
use runtime::{Clock, Shutdown};
use rustix::io::Errno;
use tokio::time::Instant;
use types::{Credentials, Protocol};
use vfs::{Job, Program, Relay, Requester, Result};

use super::signals::{until_killed, until_stuck};
use super::{Filesystem, State};

/// A request that is about to run.
pub(super) struct Call {
    pub(super) state: Arc<State>,
    id: RequestId,
    thread: u32,
    program: Program,
    pub(super) job: Option<Job>,
    /// `None` for an unrestricted request.
    requester: Option<Requester>,
    /// Whether it fails with `EACCES` instead of running.
    is_refused: bool,
    /// The error for an interrupted request.
    interrupted: Errno,
    /// Whether any signal interrupts it, rather than only a fatal one.
    pub(super) is_lock_wait: bool,
    /// Cancelled as soon as a signal interrupts it. An operation that can end early without harm should do so then.
    pub(super) interrupt: Shutdown,
}

impl Filesystem {
    /// Acts for the process that made the system call. A file server that acts for none of its clients is squashed in every export,
    /// because Samba repeats a refused removal as root. Without an export, the request is only attributed to the process's UID.
    pub(super) fn caller(&self, request: &fuser::Request) -> Call {
        let Some(export) = self.0.export.clone() else {
            let relay = Relay { protocol: Protocol::Native, uid: request.uid(), address: None, is_confined: false };
            return self.call(request, Some(Requester::attributed(relay)));
        };
        let credentials = if self.is_server_itself(request) { Credentials::NOBODY } else { self.credentials(request) };
        // The mount admitted other users on the premise that the cluster tells them apart.
        let is_refused = self.0.vfs.is_newly_pinned() && credentials.uid != rustix::process::geteuid().as_raw();
        let relay = self.relay(request);
        if let Some(uid) = relay.and_then(|relay| relay.uid).filter(|_| !self.is_server_itself(request)) {
            self.0.groups.of_accounts.insert(uid, credentials.clone());
        }
        let requester = Requester { export, credentials, relay, caller: None };
        Call { is_refused, ..self.call(request, Some(requester)) }
    }

    pub(super) fn credentials(&self, request: &fuser::Request) -> Credentials {
        let process = Process::of(request);
        if self.0.is_for_server { self.0.groups.credentials_of(process) } else { process.credentials() }
    }

    /// Returns the client for which a file server makes a request.
    fn relay(&self, request: &fuser::Request) -> Option<Relay> {
        let clients = self.0.clients.as_ref()?;
        let Process { uid, thread, .. } = Process::of(request);
        let uid = match uid {
            0 if self.is_server_itself(request) => None,
            0 => clients.account(thread),
            uid => Some(uid),
        };
        Some(clients.relay(thread, uid))
    }

    /// Like [`Self::caller`], for a request that concerns only the attributes of an inode. A file server itself is unrestricted here: it
    /// sets Windows ACLs as root once it has checked them, and lets others than the owner set times. It reaches no inode but
    /// those that a confined request has found.
    pub(super) fn caller_or_server(&self, request: &fuser::Request) -> Call {
        if !self.is_server_itself(request) {
            return self.caller(request);
        }
        self.call(request, self.relay(request).map(Requester::attributed))
    }

    /// A client that a file server lets act as root keeps its own group, which is never 0.
    fn is_server_itself(&self, request: &fuser::Request) -> bool {
        self.0.is_for_server && request.uid() == Some(0) && request.gid() == Some(0)
    }

    /// Acts for the process that opened a file. Its descriptor may have been passed on, and the kernel writes pages back in
    /// nobody's name.
    ///
    /// A file server's open files are unrestricted. Its clients keep the access that they opened a file with, and it must be able to
    /// release their locks after the export has been deleted, because its session lives on. The requests are still attributed to the opener.
    pub(super) fn opener(&self, request: &fuser::Request, handle: fuser::FileHandle) -> Call {
        let file = self.0.files.get(handle).ok();
        let opener = file.and_then(|file| file.handle.opener().cloned());
        self.call(request, if self.0.is_for_server { opener.and_then(Requester::unconfined) } else { opener })
    }

    /// Acts for the opener of a file if a request for its attributes has a handle.
    pub(super) fn opener_or_caller(&self, request: &fuser::Request, handle: Option<fuser::FileHandle>) -> Call {
        handle.map_or_else(|| self.caller_or_server(request), |handle| self.opener(request, handle))
    }

    /// A file server's processes share one session. Outside the mount's PID namespace, threads and sessions have the ID 0.
    fn program(&self, Process { uid, thread, .. }: Process) -> Program {
        let thread = (thread != 0 && !self.0.is_for_server).then(|| Pid::from_raw(thread.cast_signed()));
        let session = thread.and_then(|thread| getsid(Some(thread)).ok()).map(Pid::as_raw);
        session.filter(|id| *id != 0).map_or(Program::User(uid), Program::Session)
    }

    /// All threads outside the mount's PID namespace count as one job.
    fn job(&self, thread: u32) -> Option<Job> {
        let thread = (thread != 0).then(|| Pid::from_raw(thread.cast_signed()));
        let group = || thread.and_then(|thread| getpgid(Some(thread)).ok()).map_or(0, Pid::as_raw);
        (!self.0.is_for_server).then(|| Job(group()))
    }

    fn call(&self, request: &fuser::Request, requester: Option<Requester>) -> Call {
        Call {
            state: Arc::clone(&self.0),
            id: request.request_id(),
            thread: request.pid(),
            program: self.program(Process::of(request)),
            job: self.job(request.pid()),
            requester,
            is_refused: false,
            interrupted: Errno::INTR,
            is_lock_wait: false,
            interrupt: Shutdown::new(),
        }
    }
}

impl Call {
    /// Marks a request that may take effect after it has been interrupted. `EINTR` would invite the program to repeat it.
    ///
    /// A change must be attributed to a user, even if the kernel's caches have answered all of that user's requests so far.
    pub(super) fn changing(mut self) -> Self {
        self.interrupted = Errno::IO;
        if let Some(clients) = &self.state.clients
            && let Some(Requester { relay: Some(relay), .. }) = &mut self.requester
            && relay.uid.is_none()
        {
            relay.uid = clients.account(self.thread);
        }
        self
    }

    /// Runs a function that does not wait.
    pub(super) fn now<T>(&self, work: impl FnOnce() -> T) -> T {
        let _context = self.state.runtime.enter();
        Requester::scope_sync(self.requester.clone(), work)
    }

    /// Runs an operation and calls `respond` once, with its result or with the error for an interruption. The result of an
    /// interrupted operation is dropped.
    pub(super) fn run<T: Send>(
        self,
        operation: impl Future<Output = Result<T>> + Send + 'static,
        respond: impl FnOnce(&Arc<State>, Result<T>) + Send + 'static,
    ) {
        let Self { state, id, thread, program, job, requester, is_refused, interrupted, is_lock_wait, interrupt } =
            self;
        let runtime = state.runtime.clone();
        let _context = runtime.enter();
        if is_refused {
            return respond(&state, Err(Errno::ACCESS.into()));
        }
        let mut operation = Box::pin(program.scope(Job::scope(job, Requester::scope_of(requester, operation))));
        let tasks = state.tasks.clone();
        let request = async move {
            let interruption = async {
                let signal = Shutdown::new();
                state.waiting.lock().insert(id, signal.clone());
                signal.cancelled().await;
                if !is_lock_wait {
                    until_killed(thread).await;
                }
                interrupt.cancel();
                until_stuck(|| state.vfs.is_connected()).await;
                tracing::warn!(thread, "a signal has interrupted a system call that was waiting for the cluster");
            };
            let result = tokio::select! {
                biased;
                result = &mut operation => Some(result),
                _ = state.abandoned.unless_cancelled(interruption) => None,
            };
            state.waiting.lock().remove(&id);
            let is_interrupted = result.is_none();
            let result = result.unwrap_or_else(|| Err(interrupted.into()));
            respond(&state, result.inspect_err(|error| log_io_error(*error, thread)));
            if is_interrupted {
                drop(operation.await);
            }
        };
        tasks.start("request", Box::pin(request));
    }
}

/// Logs a request's error if it is `EIO`, which tells the program nothing about the cause.
pub(super) fn log_io_error(error: vfs::Error, thread: u32) {
    if error.0 == Errno::IO {
        let status = ThreadStatus::read(thread);
        tracing::error!(program = status.field("Name"), thread, "a system call has failed with EIO");
    }
}

/// The thread that made a system call.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Process {
    pub uid: u32,
    pub gid: u32,
    /// 0 if it is outside the mount's PID namespace.
    pub thread: u32,
}

impl Process {
    pub(super) fn of(request: &fuser::Request) -> Self {
        // The IDs are missing only in ID-mapped mounts, which are not enabled.
        const NOBODY: u32 = 65_534;
        Self { uid: request.uid().unwrap_or(NOBODY), gid: request.gid().unwrap_or(NOBODY), thread: request.pid() }
    }

    pub(super) fn credentials(self) -> Credentials {
        let mut credentials = Credentials::new(self.uid, self.gid);
        if !credentials.is_root() {
            credentials.groups = supplementary_groups(self.thread);
        }
        credentials
    }
}

/// The credentials of a file server's threads, which cost more to read than most requests to answer. Unlike other programs, the
/// server changes a thread's groups only together with its user.
pub(super) struct RecentGroups {
    of_threads: Cache<Process, (Instant, Credentials)>,
    /// Those of each account's latest request, by its UID.
    of_accounts: Cache<u32, Credentials>,
}

impl RecentGroups {
    const THREADS_MAX: usize = 1024;
    /// Too short for the ID of a thread to be reused.
    const TTL: Duration = Duration::from_millis(100);

    pub(super) fn new() -> Self {
        Self { of_threads: Cache::new(Self::THREADS_MAX), of_accounts: Cache::new(Self::THREADS_MAX) }
    }

    /// Returns the credentials with which the server acts for an account. The cluster may not know a new user's groups yet.
    pub(super) fn of_account(&self, uid: u32) -> Credentials {
        self.of_accounts.get(&uid).unwrap_or_else(|| Credentials::new(uid, Credentials::NOBODY.gid))
    }

    fn credentials_of(&self, process: Process) -> Credentials {
        let now = Clock::real().now();
        if let Some((_, credentials)) = self.of_threads.get(&process).filter(|(expires, _)| now < *expires) {
            return credentials;
        }
        let credentials = process.credentials();
        self.of_threads.insert(process, (now + Self::TTL, credentials.clone()));
        credentials
    }
}

/// FUSE requests carry only the effective group. A thread in another PID namespace appears to have no others.
fn supplementary_groups(thread: u32) -> Vec<u32> {
    let status = ThreadStatus::read(thread);
    let groups = status.field("Groups").split_whitespace();
    groups.filter_map(|group| group.parse().ok()).take(Credentials::GROUPS_MAX).collect()
}

/// The text of `/proc/TID/status`, which is empty if the mount cannot see the thread.
pub(super) struct ThreadStatus(pub(super) String);

impl ThreadStatus {
    #[expect(clippy::disallowed_methods, reason = "the kernel generates this file, and FUSE is never simulated")]
    pub(super) fn read(thread: u32) -> Self {
        let bytes = std::fs::read(format!("/proc/{thread}/status")).unwrap_or_default();
        // The thread's name need not be UTF-8.
        Self(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// Returns the value of a field, or an empty string if it is missing.
    pub(super) fn field(&self, name: &str) -> &str {
        self.0.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).unwrap_or_default().trim()
    }
}
