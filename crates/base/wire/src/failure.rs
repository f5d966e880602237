//! The error type shared by all services, and its encoding as a gRPC status.

use std::collections::BTreeMap;

use prost::Message as _;
use prost_types::Any;
use thiserror::Error;
use tonic::{Code, Status};
use tonic_types::pb;
use types::problem::{Problem, Remedy, Span, Text};
use types::{Errno, ErrorKind, HeldLock, Lock, LockRange, OperationError, text};

use crate::convert::Numbered;
use crate::identity::is_of_recovered_cluster;
use crate::{ConnectError, ErrorCode, InvalidMessage, REQUEST_HEADER, RequestId, received_text, text_message, v1};

/// The field that holds the request ID.
const REQUEST: &str = "request";
/// The field that marks [`ConnectError::Recovered`].
pub(crate) const RECOVERED: &str = "recovered";
/// The `ErrorInfo` domain.
const DOMAIN: &str = "holdfast";
/// The `ErrorInfo` metadata keys of the category and the POSIX error number.
const KIND: &str = "errorKind";
const ERRNO: &str = "errno";
/// The type URLs of the details of a status.
const ERROR_INFO_URL: &str = "type.googleapis.com/google.rpc.ErrorInfo";
const PROBLEM_URL: &str = "type.googleapis.com/holdfast.v1.Problem";
/// The most bytes of a status's message, and of its encoded remedies. Clients accept 16 KiB of metadata, in which the message
/// appears once with percent-encoding, and twice in Base64.
const STATUS_PART_LENGTH_MAX: usize = 2048;
/// What tonic reports for a response that ends within its message, or before it. It has no other way to tell those errors.
const TRUNCATED_RESPONSE: [&str; 2] = ["Unexpected EOF decoding stream.", "Missing response message."];

/// An error as sent over the wire. Callers branch on `kind` and, where that is too coarse, on `code`.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{message}{}", self.request_suffix())]
pub struct Failure {
    /// The category.
    pub kind: ErrorKind,
    /// The stable code.
    pub code: ErrorCode,
    /// What is wrong, and what is at risk. It advises no command or option, and no code decides by its wording.
    pub message: Text,
    /// What to do, the best remedy first. They are not displayed with the message: each interface words them itself.
    pub remedies: Vec<Remedy>,
    /// Structured details, such as the affected inode.
    pub fields: BTreeMap<String, String>,
    /// The POSIX equivalent, if any; see [`OperationError::errno`].
    pub errno: Option<Errno>,
}

impl Failure {
    /// Creates an error without structured details. A message that is a `String` is opaque, and hidden from viewers.
    pub fn new(kind: ErrorKind, code: ErrorCode, message: impl Into<Text>) -> Self {
        Self { kind, code, message: message.into(), remedies: Vec::new(), fields: BTreeMap::new(), errno: None }
    }

    /// Creates an error from a problem that was stored.
    pub fn from_problem(kind: ErrorKind, problem: Problem) -> Self {
        Self::explained(kind, ErrorCode::of(&problem), problem)
    }

    /// Creates an error with the text and the remedies of a problem, but with its own code.
    pub fn explained(kind: ErrorKind, code: ErrorCode, problem: impl Into<Problem>) -> Self {
        let Problem { text, remedies, .. } = problem.into();
        Self { remedies, ..Self::new(kind, code, text) }
    }

    /// Adds a remedy, as [`Self::with_remedies`] does.
    #[must_use]
    pub fn remedy(self, remedy: Remedy) -> Self {
        self.with_remedies([remedy])
    }

    /// Adds the remedies that are new after the present ones, but keeps the destructive ones last.
    #[must_use]
    pub fn with_remedies(mut self, remedies: impl IntoIterator<Item = Remedy>) -> Self {
        Remedy::merge(&mut self.remedies, remedies);
        self
    }

    /// Puts what was being done, and a colon, before the message.
    #[must_use]
    pub fn context(self, context: impl Into<Text>) -> Self {
        Self { message: Text::join([context.into(), self.message], ": "), ..self }
    }

    /// Returns the things that the message names, in order.
    pub fn subjects(&self) -> impl Iterator<Item = &Span> {
        self.message.subjects()
    }

    /// Returns the error without paths, opaque details and fields, for a caller who may not see the names of files.
    #[must_use]
    pub fn for_viewer(&self) -> Self {
        let problem = self.code.problem(self.message.clone()).with_remedies(self.remedies.clone());
        let shown = Self::from_problem(self.kind, ErrorCode::redacted(&problem));
        let fields = self.request().map(|request| (REQUEST.to_owned(), request.to_owned())).into_iter().collect();
        Self { fields, errno: self.errno, ..shown }
    }

    /// Adds a structured detail.
    #[must_use]
    pub fn with(mut self, field: &str, value: impl ToString) -> Self {
        self.fields.insert(field.to_owned(), value.to_string());
        self
    }

    /// Returns the ID of the failed request, if the node reported one.
    pub fn request(&self) -> Option<&str> {
        self.fields.get(REQUEST).map(String::as_str)
    }

    /// Returns the request ID as a message suffix, for errors that can only be diagnosed from the node logs.
    fn request_suffix(&self) -> String {
        let is_server_side = matches!(self.kind, ErrorKind::Unavailable | ErrorKind::Corrupt | ErrorKind::Internal);
        self.request().filter(|_| is_server_side).map(|request| format!(" (request {request})")).unwrap_or_default()
    }

    /// Returns whether the client has refused a cluster that was recovered from a backup since it first connected.
    pub fn is_of_recovered_cluster(&self) -> bool {
        self.fields.contains_key(RECOVERED)
    }

    /// Returns whether a retry, on this node or another, may succeed.
    pub const fn is_transient(&self) -> bool {
        matches!(self.kind, ErrorKind::Unavailable | ErrorKind::NotLeader)
    }
}

/// Returns the `InvalidRequest` error for an invalid setting of a resource, such as a policy, export or user.
pub fn invalid_setting(reason: impl ToString) -> Failure {
    Failure::new(ErrorKind::InvalidRequest, ErrorCode::InvalidSetting, reason.to_string())
}

/// Like [`invalid_setting`], for a reason that names its setting or has remedies.
pub fn refused_setting(problem: impl Into<Problem>) -> Failure {
    Failure::explained(ErrorKind::InvalidRequest, ErrorCode::InvalidSetting, problem)
}

/// The problem's text includes the ID of the request, if the error can only be diagnosed from the node logs.
impl From<Failure> for Problem {
    fn from(failure: Failure) -> Self {
        let suffix = Span::value(failure.request_suffix());
        failure.code.problem(text!("{}{}", failure.message, suffix)).with_remedies(failure.remedies)
    }
}

impl From<types::UnknownAccount> for Failure {
    fn from(error: types::UnknownAccount) -> Self {
        let (kind, code) = match error {
            types::UnknownAccount::Name { .. } => (ErrorKind::NotFound, ErrorCode::UnknownAccount),
            types::UnknownAccount::Malformed(_) => (ErrorKind::InvalidRequest, ErrorCode::InvalidSetting),
        };
        Self::explained(kind, code, error.explain())
    }
}

impl From<&OperationError> for Failure {
    fn from(error: &OperationError) -> Self {
        let (code, fields) = details(error);
        Self { fields, errno: error.errno(), ..Self::explained(error.kind(), code, error.explain()) }
    }
}

impl From<OperationError> for Failure {
    fn from(error: OperationError) -> Self {
        Self::from(&error)
    }
}

/// Builds the structured details of an error from variables. The name of each variable becomes its key.
macro_rules! fields {
    ($($field:ident),*) => {
        BTreeMap::from([$((stringify!($field).to_owned(), $field.to_string())),*])
    };
}

/// Returns the stable code and structured details of a state machine error.
fn details(error: &OperationError) -> (ErrorCode, BTreeMap<String, String>) {
    match error {
        OperationError::NoInode { lin } => (ErrorCode::NoInode, fields!(lin)),
        OperationError::NoEntry { parent, name } => (ErrorCode::NoEntry, fields!(parent, name)),
        OperationError::EntryExists { parent, name } => (ErrorCode::EntryExists, fields!(parent, name)),
        OperationError::NotDirectory { lin } => (ErrorCode::NotDirectory, fields!(lin)),
        OperationError::IsDirectory { lin } => (ErrorCode::IsDirectory, fields!(lin)),
        OperationError::NotEmpty { lin } => (ErrorCode::NotEmpty, fields!(lin)),
        OperationError::WrongKind { lin, .. } => (ErrorCode::WrongKind, fields!(lin)),
        OperationError::Cycle { lin } => (ErrorCode::Cycle, fields!(lin)),
        OperationError::TooManyLinks { lin } => (ErrorCode::TooManyLinks, fields!(lin)),
        OperationError::Name(_) => (ErrorCode::BadName, fields!()),
        OperationError::OutOfRange { what, value, limit } => (ErrorCode::Limit(*what), fields!(value, limit)),
        OperationError::NoXattr { lin, name } => (ErrorCode::NoXattr, fields!(lin, name)),
        OperationError::XattrExists { lin, name } => (ErrorCode::XattrExists, fields!(lin, name)),
        OperationError::MalformedExtents { offset, reason } => {
            let reason = reason.name();
            (ErrorCode::MalformedExtents, fields!(offset, reason))
        }
        OperationError::NoSession { session } => (ErrorCode::NoSession, fields!(session)),
        OperationError::OutsideWindow { session, sequence } => (ErrorCode::OutsideWindow, fields!(session, sequence)),
        OperationError::StaleBlock { block } => (ErrorCode::StaleBlock, fields!(block)),
        OperationError::StalePlacement { pg, given, current } => {
            (ErrorCode::StalePlacement, fields!(pg, given, current))
        }
        OperationError::WrongPool { lin, pg } => (ErrorCode::WrongPool, fields!(lin, pg)),
        OperationError::TooFewReplicas { block, acknowledged, needed } => {
            (ErrorCode::TooFewReplicas, fields!(block, acknowledged, needed))
        }
        OperationError::NoRecord { what, name } => {
            let what = what.name();
            (ErrorCode::NoRecord, fields!(what, name))
        }
        OperationError::RecordExists { what, name } => {
            let what = what.name();
            (ErrorCode::RecordExists, fields!(what, name))
        }
        OperationError::InUse { what, name, by, user } => {
            let what = what.name();
            let by = by.name();
            (ErrorCode::InUse, fields!(what, name, by, user))
        }
        OperationError::Fenced { job, given, current } => (ErrorCode::Fenced, fields!(job, given, current)),
        OperationError::WrongPhase { job, step, reason } => {
            let step = step.name();
            let reason = reason.name();
            (ErrorCode::WrongPhase, fields!(job, step, reason))
        }
        OperationError::NoRecoveryKit { site } => (ErrorCode::NoRecoveryKit, fields!(site)),
        OperationError::NoNode { node } => (ErrorCode::NoNode, fields!(node)),
        OperationError::SessionFull { session, gaps } => (ErrorCode::SessionFull, fields!(session, gaps)),
        OperationError::TooDeep { lin, limit } => (ErrorCode::TooDeep, fields!(lin, limit)),
        OperationError::TimeNotAccepted { seconds } => (ErrorCode::TimeNotAccepted, fields!(seconds)),
        OperationError::NotCloneable { lin, reason } => {
            let reason = reason.name();
            (ErrorCode::NotCloneable, fields!(lin, reason))
        }
        OperationError::NotInBlocks { lin, offset } => (ErrorCode::NotInBlocks, fields!(lin, offset)),
        OperationError::OverQuota { account, resource, used, needed, limit } => {
            (ErrorCode::OverQuota, fields!(account, resource, used, needed, limit))
        }
        OperationError::CrossesAccessList { lin } => (ErrorCode::CrossesAccessList, fields!(lin)),
        OperationError::NotCovered { snapshot } => (ErrorCode::NotCovered, fields!(snapshot)),
        OperationError::NoDirectory { path, .. } => (ErrorCode::NoDirectory, fields!(path)),
        OperationError::CrossesQuota { lin } => (ErrorCode::CrossesQuota, fields!(lin)),
        OperationError::TooManyOpenHandles { session, limit } => {
            (ErrorCode::TooManyOpenHandles, fields!(session, limit))
        }
        OperationError::TailFull { lin, from } => (ErrorCode::TailFull, fields!(lin, from)),
        OperationError::RangeChanged { lin, offset } => (ErrorCode::RangeChanged, fields!(lin, offset)),
        OperationError::Locked { lin, held: HeldLock { session, lock } } => {
            let Lock { owner, mode, range: LockRange { start, end }, .. } = lock;
            (ErrorCode::Locked, fields!(lin, session, owner, start, end, mode))
        }
        OperationError::TooManyLocks { lin, limit } => (ErrorCode::TooManyLocks, fields!(lin, limit)),
        OperationError::SnapshotPinned { name, session, label } => {
            (ErrorCode::SnapshotPinned, fields!(name, session, label))
        }
        OperationError::LastActiveReplica { pg, node } => (ErrorCode::LastActiveReplica, fields!(pg, node)),
        OperationError::TooManyPins { session, limit } => (ErrorCode::TooManyPins, fields!(session, limit)),
        OperationError::TooManySessions { limit } => (ErrorCode::TooManySessions, fields!(limit)),
        OperationError::QuotaTooDeep { lin, limit } => (ErrorCode::QuotaTooDeep, fields!(lin, limit)),
        OperationError::ConditionFailed { kind, name, .. } => (ErrorCode::ConditionFailed, fields!(kind, name)),
        OperationError::AccessDenied { lin } => (ErrorCode::AccessDenied, fields!(lin)),
        OperationError::NotPermitted { lin } => (ErrorCode::NotPermitted, fields!(lin)),
        OperationError::ReadOnlyExport => (ErrorCode::ReadOnlyExport, fields!()),
        OperationError::DirectoryLink { lin } => (ErrorCode::DirectoryLink, fields!(lin)),
        OperationError::TooManyLocksOfSession { session, limit } => {
            (ErrorCode::TooManyLocksOfSession, fields!(session, limit))
        }
        OperationError::Unlinked { lin } => (ErrorCode::Unlinked, fields!(lin)),
        OperationError::WrongContent { .. } => (ErrorCode::WrongContent, fields!()),
        OperationError::NoReplica { pg, node } => (ErrorCode::NoReplica, fields!(pg, node)),
        OperationError::HasReplica { pg, node } => (ErrorCode::HasReplica, fields!(pg, node)),
        OperationError::NoQuota { account } => (ErrorCode::NoQuota, fields!(account)),
        OperationError::Leased(_) | OperationError::Reserved { .. } => (ErrorCode::Leased, fields!()),
        OperationError::Deferred => (ErrorCode::Deferred, fields!()),
        OperationError::LogFenced { session, given, current } => {
            (ErrorCode::LogFenced, fields!(session, given, current))
        }
        OperationError::LogGap { session, given, next } => (ErrorCode::LogGap, fields!(session, given, next)),
        OperationError::LinNotReserved { lin } => (ErrorCode::LinNotReserved, fields!(lin)),
        OperationError::WrongCommit { job, part, .. } => {
            let part = part.name();
            (ErrorCode::WrongCommit, fields!(job, part))
        }
    }
}

impl From<Failure> for v1::Error {
    fn from(failure: Failure) -> Self {
        let Failure { kind, code, message, remedies, fields, errno } = failure;
        let reason = v1::ErrorReason::from_str_name(&format!("ERROR_REASON_{}", code.as_str().to_ascii_uppercase()));
        let reason = reason.unwrap_or_default().into();
        let errno = errno.map_or(0, Errno::number);
        Self {
            kind: kind.number(),
            reason,
            code: code.to_string(),
            message: message.to_string(),
            text: spans_unless_opaque(&message),
            remedies: remedies.iter().map(Into::into).collect(),
            fields,
            errno,
        }
    }
}

/// Frequent errors, such as a missing file, have an opaque message, which is then not sent a second time.
fn spans_unless_opaque(message: &Text) -> Vec<v1::Span> {
    if message.is_opaque() { Vec::new() } else { text_message(message) }
}

/// Reverses [`spans_unless_opaque`].
fn spans_or_opaque(spans: &[v1::Span], message: &str) -> Text {
    if spans.is_empty() { message.to_owned().into() } else { received_text(spans) }
}

impl From<&v1::Error> for Problem {
    fn from(error: &v1::Error) -> Self {
        let text = spans_or_opaque(&error.text, &error.message);
        Self { code: error.code.clone(), text, remedies: error.remedies.iter().map(Into::into).collect() }
    }
}

impl TryFrom<v1::Error> for Failure {
    type Error = InvalidMessage;

    fn try_from(error: v1::Error) -> Result<Self, InvalidMessage> {
        let kind = ErrorKind::from_number("error.kind", error.kind)?;
        let failure = Self::from_problem(kind, Problem::from(&error));
        Ok(Self { fields: error.fields, errno: Errno::from_number(error.errno), ..failure })
    }
}

/// Encodes the error as a `google.rpc.Status` with an `ErrorInfo` detail (AIP-193), and a `Problem` for the parts of the message
/// and the remedies, if there are any.
impl From<Failure> for Status {
    fn from(Failure { kind, code, message, remedies, mut fields, errno }: Failure) -> Self {
        let kind_name = v1::ErrorKind::try_from(kind.number()).unwrap_or_default().as_str_name();
        fields.insert(KIND.to_owned(), kind_name.to_owned());
        fields.extend(errno.map(|errno| (ERRNO.to_owned(), errno.number().to_string())));
        let reason = code.as_str().to_ascii_uppercase();
        let domain = DOMAIN.to_owned();
        let info = pb::ErrorInfo { reason, domain, metadata: fields.into_iter().collect() };
        let mut details = vec![Any { type_url: ERROR_INFO_URL.to_owned(), value: info.encode_to_vec() }];

        let message = message.truncated(STATUS_PART_LENGTH_MAX);
        let (text, remedies) = (spans_unless_opaque(&message), remedies_that_fit(&remedies));
        if !text.is_empty() || !remedies.is_empty() {
            let problem = v1::Problem { code: code.to_string(), text, remedies };
            details.push(Any { type_url: PROBLEM_URL.to_owned(), value: problem.encode_to_vec() });
        }
        let status = pb::Status { code: grpc_code(kind).into(), message: message.to_string(), details };
        let encoded = status.encode_to_vec();
        Self::with_details(grpc_code(kind), status.message, encoded.into())
    }
}

/// Converts the leading remedies that fit in a status. Skipping one could make a destructive remedy the first.
fn remedies_that_fit(remedies: &[Remedy]) -> Vec<v1::Remedy> {
    let mut length = 0;
    let fits = |remedy: &v1::Remedy| {
        length += remedy.encoded_len();
        length <= STATUS_PART_LENGTH_MAX
    };
    remedies.iter().map(v1::Remedy::from).take_while(fits).collect()
}

/// Decodes the detail of a status that has this type URL.
fn detail<M: prost::Message + Default>(details: &[Any], type_url: &str) -> Option<M> {
    M::decode(details.iter().find(|detail| detail.type_url == type_url)?.value.as_slice()).ok()
}

/// Decodes a status that has a valid `ErrorInfo` of our domain.
fn decode(status: &Status) -> Option<Failure> {
    let details = pb::Status::decode(status.details()).ok()?.details;
    let info = detail::<pb::ErrorInfo>(&details, ERROR_INFO_URL).filter(|info| info.domain == DOMAIN)?;
    let mut fields: BTreeMap<_, _> = info.metadata.into_iter().collect();
    let kind = v1::ErrorKind::from_str_name(&fields.remove(KIND)?)?;
    let kind = ErrorKind::from_number(KIND, kind.into()).ok()?;
    let errno = fields.remove(ERRNO).and_then(|errno| errno.parse().ok()).and_then(Errno::from_number);
    let code = ErrorCode::from_name(&info.reason.to_ascii_lowercase());
    let problem: v1::Problem = detail(&details, PROBLEM_URL).unwrap_or_default();
    let message = spans_or_opaque(&problem.text, status.message());
    let remedies = problem.remedies.iter().map(Into::into).collect();
    Some(Failure { kind, code, message, remedies, fields, errno })
}

/// A status without Holdfast's details, such as a lost connection or a refused certificate, is classified by its gRPC code.
impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        let failure = decode(&status).unwrap_or_else(|| {
            let message = match std::error::Error::source(&status) {
                Some(source) => format!("{}: {source}", status.message()),
                None => status.message().to_owned(),
            };
            if is_of_recovered_cluster(&message) {
                return ConnectError::Recovered.into();
            }
            let kind = if is_interrupted(&status) { ErrorKind::Unavailable } else { error_kind(status.code()) };
            let code = match status.code() {
                Code::PermissionDenied => ErrorCode::Denied,
                Code::Unauthenticated => ErrorCode::Unauthenticated,
                _ => ErrorCode::Transport,
            };
            Self::new(kind, code, message)
        });
        let header = status.metadata().get(REQUEST_HEADER).and_then(|name| name.to_str().ok());
        match header.and_then(RequestId::parse) {
            Some(request) => failure.with(REQUEST, request),
            None => failure,
        }
    }
}

const fn grpc_code(kind: ErrorKind) -> Code {
    match kind {
        ErrorKind::InvalidRequest => Code::InvalidArgument,
        ErrorKind::NotFound => Code::NotFound,
        ErrorKind::AlreadyExists => Code::AlreadyExists,
        ErrorKind::Conflict => Code::FailedPrecondition,
        ErrorKind::Denied => Code::PermissionDenied,
        ErrorKind::NotLeader | ErrorKind::Unavailable => Code::Unavailable,
        ErrorKind::NoSpace | ErrorKind::OverQuota => Code::ResourceExhausted,
        ErrorKind::Corrupt => Code::DataLoss,
        ErrorKind::Unsupported => Code::Unimplemented,
        ErrorKind::Internal => Code::Internal,
    }
}

/// Returns whether the peer has ended the stream or the connection before the response was complete.
///
/// gRPC gives most HTTP/2 errors a code that means a permanent failure (gRPC over HTTP/2, "Errors"). That includes the `GOAWAY` with
/// which a node drops a client that has not answered its ping, such as a suspended laptop.
fn is_interrupted(status: &Status) -> bool {
    // A status that the peer has sent has no source.
    let is_local = std::error::Error::source(status).is_some();
    matches!(status.code(), Code::Internal | Code::ResourceExhausted)
        && (is_local || TRUNCATED_RESPONSE.contains(&status.message()))
}

/// Classifies an error raised by the gRPC layer.
const fn error_kind(code: Code) -> ErrorKind {
    match code {
        Code::Unavailable | Code::DeadlineExceeded | Code::Aborted => ErrorKind::Unavailable,
        // hyper reports a connection broken mid-request as Unknown; a server that is shutting down returns Cancelled.
        Code::Cancelled | Code::Unknown => ErrorKind::Unavailable,
        Code::InvalidArgument | Code::OutOfRange => ErrorKind::InvalidRequest,
        Code::NotFound => ErrorKind::NotFound,
        Code::AlreadyExists => ErrorKind::AlreadyExists,
        Code::PermissionDenied | Code::Unauthenticated => ErrorKind::Denied,
        Code::ResourceExhausted => ErrorKind::NoSpace,
        Code::FailedPrecondition => ErrorKind::Conflict,
        Code::DataLoss => ErrorKind::Corrupt,
        Code::Unimplemented => ErrorKind::Unsupported,
        Code::Internal | Code::Ok => ErrorKind::Internal,
    }
}

/// Checks that a snapshot has everything that was at and below a path. A rollback would take the rest for new, and delete it.
///
/// # Errors
/// `NotCovered`, which names the snapshot and its directory.
pub fn require_covered(snapshot: &types::Snapshot, path: &[u8]) -> Result<(), Failure> {
    use types::problem::Span;

    if snapshot.covers(path) {
        return Ok(());
    }
    let reason = types::text!(
        "snapshot {} covers only {}, and not {}: name a path in that directory, or use another snapshot",
        Span::snapshot(&snapshot.name),
        Span::path(snapshot.path()),
        Span::path(String::from_utf8_lossy(path).escape_debug()),
    );
    Err(Failure::explained(ErrorKind::InvalidRequest, ErrorCode::NotCovered, reason))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use tonic_types::{ErrorInfo, StatusExt as _};
    use types::{BlockId, Lin, Quantity, SessionId};

    use super::*;

    const KINDS: [ErrorKind; 12] = [
        ErrorKind::InvalidRequest,
        ErrorKind::NotFound,
        ErrorKind::AlreadyExists,
        ErrorKind::Conflict,
        ErrorKind::Denied,
        ErrorKind::NotLeader,
        ErrorKind::Unavailable,
        ErrorKind::NoSpace,
        ErrorKind::Corrupt,
        ErrorKind::Unsupported,
        ErrorKind::Internal,
        ErrorKind::OverQuota,
    ];

    #[test]
    fn failure_round_trips_through_status() {
        for kind in KINDS {
            let failure = Failure::new(kind, ErrorCode::from_name("some_code"), "what happened")
                .with("lin", Lin(7))
                .with("name", "a");
            assert_eq!(Failure::from(Status::from(failure.clone())), failure);
        }
    }

    fn advised(path: &str) -> Failure {
        let message = text!("{} is not on {}", Span::path(path), Span::node("nas1"));
        Failure::new(ErrorKind::Conflict, ErrorCode::NoEntry, message).remedy(Remedy::remove_node("nas1"))
    }

    #[test]
    fn subjects_and_remedies_survive_both_encodings() {
        let failure = advised("/hr/pay");
        assert_eq!(Failure::from(Status::from(failure.clone())), failure);
        assert_eq!(Failure::try_from(v1::Error::from(failure.clone())), Ok(failure));
    }

    #[test]
    fn opaque_message_is_not_sent_again_as_parts() {
        let failure = Failure::from(OperationError::NoEntry { parent: Lin(1), name: "a".to_owned() });
        assert_eq!(pb::Status::decode(Status::from(failure.clone()).details()).unwrap().details.len(), 1);
        assert_eq!(v1::Error::from(failure).text, []);
    }

    #[test]
    fn status_with_long_names_fits_in_the_metadata_that_clients_accept() {
        let name = "ä".repeat(4096);
        let status = Status::from(advised(&name).remedy(Remedy::remove_node(&name)));
        let mut headers = tonic::codegen::http::HeaderMap::new();
        status.add_header(&mut headers).unwrap();
        assert!(headers.values().map(tonic::codegen::http::HeaderValue::len).sum::<usize>() < 15 << 10);
        assert_eq!(Failure::from(status).remedies, [Remedy::remove_node("nas1")]);
    }

    #[test]
    fn refusal_of_a_recovered_cluster_is_classified_where_it_enters() {
        let reason = format!("unexpected error: {}", crate::identity::CLUSTER_RECOVERED);
        assert!(Failure::from(Status::unavailable(reason)).is_of_recovered_cluster());
        assert!(!Failure::from(Status::unavailable("connection refused")).is_of_recovered_cluster());
    }

    #[test]
    fn viewer_gets_the_meaning_of_the_code_instead_of_an_opaque_message() {
        let failure = Failure::from(OperationError::NoEntry { parent: Lin(1), name: "pay".to_owned() }).for_viewer();
        assert!(failure.to_string().starts_with("The directory entry does not exist."), "{failure}");
        assert!(!format!("{failure:?}").contains("pay"), "{failure:?}");
    }

    #[test]
    fn viewer_sees_neither_paths_nor_fields() {
        let seen = format!("{:?}", advised("/hr/pay").with("name", "pay").for_viewer());
        assert!(!seen.contains("pay") && seen.contains("nas1"), "{seen}");
    }

    #[test]
    fn operation_error_keeps_code_and_fields() {
        let block = BlockId { session: SessionId(3), sequence: 9 };
        let failure = Failure::from(OperationError::TooFewReplicas { block, acknowledged: 1, needed: 2 });
        assert_eq!((failure.kind, failure.code.as_str()), (ErrorKind::Conflict, "too_few_replicas"));
        assert_eq!(failure.fields.get("block").map(String::as_str), Some("3-9"));
        assert_eq!(failure.fields.get("needed").map(String::as_str), Some("2"));
    }

    #[test]
    fn limits_have_distinct_codes_and_keep_errno() {
        let sent = |what| {
            let error = OperationError::OutOfRange { what, value: 2, limit: 1 };
            Failure::from(Status::from(Failure::from(error)))
        };
        let codes: BTreeSet<String> = Quantity::ALL.iter().map(|&what| sent(what).code.to_string()).collect();
        assert_eq!(codes.len(), Quantity::ALL.len(), "{codes:?}");
        for (what, code, errno) in [
            (Quantity::XattrNameLength, "xattr_name_too_long", Some(Errno::ERANGE)),
            (Quantity::XattrValueLength, "xattr_value_too_long", Some(Errno::E2BIG)),
            (Quantity::FileLength, "file_too_long", Some(Errno::EFBIG)),
            (Quantity::ReplacedExtents, "too_many_extents_replaced", None),
        ] {
            let failure = sent(what);
            assert_eq!((failure.code.as_str(), failure.errno), (code, errno));
        }
    }

    #[test]
    fn plain_status_is_classified_by_grpc_code() {
        let lost = Failure::from(Status::unavailable("connection refused"));
        assert!(lost.is_transient());
        assert_eq!((lost.kind, lost.code.as_str()), (ErrorKind::Unavailable, "transport"));
        for (status, code) in
            [(Status::unauthenticated("no"), "unauthenticated"), (Status::permission_denied("no"), "denied")]
        {
            let refusal = Failure::from(status);
            assert_eq!((refusal.kind, refusal.code.as_str()), (ErrorKind::Denied, code));
        }
    }

    #[tokio::test]
    async fn truncated_response_is_transient() {
        for body in ["", "\0\0\0\0\x05ab"] {
            let answer = move || tonic::codegen::http::Response::new(tonic::body::Body::new(body.to_owned()));
            let handler: crate::Handler = std::sync::Arc::new(move |_| Box::pin(std::future::ready(answer())));
            let mut client = crate::Connection::in_process(handler).cluster();
            let failure = Failure::from(client.status(v1::ClusterStatusRequest::default()).await.unwrap_err());
            assert!(failure.is_transient(), "{failure:?}");
        }
        assert!(!Failure::from(Status::internal("failed to decode Protobuf message")).is_transient());
    }

    #[test]
    fn message_includes_request_id_for_server_side_errors() {
        for (kind, expected) in
            [(ErrorKind::Internal, "broken (request 0000000000aa-3)"), (ErrorKind::NotFound, "broken")]
        {
            let mut status = Status::from(Failure::new(kind, ErrorCode::from_name("some_code"), "broken"));
            status.metadata_mut().insert(REQUEST_HEADER, "0000000000aa-3".parse().unwrap());
            let failure = Failure::from(status);
            assert_eq!(failure.request(), Some("0000000000aa-3"));
            assert_eq!(failure.to_string(), expected);
        }
        let mut status = Status::unavailable("gone");
        status.metadata_mut().insert(REQUEST_HEADER, "no name".parse().unwrap());
        assert_eq!(Failure::from(status).request(), None, "malformed request IDs are ignored");
    }

    #[test]
    fn malformed_details_are_ignored() {
        let status = Status::with_details(Code::NotFound, "gone", vec![0xff, 0x13, 0x37].into());
        assert_eq!(Failure::from(status).kind, ErrorKind::NotFound);
        for (domain, kind) in [(DOMAIN, "ERROR_KIND_NEW"), ("example.com", "ERROR_KIND_DENIED")] {
            let info = ErrorInfo::new("REASON", domain, [(KIND.to_owned(), kind.to_owned())]);
            let failure = Failure::from(Status::with_error_details_vec(Code::DataLoss, "x", [info.into()]));
            assert_eq!((failure.kind, failure.code.as_str()), (ErrorKind::Corrupt, "transport"));
        }
    }

    #[test]
    fn status_carries_standard_error_info() {
        let status = Status::from(Failure::from(OperationError::NoEntry { parent: Lin(1), name: "a".to_owned() }));
        let info = status.get_details_error_info().unwrap();
        assert_eq!((status.code(), &info.reason[..], &info.domain[..]), (Code::NotFound, "NO_ENTRY", "holdfast"));
        for (key, value) in [("parent", "1"), ("name", "a"), ("errno", "2"), ("errorKind", "ERROR_KIND_NOT_FOUND")] {
            assert_eq!(info.metadata[key], value);
        }
    }
}
