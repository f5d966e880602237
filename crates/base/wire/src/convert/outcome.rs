use types::{Lin, OperationError, Outcome};

use crate::invalid::required;
use crate::v1::change_result::Result as WireResult;
use crate::v1::outcome::Outcome as Kind;
use crate::{Failure, InvalidMessage, v1};

impl TryFrom<Outcome> for v1::Outcome {
    type Error = InvalidMessage;

    fn try_from(outcome: Outcome) -> Result<Self, InvalidMessage> {
        let kind = match outcome {
            Outcome::Done => Kind::Done(v1::Empty {}),
            Outcome::Inode(attributes) => Kind::Inode(attributes.into()),
            Outcome::Written { attributes, previous } => {
                Kind::Written(v1::Written { attributes: Some(attributes.into()), previous: previous.0 })
            }
            Outcome::Snapshot(snapshot) => Kind::Snapshot(snapshot.into()),
            Outcome::Remaining(rows) => Kind::Remaining(rows),
            Outcome::Lin(lin) => Kind::Lin(lin.0),
            Outcome::Leases(granted) => {
                Kind::Leases(v1::GrantedLeases { directories: granted.into_iter().map(Lin::get).collect() })
            }
            Outcome::Session(_) => return Err(InvalidMessage::Unrepresentable { what: "Session" }),
            Outcome::LeaseEpoch(_) => return Err(InvalidMessage::Unrepresentable { what: "LeaseEpoch" }),
            Outcome::ResumedLog(_) => return Err(InvalidMessage::Unrepresentable { what: "ResumedLog" }),
            Outcome::Node(_) => return Err(InvalidMessage::Unrepresentable { what: "Node" }),
            Outcome::Incarnation(_) => return Err(InvalidMessage::Unrepresentable { what: "Incarnation" }),
            Outcome::Site(_) => return Err(InvalidMessage::Unrepresentable { what: "Site" }),
            Outcome::Policy(_) => return Err(InvalidMessage::Unrepresentable { what: "Policy" }),
            Outcome::Job(_) => return Err(InvalidMessage::Unrepresentable { what: "Job" }),
        };
        Ok(Self { outcome: Some(kind) })
    }
}

impl TryFrom<v1::Outcome> for Outcome {
    type Error = InvalidMessage;

    fn try_from(outcome: v1::Outcome) -> Result<Self, InvalidMessage> {
        Ok(match required("outcome", outcome.outcome)? {
            Kind::Done(v1::Empty {}) => Self::Done,
            Kind::Inode(attributes) => Self::Inode(attributes.try_into()?),
            Kind::Written(v1::Written { attributes, previous }) => Self::Written {
                attributes: required("attributes", attributes)?.try_into()?,
                previous: types::Revision(previous),
            },
            Kind::Snapshot(snapshot) => Self::Snapshot(snapshot.try_into()?),
            Kind::Remaining(rows) => Self::Remaining(rows),
            Kind::Lin(lin) => Self::Lin(Lin(lin)),
            Kind::Leases(granted) => Self::Leases(granted.directories.into_iter().map(Lin).collect()),
        })
    }
}

impl From<Result<Outcome, OperationError>> for v1::ChangeResult {
    fn from(result: Result<Outcome, OperationError>) -> Self {
        let result = result
            .map_err(|error| Failure::from(&error))
            .and_then(|outcome| v1::Outcome::try_from(outcome).map_err(Failure::from));
        Self { result: Some(result.map_or_else(|failure| WireResult::Error(failure.into()), WireResult::Outcome)) }
    }
}

/// The outer error is a malformed message; the inner one is a rejected change.
impl TryFrom<v1::ChangeResult> for Result<Outcome, Failure> {
    type Error = InvalidMessage;

    fn try_from(result: v1::ChangeResult) -> Result<Self, InvalidMessage> {
        Ok(match required("result", result.result)? {
            WireResult::Outcome(outcome) => Ok(outcome.try_into()?),
            WireResult::Error(error) => Err(error.try_into()?),
        })
    }
}
