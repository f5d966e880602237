//! The error type shared by all services, and its encoding as a gRPC status.

use std::collections::BTreeMap;

use thiserror::Error;
use tonic::{Code, Status};
use tonic_types::{ErrorInfo, StatusExt as _};
use types::{Errno, ErrorKind, HeldLock, Lock, LockRange, OperationError};

use crate::convert::Numbered;
use crate::{ErrorCode, InvalidMessage, REQUEST_HEADER, RequestId, v1};

/// The field that holds the request ID.
const REQUEST: &str = "request";
/// The `ErrorInfo` domain.
const DOMAIN: &str = "holdfast";
/// The `ErrorInfo` metadata keys of the category and the POSIX error number.
const KIND: &str = "errorKind";
const ERRNO: &str = "errno";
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
    /// The human-readable message.
    pub message: String,
    /// Structured details, such as the affected inode.
    pub fields: BTreeMap<String, String>,
    /// The POSIX equivalent, if any; see [`OperationError::errno`].
    pub errno: Option<Errno>,
}

impl Failure {
    /// Creates an error without structured details.
    pub fn new(kind: ErrorKind, code: ErrorCode, message: impl Into<String>) -> Self {
        Self { kind, code, message: message.into(), fields: BTreeMap::new(), errno: None }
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

    /// Returns whether a retry, on this node or another, may succeed.
    pub const fn is_transient(&self) -> bool {
        matches!(self.kind, ErrorKind::Unavailable | ErrorKind::NotLeader)
    }
}

/// Returns the `InvalidRequest` error for an invalid setting of a resource, such as a policy, export or user.
pub fn invalid_setting(reason: impl ToString) -> Failure {
    Failure::new(ErrorKind::InvalidRequest, ErrorCode::InvalidSetting, reason.to_string())
}

impl From<types::UnknownAccount> for Failure {
    fn from(error: types::UnknownAccount) -> Self {
        let (kind, code) = match error {
            types::UnknownAccount::Name { .. } => (ErrorKind::NotFound, ErrorCode::UnknownAccount),
            types::UnknownAccount::Malformed(_) => (ErrorKind::InvalidRequest, ErrorCode::InvalidSetting),
        };
        Self::new(kind, code, error.to_string())
    }
}

impl From<&OperationError> for Failure {
    fn from(error: &OperationError) -> Self {
        let (code, fields) = details(error);
        Self { kind: error.kind(), code, message: error.to_string(), fields, errno: error.errno() }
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
        let Failure { kind, code, message, fields, errno } = failure;
        let reason = v1::ErrorReason::from_str_name(&format!("ERROR_REASON_{}", code.as_str().to_ascii_uppercase()));
        let reason = reason.unwrap_or_default().into();
        let errno = errno.map_or(0, Errno::number);
        Self { kind: kind.number(), reason, code: code.to_string(), message, fields, errno }
    }
}

impl TryFrom<v1::Error> for Failure {
    type Error = InvalidMessage;

    fn try_from(error: v1::Error) -> Result<Self, InvalidMessage> {
        let kind = ErrorKind::from_number("error.kind", error.kind)?;
        let v1::Error { code, message, fields, errno, .. } = error;
        Ok(Self { kind, code: ErrorCode::from_name(&code), message, fields, errno: Errno::from_number(errno) })
    }
}

/// Encodes the error as a `google.rpc.Status` with one `ErrorInfo` detail (AIP-193).
impl From<Failure> for Status {
    fn from(Failure { kind, code, message, mut fields, errno }: Failure) -> Self {
        let kind_name = v1::ErrorKind::try_from(kind.number()).unwrap_or_default().as_str_name();
        fields.insert(KIND.to_owned(), kind_name.to_owned());
        fields.extend(errno.map(|errno| (ERRNO.to_owned(), errno.number().to_string())));
        let reason = code.as_str().to_ascii_uppercase();
        let domain = DOMAIN.to_owned();
        let info = ErrorInfo { reason, domain, metadata: fields.into_iter().collect() };
        Self::with_error_details_vec(grpc_code(kind), message, [info.into()])
    }
}

/// Decodes a status that has a valid `ErrorInfo` of our domain.
fn decode(status: &Status) -> Option<Failure> {
    let info = status.get_details_error_info().filter(|info| info.domain == DOMAIN)?;
    let mut fields: BTreeMap<_, _> = info.metadata.into_iter().collect();
    let kind = v1::ErrorKind::from_str_name(&fields.remove(KIND)?)?;
    let kind = ErrorKind::from_number(KIND, kind.into()).ok()?;
    let errno = fields.remove(ERRNO).and_then(|errno| errno.parse().ok()).and_then(Errno::from_number);
    let code = ErrorCode::from_name(&info.reason.to_ascii_lowercase());
    Some(Failure { kind, code, message: status.message().to_owned(), fields, errno })
}

/// A status that did not originate in Holdfast, such as a lost connection, is classified by its gRPC code.
impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        let failure = decode(&status).unwrap_or_else(|| {
            let message = match std::error::Error::source(&status) {
                Some(source) => format!("{}: {source}", status.message()),
                None => status.message().to_owned(),
            };
            let kind = if is_interrupted(&status) { ErrorKind::Unavailable } else { error_kind(status.code()) };
            Self::new(kind, ErrorCode::Transport, message)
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

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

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
        assert_eq!(Failure::from(Status::unauthenticated("no")).kind, ErrorKind::Denied);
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
