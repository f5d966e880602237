//! Tells the callers of a mount apart, so that the loss of a lock stops only those that may rely on it.

tokio::task_local! {
    static CURRENT: Program;
    static JOB: Option<Job>;
}

/// The processes that may rely on each other's locks, as a script relies on `flock(1)`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Program {
    /// Those of one process session (`getsid(2)`), such as a terminal, a service or a cron job.
    Session(i32),
    /// Those of one user whose sessions are unknown.
    User(u32),
}

impl Program {
    /// Runs a future whose calls are all made by this program.
    pub fn scope<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, work)
    }

    /// Returns the program that the current task works for. All callers without one count as the same.
    pub(crate) fn current() -> Option<Self> {
        CURRENT.try_with(|program| *program).ok()
    }
}

/// A process group (`getpgid(2)`): one command of an interactive shell, or a script with all its commands. The loss of a name
/// stops only a job, because most names are never released, and a [`Program`] may be a whole terminal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Job(pub i32);

impl Job {
    /// Runs a future whose calls are all made by `job`.
    pub fn scope<F: Future>(job: Option<Self>, work: F) -> impl Future<Output = F::Output> {
        JOB.scope(job, work)
    }

    /// Returns the job that the current task works for. The clients of a server have none.
    pub(crate) fn current() -> Option<Self> {
        JOB.try_with(|job| *job).ok().flatten()
    }
}
