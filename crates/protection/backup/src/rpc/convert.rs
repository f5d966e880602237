//! Converts messages to and from protobuf. Decoding validates, and its errors name the invalid field.

use std::num::NonZeroU64;
use std::time::Duration;

use bytes::Bytes;
use types::{Fence, Incarnation, JobId, Lin, NodeId, ObjectReport};
use wire::InvalidMessage;

use super::proto::pull_response::{Assignment, Idle};
use super::{Budget, PullRequest, PullResponse, Report, Reservation, WorkerId, proto};
use crate::plan::{Item, Unit, UnitName};

impl From<WorkerId> for proto::WorkerId {
    fn from(WorkerId { node, incarnation, start }: WorkerId) -> Self {
        Self { node: node.0, incarnation: incarnation.0, start }
    }
}

fn decode_worker(worker: Option<proto::WorkerId>) -> Result<WorkerId, InvalidMessage> {
    let proto::WorkerId { node, incarnation, start } = worker.ok_or(InvalidMessage::Missing { field: "worker" })?;
    Ok(WorkerId { node: NodeId(node), incarnation: Incarnation(incarnation), start })
}

impl From<PullRequest> for proto::PullRequest {
    fn from(PullRequest { job, fence, worker, number }: PullRequest) -> Self {
        Self { job: job.0, fence: fence.0, worker: Some(worker.into()), number }
    }
}

impl TryFrom<proto::PullRequest> for PullRequest {
    type Error = InvalidMessage;

    fn try_from(message: proto::PullRequest) -> Result<Self, InvalidMessage> {
        let proto::PullRequest { job, fence, worker, number } = message;
        Ok(Self { job: JobId(job), fence: Fence(fence), worker: decode_worker(worker)?, number })
    }
}

impl From<PullResponse> for proto::PullResponse {
    fn from(response: PullResponse) -> Self {
        let assignment = match response {
            PullResponse::Unit(unit) => Assignment::Unit(encode_unit(&unit)),
            PullResponse::Later => Assignment::Idle(Idle::Later.into()),
            PullResponse::Drain => Assignment::Idle(Idle::Drain.into()),
            PullResponse::Finished => Assignment::Idle(Idle::Finished.into()),
        };
        Self { assignment: Some(assignment) }
    }
}

impl TryFrom<proto::PullResponse> for PullResponse {
    type Error = InvalidMessage;

    fn try_from(message: proto::PullResponse) -> Result<Self, InvalidMessage> {
        match message.assignment.ok_or(InvalidMessage::Missing { field: "assignment" })? {
            Assignment::Unit(unit) => decode_unit(unit).map(Self::Unit),
            Assignment::Idle(value) => match Idle::try_from(value) {
                Ok(Idle::Later) => Ok(Self::Later),
                Ok(Idle::Drain) => Ok(Self::Drain),
                Ok(Idle::Finished) => Ok(Self::Finished),
                Ok(Idle::Unspecified) | Err(_) => Err(InvalidMessage::Unknown { field: "idle", value }),
            },
        }
    }
}

fn encode_unit(unit: &Unit) -> proto::WorkUnit {
    let encode_item = |item: &Item| proto::WorkItem { lin: item.lin.0, start: item.from, end: item.until };
    let items = unit.items.iter().map(encode_item).collect();
    proto::WorkUnit { items, bytes: unit.bytes, preferred_node: unit.preferred.map(|node| node.0) }
}

fn decode_unit(unit: proto::WorkUnit) -> Result<Unit, InvalidMessage> {
    if unit.items.is_empty() {
        return Err(InvalidMessage::Missing { field: "items" });
    }
    let items = unit.items.into_iter().map(|proto::WorkItem { lin, start, end }| match end {
        // The empty range at offset 0 is valid: it stands for a file's metadata alone.
        Some(value) if start > 0 && value <= start => Err(InvalidMessage::Range { field: "end", value }),
        _ => Ok(Item { lin: Lin(lin), from: start, until: end }),
    });
    Ok(Unit::new(items.collect::<Result<_, _>>()?, unit.bytes, unit.preferred_node.map(NodeId)))
}

impl From<Report> for proto::ReportRequest {
    fn from(Report { job, fence, worker, object, units, lins, failure, rejected }: Report) -> Self {
        let worker = Some(worker.into());
        let object = object.map(encode_object);
        let units = units.iter().map(ToString::to_string).collect();
        Self { job: job.0, fence: fence.0, worker, object, units, lins, failure: failure.map(Into::into), rejected }
    }
}

impl TryFrom<proto::ReportRequest> for Report {
    type Error = InvalidMessage;

    fn try_from(message: proto::ReportRequest) -> Result<Self, InvalidMessage> {
        let proto::ReportRequest { job, fence, worker, object, units, lins, failure, rejected } = message;
        let worker = decode_worker(worker)?;
        let object = object.map(|object| decode_object(object, worker.node)).transpose()?;
        check_unit_names(&units)?;
        let units = units.iter().map(|name| UnitName::from_report(name)).collect();
        Ok(Self {
            job: JobId(job),
            fence: Fence(fence),
            worker,
            object,
            units,
            lins,
            failure: failure.map(Into::into),
            rejected,
        })
    }
}

fn encode_object(object: ObjectReport) -> proto::UploadedObject {
    let ObjectReport { name, size, hash, node: _, bytes_plain, units, unreadable } = object;
    let unreadable = unreadable.into_iter().map(|(lin, offset)| proto::SkippedExtent { lin: lin.0, offset }).collect();
    proto::UploadedObject { name, size, hash: Bytes::copy_from_slice(&hash), bytes_plain, units, unreadable }
}

/// The state machine validates the object's name.
fn decode_object(object: proto::UploadedObject, node: NodeId) -> Result<ObjectReport, InvalidMessage> {
    let proto::UploadedObject { name, size, hash, bytes_plain, units, unreadable } = object;
    let found = hash.len();
    let hash = hash[..].try_into().map_err(|_| InvalidMessage::Length { field: "hash", found, expected: 32 })?;
    check_unit_names(&units)?;
    let unreadable = unreadable.into_iter().map(|extent| (Lin(extent.lin), extent.offset)).collect();
    Ok(ObjectReport { name, size, hash, node, bytes_plain, units, unreadable })
}

fn check_unit_names(names: &[String]) -> Result<(), InvalidMessage> {
    match names.iter().find(|name| name.len() != UnitName::LENGTH) {
        Some(name) => Err(InvalidMessage::Length { field: "units", found: name.len(), expected: UnitName::LENGTH }),
        None => Ok(()),
    }
}

impl From<Reservation> for proto::ReserveRequest {
    fn from(Reservation { budget, bytes, limit }: Reservation) -> Self {
        let (job, site) = match budget {
            Budget::Job(job) => (job.0, None),
            Budget::Site(site) => (0, Some(site.0)),
        };
        Self { job, site, bytes, bytes_per_second: limit.get() }
    }
}

impl TryFrom<proto::ReserveRequest> for Reservation {
    type Error = InvalidMessage;

    fn try_from(message: proto::ReserveRequest) -> Result<Self, InvalidMessage> {
        let zero = InvalidMessage::Range { field: "bytes_per_second", value: 0 };
        let limit = NonZeroU64::new(message.bytes_per_second).ok_or(zero)?;
        let budget = message.site.map_or(Budget::Job(JobId(message.job)), |site| Budget::Site(types::SiteId(site)));
        Ok(Self { budget, bytes: message.bytes, limit })
    }
}

pub fn encode_wait(wait: Duration) -> proto::ReserveResponse {
    let longest = prost_types::Duration { seconds: i64::MAX, nanos: 0 };
    proto::ReserveResponse { wait: Some(wait.try_into().unwrap_or(longest)) }
}

pub fn decode_wait(message: proto::ReserveResponse) -> Result<Duration, InvalidMessage> {
    let wait = message.wait.ok_or(InvalidMessage::Missing { field: "wait" })?;
    match (u64::try_from(wait.seconds), u32::try_from(wait.nanos)) {
        (Ok(seconds), Ok(nanos @ ..1_000_000_000)) => Ok(Duration::new(seconds, nanos)),
        _ => Err(InvalidMessage::Range { field: "wait", value: wait.seconds.cast_unsigned() }),
    }
}

#[cfg(any(test, feature = "fuzzing"))]
#[path = "../../tests/internal/work_examples.rs"]
pub mod examples;

#[cfg(test)]
mod tests {
    use super::examples::{pull, report, reservation, unit};
    use super::*;

    #[test]
    fn messages_round_trip() {
        assert_eq!(proto::PullRequest::from(pull()).try_into(), Ok(pull()));
        assert_eq!(proto::ReportRequest::from(report()).try_into(), Ok(report()));
        assert_eq!(proto::ReserveRequest::from(reservation()).try_into(), Ok(reservation()));
        for response in [PullResponse::Unit(unit()), PullResponse::Later, PullResponse::Drain, PullResponse::Finished] {
            assert_eq!(proto::PullResponse::from(response.clone()).try_into(), Ok(response));
        }
        let wait = Duration::from_micros(1_500_001);
        assert_eq!(decode_wait(encode_wait(wait)), Ok(wait));
    }

    #[test]
    fn unit_with_only_the_metadata_of_a_file_round_trips() {
        let metadata = Item { lin: Lin(8), from: 0, until: Some(0) };
        let response = PullResponse::Unit(Unit::new(vec![metadata], 0, None));
        assert_eq!(proto::PullResponse::from(response.clone()).try_into(), Ok(response));
    }

    #[test]
    fn invalid_messages_name_the_field() {
        let response = |assignment| PullResponse::try_from(proto::PullResponse { assignment }).err();
        let with_items = |items| response(Some(Assignment::Unit(proto::WorkUnit { items, ..Default::default() })));
        let edited_report = |edit: fn(&mut proto::ReportRequest)| {
            let mut message = report().into();
            edit(&mut message);
            Report::try_from(message).err()
        };
        let wait = |wait| decode_wait(proto::ReserveResponse { wait }).err();
        for (error, field) in [
            (PullRequest::try_from(proto::PullRequest::default()).err(), "worker"),
            (response(None), "assignment"),
            (response(Some(Assignment::Idle(0))), "idle"),
            (response(Some(Assignment::Idle(99))), "idle"),
            (with_items(Vec::new()), "items"),
            (with_items(vec![proto::WorkItem { lin: 7, start: 5, end: Some(5) }]), "end"),
            (edited_report(|report| report.worker = None), "worker"),
            (edited_report(|report| report.units.push(String::new())), "units"),
            (edited_report(|report| report.object.as_mut().unwrap().units.push(String::new())), "units"),
            (edited_report(|report| report.object.as_mut().unwrap().hash.truncate(31)), "hash"),
            (Reservation::try_from(proto::ReserveRequest::default()).err(), "bytes_per_second"),
            (wait(None), "wait"),
            (wait(Some(prost_types::Duration { seconds: -1, nanos: 0 })), "wait"),
        ] {
            assert!(error.as_ref().is_some_and(|error| error.to_string().contains(field)), "{field}: {error:?}");
        }
    }
}
