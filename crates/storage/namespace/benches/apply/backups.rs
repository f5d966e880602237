//! Policies and backup job steps.

use bytes::Bytes;
use types::{
    CommitReference, CommitTicket, Job, JobOperation, JobPhase, JobTotals, ObjectReport, Operation, Outcome, PolicyId,
    PolicySpec, Registration, Shrinkage, SiteId,
};

use crate::cluster::site;
use crate::snapshots::drop_all;
use crate::{Fixture, Prepare, run};

const POLICY: &str = "measured";

pub const OPERATIONS: &[(&str, Prepare)] = &[
    ("create a policy", |fixture| {
        let policy = policy(fixture);
        let site = site(fixture);
        fixture.apply(Operation::Register(Registration::DeletePolicy { policy }));
        create_policy(site)
    }),
    ("delete a policy", |fixture| Operation::Register(Registration::DeletePolicy { policy: policy(fixture) })),
    ("start a job", |fixture| {
        let policy = policy(fixture);
        start(fixture, policy)
    }),
    ("take a job over", |fixture| {
        let Job { id: job, fence, coordinator, .. } = begin(fixture);
        Operation::Job(JobOperation::TakeOver { job, fence, coordinator })
    }),
    ("report an object", |fixture| {
        let job = begin(fixture);
        report(&job, 0)
    }),
    ("record job progress", |fixture| {
        let Job { id: job, fence, .. } = begin(fixture);
        Operation::Job(JobOperation::Progress { job, fence, totals: JobTotals::default() })
    }),
    ("seal a job", |fixture| {
        let Job { id: job, fence, .. } = begin(fixture);
        Operation::Job(JobOperation::Seal { job, fence })
    }),
    ("fix a commit", |fixture| {
        let job = begin(fixture);
        fixture.apply(Operation::Job(JobOperation::Seal { job: job.id, fence: job.fence }));
        prepare_commit(fixture, &job)
    }),
    ("confirm a commit", |fixture| {
        let job = begin(fixture);
        let id = job.id;
        let fence = job.fence;
        fixture.apply(Operation::Job(JobOperation::Seal { job: id, fence }));
        let fixed = prepare_commit(fixture, &job);
        fixture.apply(fixed);
        Operation::Job(JobOperation::Confirm { job: id, fence })
    }),
    ("fail a job", |fixture| {
        let Job { id: job, fence, .. } = begin(fixture);
        Operation::Job(JobOperation::Fail { job, fence, reason: "the site is full".into() })
    }),
    ("cancel a job", |fixture| Operation::Job(JobOperation::Cancel { job: begin(fixture).id })),
    ("delete 100 object rows of a job", |fixture| {
        let job = begin(fixture);
        let reports = (0..100).map(|number| report(&job, number)).collect();
        let entry = fixture.entry_of(reports);
        run(&fixture.store, &entry);
        fixture.apply(Operation::Job(JobOperation::Cancel { job: job.id }));
        Operation::Job(JobOperation::ForgetObjects { job: job.id, rows_max: 10_000 })
    }),
];

/// Returns the policy, creating it if needed, with no open job.
fn policy(fixture: &mut Fixture) -> PolicyId {
    end_jobs(fixture);
    if let Ok(policy) = fixture.view().policy_by_name(POLICY) {
        return policy.id;
    }
    let site = site(fixture);
    fixture.apply(Operation::Register(Registration::KitExported { site }));
    let Outcome::Policy(policy) = fixture.apply(create_policy(site)) else { panic!("a policy") };
    policy.id
}

fn create_policy(site: SiteId) -> Operation {
    Operation::Register(Registration::CreatePolicy(PolicySpec::new(POLICY, site, &["/"])))
}

/// Ends the open job and drops unused snapshots.
fn end_jobs(fixture: &mut Fixture) {
    for Job { id: job, fence, phase, .. } in fixture.view().open_jobs().unwrap() {
        fixture.apply(Operation::Job(match phase {
            // A fixed commit cannot be cancelled.
            JobPhase::Committing(_) => JobOperation::Confirm { job, fence },
            _ => JobOperation::Cancel { job },
        }));
    }
    drop_all(fixture);
}

fn start(fixture: &Fixture, policy: PolicyId) -> Operation {
    Operation::Job(JobOperation::Start { policy, coordinator: fixture.node, shrinkage: Shrinkage::Reject, full: false })
}

/// Starts a job.
fn begin(fixture: &mut Fixture) -> Job {
    let policy = policy(fixture);
    let Outcome::Job(job) = fixture.apply(start(fixture, policy)) else { panic!("a job") };
    job
}

fn report(job: &Job, number: usize) -> Operation {
    let name = format!("objects/{number:040}");
    let units = vec!["unit".to_owned()];
    let object = ObjectReport {
        name,
        size: 64 << 20,
        hash: [1; 32],
        node: job.coordinator,
        bytes_plain: 1,
        unreadable: Vec::new(),
        units,
    };
    Operation::Job(JobOperation::Report { job: job.id, fence: job.fence, object })
}

fn prepare_commit(fixture: &Fixture, job: &Job) -> Operation {
    let parent = fixture.view().site(job.site).unwrap().state.head.map(|head| head.number);
    let number = parent.map_or(1, |parent| parent + 1);
    let commit = CommitReference { number, name: format!("commits/{number}") };
    let ticket = CommitTicket { commit, bytes: Bytes::from_static(&[3; 1000]), expired: Vec::new() };
    Operation::Job(JobOperation::PrepareCommit { job: job.id, fence: job.fence, parent, ticket })
}
