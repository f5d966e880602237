//! Policies and the steps of backup jobs.

use bytes::Bytes;
use types::{
    CommitReference, CommitTicket, Job, JobOperation, JobPhase, JobTotals, ObjectReport, Operation, Outcome, PolicyId,
    PolicySpec, Registration, Shrinkage, SiteId,
};

use crate::cluster::site;
use crate::snapshots::drop_all;
use crate::{Prepare, World, run};

const POLICY: &str = "measured";
/// So many upload objects go with a job when it ends: it is left to others to forget the rest.
const FORGOTTEN_WITH_THE_JOB: usize = 1000;

/// Operations on policies and jobs.
pub const OPERATIONS: &[(&str, Prepare)] = &[
    ("create a policy", |world| {
        let (policy, site) = (policy(world), site(world));
        world.apply(Operation::Register(Registration::DeletePolicy { policy }));
        create_policy(site)
    }),
    ("delete a policy", |world| Operation::Register(Registration::DeletePolicy { policy: policy(world) })),
    ("start a job", |world| {
        let policy = policy(world);
        start(world, policy)
    }),
    ("take a job over", |world| {
        let Job { id: job, fence, coordinator, .. } = begin(world);
        Operation::Job(JobOperation::Take { job, fence, coordinator })
    }),
    ("report an object", |world| {
        let job = begin(world);
        report(&job, 0)
    }),
    ("note a job's progress", |world| {
        let Job { id: job, fence, .. } = begin(world);
        Operation::Job(JobOperation::Progress { job, fence, totals: JobTotals::default() })
    }),
    ("seal a job", |world| {
        let Job { id: job, fence, .. } = begin(world);
        Operation::Job(JobOperation::Seal { job, fence })
    }),
    ("fix a commit", |world| {
        let job = begin(world);
        world.apply(Operation::Job(JobOperation::Seal { job: job.id, fence: job.fence }));
        fix_commit(world, &job)
    }),
    ("confirm a commit", |world| {
        let job = begin(world);
        let (id, fence) = (job.id, job.fence);
        world.apply(Operation::Job(JobOperation::Seal { job: id, fence }));
        let fixed = fix_commit(world, &job);
        world.apply(fixed);
        Operation::Job(JobOperation::Confirm { job: id, fence })
    }),
    ("fail a job", |world| {
        let Job { id: job, fence, .. } = begin(world);
        Operation::Job(JobOperation::Fail { job, fence, reason: "the site is full".to_owned() })
    }),
    ("cancel a job", |world| Operation::Job(JobOperation::Cancel { job: begin(world).id })),
    ("forget a hundred objects of a job", |world| {
        let job = begin(world);
        let reports = (0..FORGOTTEN_WITH_THE_JOB + 100).map(|number| report(&job, number)).collect();
        let entry = world.entry_of(reports);
        run(&world.store, &entry);
        world.apply(Operation::Job(JobOperation::Cancel { job: job.id }));
        Operation::Job(JobOperation::ForgetObjects { job: job.id, rows_max: 10_000 })
    }),
];

/// The policy, which is made if it is not there. It has no open job.
fn policy(world: &mut World) -> PolicyId {
    end_jobs(world);
    if let Ok(policy) = world.view().policy_by_name(POLICY) {
        return policy.id;
    }
    let site = site(world);
    world.apply(Operation::Register(Registration::KitExported { site }));
    let Outcome::Policy(policy) = world.apply(create_policy(site)) else { panic!("a policy") };
    policy.id
}

fn create_policy(site: SiteId) -> Operation {
    Operation::Register(Registration::CreatePolicy(PolicySpec::new(POLICY, site, &["/"])))
}

/// Ends the open job, and drops the snapshots that nobody needs any more.
fn end_jobs(world: &mut World) {
    for Job { id: job, fence, phase, .. } in world.view().open_jobs().unwrap() {
        world.apply(Operation::Job(match phase {
            // It must not be given up any more.
            JobPhase::Committing(_) => JobOperation::Confirm { job, fence },
            _ => JobOperation::Cancel { job },
        }));
    }
    drop_all(world);
}

fn start(world: &World, policy: PolicyId) -> Operation {
    Operation::Job(JobOperation::Start { policy, coordinator: world.node, shrinkage: Shrinkage::Refuse, full: false })
}

/// A job that has just begun.
fn begin(world: &mut World) -> Job {
    let policy = policy(world);
    let Outcome::Job(job) = world.apply(start(world, policy)) else { panic!("a job") };
    job
}

fn report(job: &Job, number: usize) -> Operation {
    let (name, units) = (format!("objects/{number:040}"), vec!["unit".to_owned()]);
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

fn fix_commit(world: &World, job: &Job) -> Operation {
    let parent = world.view().site(job.site).unwrap().state.head.map(|head| head.number);
    let number = parent.map_or(1, |parent| parent + 1);
    let commit = CommitReference { number, name: format!("commits/{number}") };
    let ticket = CommitTicket { commit, bytes: Bytes::from_static(&[3; 1000]) };
    Operation::Job(JobOperation::FixCommit { job: job.id, fence: job.fence, parent, ticket })
}
