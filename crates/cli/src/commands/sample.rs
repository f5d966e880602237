//! Records for tests.

use types::{
    Epoch, Fence, Job, JobId, JobPhase, JobTotals, NodeId, Policy, PolicyId, PolicySpec, SetDefinition, SetId,
    Shrinkage, SiteId, SnapshotId, Timestamp,
};

/// A policy whose last backup is that of [`job`].
pub fn policy() -> Policy {
    Policy {
        id: PolicyId(2),
        spec: PolicySpec::new("nightly", SiteId(1), &["/"]),
        set: SetId(2),
        base_definition: None,
        base: Some(Epoch(3)),
        base_snapshot: None,
        base_lins: 0,
        base_unreadable: Vec::new(),
        needs_full: false,
    }
}

/// A job in a phase; it took five seconds.
pub fn job(phase: JobPhase) -> Job {
    let time = |seconds| Timestamp { seconds, nanoseconds: 0 };
    Job {
        id: JobId(7),
        policy: PolicyId(2),
        site: SiteId(1),
        set: SetId(2),
        definition: SetDefinition::default(),
        epoch: Epoch(3),
        fence: Fence(1),
        coordinator: NodeId(4),
        takeovers: 0,
        snapshot: SnapshotId(5),
        base: None,
        base_snapshot: None,
        shrinkage: Shrinkage::Refuse,
        phase,
        totals: JobTotals::default(),
        started: time(0),
        finished: Some(time(5)),
    }
}
