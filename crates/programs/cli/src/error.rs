//! The CLI's error type and its mapping to exit codes and JSON error codes.

use std::io;
use std::path::{Path, PathBuf};

use client::{ClientError, FilePath, PathError};
use repo::{KitError, RepoError};
use restore::{RestoreError, TargetError};
use runtime::FileError;
use site::SiteError;
use thiserror::Error;
use types::problem::{Problem, Remedy, Span};
use types::{Epoch, ErrorKind, plural, text};
use wire::{ErrorCode, Failure};

use crate::exit::{Exit, Signal};

/// A result whose error is a [`CliError`], unless it names another.
pub type Result<T, E = CliError> = std::result::Result<T, E>;

/// An error that fails a command.
#[derive(Debug, Error)]
pub enum CliError {
    /// A request to the cluster failed.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// None of the selected endpoints accepts a connection.
    #[error("{source}; {advice}")]
    Unreachable { source: Box<ClientError>, advice: &'static str },
    /// The certificate of the selected context has expired, by this machine's clock.
    #[error(
        "the certificate of context {context} expired at {expired}: ask an administrator to run `holdfast user renew`, \
         after extending the account if it has ended"
    )]
    CertificateExpired { context: String, expired: String },
    /// An error prefixed with the path or resource that it concerns.
    #[error("{path}: {}", without_action(source))]
    At { path: String, source: Box<CliError> },
    /// I/O on one of the CLI's own files, such as the configuration.
    #[error(transparent)]
    File(#[from] FileError),
    /// Writing to the local target directory failed.
    #[error(transparent)]
    Target(#[from] TargetError),
    #[error(transparent)]
    Repository(#[from] RepoError),
    /// The newest backup is lost and no older one was selected.
    #[error("{source}; use --backup {readable} for the newest readable backup")]
    NewestLost { source: RepoError, readable: Epoch },
    /// A table is damaged and `--rebuild-tables` was not given.
    #[error("{source}; use --rebuild-tables to rebuild the table from the data objects")]
    DamagedTable { source: RepoError },
    /// The repository at a site's URL is not the one registered in the cluster.
    #[error(
        "{url} holds repository {found}, but the site's repository is {expected}: check what is mounted or stored there"
    )]
    OtherRepository { url: String, found: types::RepositoryId, expected: types::RepositoryId },
    /// A private key or signing request could not be read or generated.
    #[error(transparent)]
    Key(#[from] auth::PkiError),
    #[error(transparent)]
    Mount(#[from] fuse::MountError),
    #[error(transparent)]
    Restore(#[from] RestoreError),
    #[error(transparent)]
    Site(#[from] SiteError),
    /// A recovery kit is invalid.
    #[error("{}: {source}", file.display())]
    Kit { file: PathBuf, source: KitError },
    /// A check found damage, which has already been printed.
    #[error("check found {}; see above", plural(*findings, "error"))]
    DamageFound { findings: u64 },
    /// I/O on one of the user's files.
    #[error("cannot {action} {}: {source}", path.display())]
    Local { action: &'static str, path: PathBuf, source: io::Error },
    #[error("invalid configuration {}: {reason}", file.display())]
    Configuration { file: PathBuf, reason: String },
    #[error(
        "no cluster selected: use --socket or --context, or create a context with `holdfast cluster init` ({} has no \
         current context); on a node, check that holdfastd is running",
        file.display()
    )]
    NoCluster { file: PathBuf },
    /// A usage error that clap cannot detect.
    #[error("{message}")]
    Usage { message: String },
    /// Like `Usage`, with remedies.
    #[error("{0}")]
    Advised(Problem),
    /// A named resource does not exist.
    #[error("{what} {name:?} not found")]
    NotFound { what: &'static str, name: String },
    /// Nothing matches the selection.
    #[error("no {what}")]
    NoMatch { what: String },
    #[error("{what} {name:?} already exists: {advice}")]
    Exists { what: &'static str, name: String, advice: &'static str },
    #[error(
        "site {site:?} is in use by these policies: {policies}; delete them with `holdfast policy delete` or move \
         them with `holdfast policy update --site`"
    )]
    SiteInUse { site: String, policies: String },
    /// A drain ended or stopped making progress before it was complete.
    #[error("{subject} is not drained: {reason}")]
    NotDrained { subject: String, reason: String },
    /// Another cluster has fenced this one during its promotion.
    #[error("another cluster has been promoted at the same time, so this one remains a standby, and follows it")]
    PromotionLost,
    /// Some items failed. Each failure has already been printed.
    #[error("{} failed; see above", plural(*failed, what))]
    Partial { failed: u64, what: &'static str },
    #[error("cannot tier all of {path}: {reason}")]
    NotTiered { path: String, reason: String },
    #[error(
        "cannot defragment all of {path}: {} could not be read: run `holdfast status` to see why",
        plural(*blocks, "block")
    )]
    NotDefragmented { path: String, blocks: u64 },
    /// Every upload failure was caused by a quota. Each has already been printed.
    #[error("{} could not be written: quota exceeded", plural(*failed, "file"))]
    OverQuota { failed: u64 },
    /// Every restore failure was caused by repository damage. Each has already been printed.
    #[error(
        "{} could not be restored because the repository is damaged: run `holdfast repo check` for details",
        plural(*failed, "path")
    )]
    Damaged { failed: u64 },
    /// A recovery has left out files, which have already been printed.
    #[error("{advice}")]
    IncompleteRecovery { advice: Problem, is_damage: bool },
    /// Some files need objects in an offline storage class, which have already been printed.
    #[error(
        "{} could not be restored because {} archived: restore again with --thaw --overwrite",
        plural(*failed, "path"), if *objects == 1 { "1 object is".to_owned() } else { format!("{objects} objects are") }
    )]
    Archived { failed: u64, objects: usize },
    /// A check or a drill has no result, because it could not read the data.
    #[error(
        "archived data cannot be tested: thaw it first, or try some files with `holdfast restore --thaw --path PATH`"
    )]
    ArchivedData,
    /// The newest recovery point needs such objects before its files are even known.
    #[error(
        "the journal after backup {epoch} is archived: run `holdfast restore --thaw`, or pass `--backup {epoch}` for the \
         files as of {time}"
    )]
    ArchivedJournal { epoch: Epoch, time: String },
    /// A backup lacks files that could not be read.
    #[error("the backup is partial: {} could not be read; {advice}", plural(*files, "file"))]
    PartialBackup { files: u64, advice: &'static str },
    /// A run made fewer copies than its policy requires.
    #[error("the backup has only {made} of {required} copies: {reason}")]
    TooFewCopies { made: usize, required: usize, reason: Problem },
    /// A job failed or was cancelled.
    #[error("job {job} {outcome}")]
    Job { job: String, outcome: Problem, kind: ErrorKind },
    /// `status` found problems, which it has printed.
    #[error("attention needed: {subjects}")]
    Unhealthy { subjects: String },
    /// A passphrase or password is unusable. `what` names it, or its file.
    #[error("cannot read {what}: {reason}")]
    Passphrase { what: String, reason: &'static str },
    #[error("cannot read the {noun}: no terminal to prompt on; use {option} or ${variable}")]
    NoTerminal { noun: &'static str, option: &'static str, variable: &'static str },
    #[error("{} cannot use the site; see above", plural(*failed as u64, "node"))]
    SiteUnusable { failed: usize },
    /// SIGINT or SIGTERM was received.
    #[error("{}", if *signal == Signal::Interrupt { "interrupted" } else { "terminated" })]
    Stopped { signal: Signal },
    /// The reader closed standard output. This is not reported as a failure.
    #[error("standard output is closed")]
    OutputClosed,
    #[error("cannot write to standard output: {source}")]
    Output { source: io::Error },
    /// The async runtime or the signal handlers could not be set up.
    #[error("cannot start: {source}")]
    Start { source: io::Error },
}

impl CliError {
    /// Creates a usage error.
    pub fn usage(message: impl ToString) -> Self {
        Self::Usage { message: message.to_string() }
    }

    /// Creates an error for an I/O operation on one of the user's files.
    pub fn local(action: &'static str, path: &Path, source: impl Into<io::Error>) -> Self {
        Self::Local { action, path: path.to_owned(), source: source.into() }
    }

    /// Returns a closure that prefixes cluster errors with `path`, since the cluster identifies files only by LIN.
    pub fn at<E: Into<Self>>(path: &FilePath) -> impl FnOnce(E) -> Self + use<E> {
        let path = path.to_string();
        move |error| match error.into() {
            Self::Client(
                error @ (ClientError::Rejected { .. }
                | ClientError::Damaged { .. }
                | ClientError::BadExtent { .. }
                | ClientError::CloneConflict { .. }
                | ClientError::NotAFile { .. }),
            ) => Self::At { path, source: Box::new(error.into()) },
            error => error,
        }
    }

    /// Returns the exit status for this error.
    pub fn exit(&self) -> Exit {
        self.classify().0
    }

    /// Returns the stable error code used in JSON output.
    pub fn code(&self) -> ErrorCode {
        self.classify().1
    }

    /// Returns the error with its code, the things that it names, and its remedies.
    pub fn explain(&self) -> Problem {
        let problem = match self {
            Self::Client(error) => error.explain(),
            Self::At { path, source } => match source.as_ref() {
                Self::Client(ClientError::Rejected { failure, .. }) => Problem::from(failure.clone()),
                error => error.explain(),
            }
            .context(Span::path(path)),
            Self::Target(error) => error.explain(),
            Self::Repository(error) => error.explain(),
            Self::Restore(error) => error.explain(),
            Self::Site(error) => error.explain(),
            Self::NewestLost { source, .. } | Self::DamagedTable { source } => {
                Problem::opaque(self.to_string()).with_remedies(source.explain().remedies)
            }
            Self::OverQuota { .. } => Problem::opaque(self.to_string()).remedy(Remedy::list_quotas()),
            Self::Advised(advice) | Self::IncompleteRecovery { advice, .. } => advice.clone(),
            Self::TooFewCopies { made, required, reason } => {
                reason.clone().context(text!("the backup has only {} of {} copies", *made, *required))
            }
            Self::Job { job, outcome, .. } => {
                Problem { text: text!("job {} {}", Span::job(job), outcome.text.clone()), ..outcome.clone() }
            }
            _ => Problem::opaque(self.to_string()),
        };
        let remedies = if problem.remedies.is_empty() { self.usual_remedies() } else { problem.remedies };
        Problem { code: self.code().to_string(), text: problem.text, remedies }
    }

    /// Returns what helps with this kind of error, for one whose source has given no advice.
    fn usual_remedies(&self) -> Vec<Remedy> {
        match self {
            Self::At { source, .. } => match source.as_ref() {
                Self::Client(ClientError::Rejected { failure, .. }) => remedies_for_file(failure),
                _ => Vec::new(),
            },
            Self::Client(ClientError::Rejected { failure, .. }) => remedies_for_request(failure),
            Self::NotFound { what, .. } => listing(what).into_iter().collect(),
            _ => Vec::new(),
        }
    }

    /// Returns the error as a warning, which keeps its remedies and says what follows from it.
    pub(crate) fn warning(&self, consequence: impl Into<Problem>) -> Problem {
        Problem::join([self.explain(), consequence.into()], "; ")
    }

    fn classify(&self) -> (Exit, ErrorCode) {
        match self {
            Self::Client(error) => (error.kind().into(), error.code()),
            Self::Unreachable { source, .. } => (source.kind().into(), source.code()),
            Self::CertificateExpired { .. } => (Exit::Denied, ErrorCode::CertificateExpired),
            Self::At { source, .. } => source.classify(),
            Self::File(error) => (exit_of(error.io_kind()), ErrorCode::File),
            Self::Local { source, .. } => (exit_of(source.kind()), ErrorCode::File),
            Self::Target(error) => (error.kind().into(), ErrorCode::Target),
            Self::Repository(source) | Self::NewestLost { source, .. } | Self::DamagedTable { source } => {
                (exit_of_repository(source), ErrorCode::Repository)
            }
            Self::OtherRepository { .. } => (Exit::Conflict, ErrorCode::OtherRepository),
            Self::Restore(RestoreError::Repository(error)) => (exit_of_repository(error), ErrorCode::Restore),
            Self::Restore(error) => (error.kind().into(), ErrorCode::Restore),
            Self::Key(error) => (error.kind().into(), ErrorCode::Key),
            Self::Site(error) => (error.kind().into(), ErrorCode::Site),
            Self::Mount(_) => (Exit::Failed, ErrorCode::Mount),
            Self::Kit { .. } => (Exit::Usage, ErrorCode::Kit),
            Self::DamageFound { .. } => (Exit::DamageFound, ErrorCode::DamageFound),
            Self::Configuration { .. } => (Exit::Usage, ErrorCode::Configuration),
            Self::NoCluster { .. } => (Exit::Usage, ErrorCode::NoContext),
            Self::Usage { .. } | Self::Advised(_) => (Exit::Usage, ErrorCode::Usage),
            Self::NotFound { .. } | Self::NoMatch { .. } => (Exit::NotFound, ErrorCode::NoRecord),
            Self::Exists { .. } => (Exit::Conflict, ErrorCode::RecordExists),
            Self::SiteInUse { .. } => (Exit::Conflict, ErrorCode::SiteInUse),
            Self::NotDrained { .. } => (Exit::Conflict, ErrorCode::NotDrained),
            Self::PromotionLost => (Exit::Conflict, ErrorCode::Restore),
            Self::Partial { .. } | Self::NotDefragmented { .. } | Self::IncompleteRecovery { is_damage: false, .. } => {
                (Exit::Failed, ErrorCode::Partial)
            }
            Self::NotTiered { .. } => (Exit::Conflict, ErrorCode::NotTiered),
            Self::PartialBackup { .. } => (Exit::PartialBackup, ErrorCode::PartialBackup),
            Self::Damaged { .. } | Self::IncompleteRecovery { is_damage: true, .. } => {
                (Exit::Corrupt, ErrorCode::Damaged)
            }
            Self::Archived { .. } | Self::ArchivedData | Self::ArchivedJournal { .. } => {
                (Exit::Conflict, ErrorCode::Archived)
            }
            Self::OverQuota { .. } => (Exit::OverQuota, ErrorCode::OverQuota),
            Self::Job { kind, .. } => ((*kind).into(), ErrorCode::Job),
            Self::TooFewCopies { .. } => (Exit::Failed, ErrorCode::TooFewCopies),
            Self::Unhealthy { .. } => (Exit::Failed, ErrorCode::Unhealthy),
            Self::Passphrase { .. } | Self::NoTerminal { .. } => (Exit::Usage, ErrorCode::Passphrase),
            Self::SiteUnusable { .. } => (Exit::Unavailable, ErrorCode::SiteUnusable),
            Self::OutputClosed => (Exit::Success, ErrorCode::Output),
            Self::Output { source } => (exit_of(source.kind()), ErrorCode::Output),
            Self::Start { .. } => (Exit::Failed, ErrorCode::Start),
            Self::Stopped { signal: Signal::Interrupt } => (Exit::Interrupted, ErrorCode::Stopped),
            Self::Stopped { signal: Signal::Terminate } => (Exit::Terminated, ErrorCode::Stopped),
        }
    }

    /// Returns whether the error affects only one file, so that a command can continue with the next.
    pub fn is_per_file(&self) -> bool {
        match self {
            Self::Local { .. } | Self::NotTiered { .. } | Self::NotDefragmented { .. } => true,
            Self::Client(ClientError::Rejected { failure, .. }) => !matches!(
                failure.kind,
                ErrorKind::Unavailable | ErrorKind::NotLeader | ErrorKind::NoSpace | ErrorKind::Denied
            ),
            Self::Client(ClientError::Damaged { .. } | ClientError::BadExtent { .. }) => true,
            Self::Client(ClientError::Path(_) | ClientError::NotAFile { .. }) | Self::Usage { .. } => true,
            Self::At { source, .. } => source.is_per_file(),
            Self::Target(error) => error.kind() != ErrorKind::NoSpace,
            _ => false,
        }
    }
}

impl From<PathError> for CliError {
    fn from(error: PathError) -> Self {
        Self::Client(error.into())
    }
}

/// Returns the usual remedies for a failed request about a file.
fn remedies_for_file(failure: &Failure) -> Vec<Remedy> {
    let is_tiered = failure.code == ErrorCode::Site;
    let is_of_block = failure.fields.contains_key("block");
    match failure.kind {
        ErrorKind::Corrupt if is_tiered => vec![Remedy::verify_tiering_site(), Remedy::recall_from_other_site()],
        ErrorKind::Unavailable if is_tiered => vec![Remedy::test_tiering_site()],
        ErrorKind::Corrupt if is_of_block => vec![Remedy::list_damaged_files(), Remedy::heal_lost_data()],
        ErrorKind::Unavailable if is_of_block => vec![Remedy::show_nodes(), Remedy::list_unreadable_files()],
        _ => remedies_for_request(failure),
    }
}

/// Returns the usual remedies for any failed request.
fn remedies_for_request(failure: &Failure) -> Vec<Remedy> {
    let remedy = match failure.code {
        ErrorCode::NoRecord => failure.fields.get("what").map(String::as_str).and_then(listing),
        ErrorCode::NoQuota => Some(Remedy::show_quotas()),
        ErrorCode::AccessDenied => Some(Remedy::check_access()),
        ErrorCode::Transport if failure.is_transient() => Some(Remedy::check_connection()),
        _ => None,
    };
    remedy.into_iter().collect()
}

/// Returns the remedy that lists the resources of a kind, as [`CliError::NotFound`] or the cluster names it.
fn listing(what: &str) -> Option<Remedy> {
    Some(match what {
        "address" => Remedy::list_addresses(),
        "backed-up path" => Remedy::list_backup_files(),
        "disk" => Remedy::list_disks(),
        "group" => Remedy::list_groups(),
        "node" => Remedy::list_nodes(),
        "placement rule" => Remedy::list_placement_rules(),
        "policy" => Remedy::show_policies(),
        "pool" => Remedy::list_pools(),
        "site" => Remedy::show_sites(),
        "snapshot" => Remedy::list_snapshots(),
        _ => return None,
    })
}

/// Gives a wrong key its own exit code, so that scripts can distinguish it from denied access.
fn exit_of_repository(error: &RepoError) -> Exit {
    match error {
        RepoError::WrongPassphrase { .. } | RepoError::WrongKey { .. } | RepoError::NeedsPrivateKey { .. } => {
            Exit::WrongKey
        }
        error => error.kind().into(),
    }
}

/// Formats an error that follows a path, where "cannot ACTION" would repeat the command or the cluster's own message.
fn without_action(error: &CliError) -> String {
    match error {
        CliError::Client(ClientError::Rejected { failure, .. }) => failure.to_string(),
        error => error.to_string(),
    }
}

fn exit_of(kind: io::ErrorKind) -> Exit {
    match kind {
        io::ErrorKind::NotFound => Exit::NotFound,
        io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => Exit::Denied,
        io::ErrorKind::AlreadyExists | io::ErrorKind::DirectoryNotEmpty => Exit::Conflict,
        io::ErrorKind::StorageFull => Exit::NoSpace,
        io::ErrorKind::QuotaExceeded => Exit::OverQuota,
        _ => Exit::Failed,
    }
}

#[cfg(test)]
mod tests {
    use types::Lin;

    use super::*;

    #[test]
    fn unknown_name_advises_the_listing() {
        let local = CliError::NotFound { what: "pool", name: "a".to_owned() };
        let failure = types::OperationError::NoRecord { what: types::RecordKind::Pool, name: "a".to_owned() }.into();
        for error in [local, CliError::Client(ClientError::Rejected { action: "scrub", failure })] {
            assert_eq!(error.explain().remedies, [Remedy::list_pools()]);
        }
    }

    #[test]
    fn cluster_errors_are_prefixed_with_the_path_once() {
        let path = FilePath::new("/a/b".to_owned()).unwrap();
        let error = CliError::at(&path)(ClientError::BadExtent { lin: Lin(7), offset: 0 });
        assert!(error.to_string().starts_with("/a/b: "), "{error}");
        assert!(error.is_per_file());
        let twice = CliError::at(&path)(error);
        assert_eq!(twice.to_string().matches("/a/b").count(), 1, "{twice}");
    }
}
