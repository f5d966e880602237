//! Valid messages with every field set, for tests and as fuzzing seeds.

use std::num::NonZeroU64;

use types::{Fence, Incarnation, JobId, Lin, NodeId, ObjectReport};

use crate::plan::{Item, Unit};
use crate::rpc::{PullRequest, Report, Reservation, WorkerId};

pub fn pull() -> PullRequest {
    let worker = WorkerId { node: NodeId(3), incarnation: Incarnation(9), start: 1 };
    PullRequest { job: JobId(7), fence: Fence(2), worker, number: 5 }
}

pub fn unit() -> Unit {
    let range = Item { lin: Lin(8), from: 1 << 28, until: Some(1 << 29) };
    Unit::new(vec![Item::whole(Lin(7)), range], 1 << 28, Some(NodeId(3)))
}

pub fn report() -> Report {
    let PullRequest { job, fence, worker, .. } = pull();
    let object = Some(ObjectReport {
        name: "objects/example".to_owned(),
        size: 1 << 26,
        hash: [1; 32],
        node: worker.node,
        bytes_plain: 1 << 27,
        units: vec![unit().name.to_string()],
        unreadable: vec![(Lin(8), 4096)],
    });
    let failure = Some("access denied".into());
    Report { job, fence, worker, object, units: vec![unit().name], lins: 4, failure, rejected: true }
}

pub const fn reservation() -> Reservation {
    Reservation { budget: super::Budget::Job(JobId(7)), bytes: 1 << 26, limit: NonZeroU64::MAX }
}
