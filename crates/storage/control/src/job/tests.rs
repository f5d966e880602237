//! The life of a job, with attempts that the test ends by hand.

use runtime::Tasks;
use serde::Deserialize;
use tokio::sync::{mpsc, oneshot};
use types::ImportLock;
use wire::v1::JobState;
use wire::{ErrorCode, RequestId};

use super::runner::ATTEMPTS_MAX;
use super::*;
use crate::LocalCluster;

const ADMIN: Principal = Principal::User(0);
const TICK: Duration = Duration::from_millis(2);
const DEADLINE: Duration = Duration::from_mins(1);

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Manual(String);

/// A running attempt of a [`Manual`] job.
struct Attempt {
    node: u64,
    subject: String,
    progress: Progress,
    outcome: oneshot::Sender<Result<v1::PruneReport, JobError>>,
}

impl JobKind for Manual {
    const NAME: &'static str = "manual";
    const ACTION: Action = Action::PruneRepository;

    type Context = (u64, mpsc::Sender<Attempt>);
    type Report = v1::PruneReport;

    fn subject(&self) -> String {
        self.0.clone()
    }

    async fn run(&self, (node, attempts): &Self::Context, progress: &Progress) -> Result<Self::Report, JobError> {
        let (outcome, ended) = oneshot::channel();
        let attempt = Attempt { node: *node, subject: self.subject(), progress: progress.clone(), outcome };
        let _test_has_ended = attempts.send(attempt).await;
        ended.await.unwrap_or_else(|_| Err(JobError::Interrupted("dropped".to_owned())))
    }
}

#[derive(Serialize, Deserialize)]
struct Serial(Manual);

impl JobKind for Serial {
    const NAME: &'static str = "serial";
    const ACTION: Action = Manual::ACTION;
    const IS_SERIAL: bool = true;

    type Context = (u64, mpsc::Sender<Attempt>);
    type Report = v1::PruneReport;

    fn subject(&self) -> String {
        self.0.subject()
    }

    async fn run(&self, context: &Self::Context, progress: &Progress) -> Result<Self::Report, JobError> {
        self.0.run(context, progress).await
    }
}

/// Holds a lock with the name of its subject.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Shared(Manual);

impl JobKind for Shared {
    const NAME: &'static str = "shared";
    const ACTION: Action = Manual::ACTION;

    type Context = (u64, mpsc::Sender<Attempt>);
    type Report = v1::PruneReport;

    fn subject(&self) -> String {
        self.0.subject()
    }

    async fn run(&self, context: &Self::Context, progress: &Progress) -> Result<Self::Report, JobError> {
        self.0.run(context, progress).await
    }
}

impl shared::SharedJob for Shared {
    fn held_records(&self) -> RecordUpdate {
        RecordUpdate::default().put(&self.subject(), &ImportLock, Condition::Any)
    }

    fn must_finish(&self) -> bool {
        true
    }
}

impl Attempt {
    fn succeed(self, bytes_live: u64) {
        self.outcome.send(Ok(v1::PruneReport { bytes_live, ..v1::PruneReport::default() })).unwrap();
    }

    fn fail(self) {
        self.outcome
            .send(Err(JobError::Failed(Failure::new(ErrorKind::Denied, ErrorCode::Site, "access denied"))))
            .unwrap();
    }
}

struct Fixture {
    cluster: LocalCluster,
    tasks: Tasks,
    sender: mpsc::Sender<Attempt>,
    attempts: mpsc::Receiver<Attempt>,
}

impl Fixture {
    fn new() -> Self {
        let (sender, attempts) = mpsc::channel(8);
        Self { cluster: LocalCluster::default(), tasks: Tasks::new("test"), sender, attempts }
    }

    fn jobs(&self, node: u64) -> Jobs {
        Jobs { node: NodeId(node), state: self.cluster.state(node), clock: Clock::real() }
    }

    fn boot(&self, node: u64) -> Tasks {
        let options = RunnerOptions { poll: TICK, progress: TICK, restart_pause: TICK, offline_grace: TICK };
        let cluster = self.cluster.clone();
        let runner = Runner::new(self.jobs(node), options, move |node| cluster.is_online(node));
        let tasks = self.tasks.child("node");
        runner
            .register_shared::<Shared>((node, self.sender.clone()))
            .register::<Serial>((node, self.sender.clone()))
            .register::<Manual>((node, self.sender.clone()))
            .spawn(&tasks);
        tasks
    }

    async fn start(&self, node: u64, subject: &str) -> JobName {
        self.jobs(node).start(ADMIN, &Manual(subject.to_owned())).await.unwrap().name.parse().unwrap()
    }

    async fn next_attempt(&mut self) -> Attempt {
        Clock::real().timeout(DEADLINE, self.attempts.recv()).await.unwrap().unwrap()
    }

    fn job(&self, name: &JobName) -> v1::Job {
        get(&self.cluster.view(), name, self.jobs(1).now()).unwrap().unwrap()
    }

    async fn until(&self, name: &JobName, condition: impl Fn(&v1::Job) -> bool) -> v1::Job {
        let wait = async {
            while !condition(&self.job(name)) {
                Clock::real().sleep(TICK).await;
            }
        };
        Clock::real().timeout(DEADLINE, wait).await.unwrap_or_else(|_| panic!("{:?}", self.job(name)));
        self.job(name)
    }

    /// Runs a job on node 1 until it has failed.
    async fn failed_job(&mut self, subject: &str) -> JobName {
        let name = self.start(1, subject).await;
        self.next_attempt().await.fail();
        self.until(&name, v1::Job::has_ended).await;
        name
    }
}

#[tokio::test]
async fn job_shows_its_progress_and_then_its_report() {
    let mut fixture = Fixture::new();
    let name = fixture.start(1, "cloud").await;
    assert_eq!((name.to_string().as_str(), fixture.job(&name).state()), ("manual-1", JobState::Queued));
    fixture.boot(1);
    let attempt = fixture.next_attempt().await;
    attempt.progress.begin_transfer("reading", 100);
    attempt.progress.set_bytes(25);
    let running = fixture.until(&name, |job| job.progress.as_ref().is_some_and(|progress| progress.done == 25)).await;
    let progress = running.progress.unwrap();
    assert_eq!((progress.phase.as_str(), progress.total), ("reading", 100));

    attempt.succeed(7);
    let ended = fixture.until(&name, v1::Job::has_ended).await;
    assert_eq!(ended.state(), JobState::Succeeded);
    assert_eq!(ended.unpack::<v1::PruneReport>().unwrap().bytes_live, 7);
    assert_eq!(fixture.cluster.audited(), ["repo.prune cloud"]);
    assert!(<Job>::open(&fixture.cluster.view(), "").unwrap().is_empty());
}

#[tokio::test]
async fn serial_job_waits_for_those_of_other_subjects() {
    let mut fixture = Fixture::new();
    fixture.boot(1);
    fixture.jobs(1).start(ADMIN, &Serial(Manual("/a".to_owned()))).await.unwrap();
    let first = fixture.next_attempt().await;
    let second = fixture.jobs(1).start(ADMIN, &Serial(Manual("/a/b".to_owned()))).await.unwrap();
    fixture.start(1, "disk").await;
    let other = fixture.next_attempt().await;
    assert_eq!(
        (other.subject.as_str(), fixture.job(&second.name.parse().unwrap()).state()),
        ("disk", JobState::Queued)
    );
    first.succeed(0);
    assert_eq!(fixture.next_attempt().await.subject, "/a/b");
}

#[tokio::test]
async fn repeated_request_starts_one_job() {
    let fixture = Fixture::new();
    for (request, node, expected) in [(1, 1, 1), (1, 2, 1), (2, 1, 2), (1, 1, 1)] {
        assert_eq!(RequestId::new(0, request).scope(fixture.start(node, "cloud")).await.number, expected);
    }
}

#[tokio::test]
async fn job_runs_again_after_its_node_restarts() {
    let mut fixture = Fixture::new();
    let process = fixture.boot(2);
    let name = fixture.start(2, "cloud").await;
    let _first = fixture.next_attempt().await;
    process.close(DEADLINE).await.unwrap();
    fixture.boot(2);
    fixture.next_attempt().await.succeed(0);
    assert_eq!(fixture.until(&name, v1::Job::has_ended).await.state(), JobState::Succeeded);
}

#[tokio::test]
async fn leader_takes_over_from_an_isolated_node_whose_outcome_is_then_ignored() {
    let mut fixture = Fixture::new();
    fixture.boot(1);
    let isolated = fixture.boot(2);
    let name = fixture.start(2, "cloud").await;
    let first = fixture.next_attempt().await;
    fixture.cluster.isolate(2);
    let second = fixture.next_attempt().await;
    assert_eq!((first.node, second.node), (2, 1));

    // The runtime has one thread, so the attempt ends during the pause, before it can know of its successor.
    first.fail();
    Clock::real().sleep(TICK).await;
    fixture.cluster.reconnect(2);
    while isolated.running().len() > 1 {
        Clock::real().sleep(TICK).await;
    }
    assert_eq!(fixture.job(&name).state(), JobState::Running);
    second.succeed(0);
    let ended = fixture.until(&name, v1::Job::has_ended).await;
    assert_eq!((ended.state(), ended.node), (JobState::Succeeded, Some(1)));
}

#[tokio::test]
async fn cancelling_stops_a_job_and_lets_the_next_of_its_subject_run() {
    let mut fixture = Fixture::new();
    fixture.boot(1);
    let first = fixture.start(1, "cloud").await;
    let mut attempt = fixture.next_attempt().await;
    let second = fixture.start(1, "cloud").await;
    fixture.start(1, "disk").await;
    let other = fixture.next_attempt().await;
    assert_eq!((other.subject.as_str(), fixture.job(&second).state()), ("disk", JobState::Queued));

    fixture.jobs(2).cancel(ADMIN, first.clone()).await.unwrap();
    Clock::real().timeout(DEADLINE, attempt.outcome.closed()).await.unwrap();
    assert_eq!(fixture.job(&first).state(), JobState::Cancelled);
    assert_eq!(fixture.next_attempt().await.subject, "cloud");
    assert_eq!(fixture.cluster.audited().last().unwrap(), "job.cancel manual-1");
    let unknown = fixture.jobs(1).cancel(ADMIN, JobName { number: 9, ..first }).await.unwrap_err();
    assert_eq!(unknown.kind, ErrorKind::NotFound);
}

#[tokio::test]
async fn job_that_is_always_interrupted_fails() {
    let mut fixture = Fixture::new();
    fixture.boot(1);
    let name = fixture.start(1, "cloud").await;
    for _ in 0..ATTEMPTS_MAX {
        drop(fixture.next_attempt().await);
    }
    assert_eq!(fixture.until(&name, v1::Job::has_ended).await.error.unwrap().code, "interrupted");
    assert!(fixture.attempts.is_empty());
}

#[tokio::test]
async fn failure_needs_attention_until_it_is_superseded_or_dismissed() {
    let mut fixture = Fixture::new();
    fixture.boot(1);
    let cloud = fixture.failed_job("cloud").await;
    let disk = fixture.failed_job("disk").await;
    assert_eq!(fixture.job(&cloud).problems[0].to_string(), "manual of cloud failed: access denied");

    let retry = fixture.start(1, "cloud").await;
    let attempt = fixture.next_attempt().await;
    assert!(!fixture.job(&cloud).problems.is_empty(), "a running job proves nothing yet");
    attempt.succeed(0);
    fixture.until(&retry, v1::Job::has_ended).await;
    assert!(fixture.job(&cloud).problems.is_empty() && !fixture.job(&disk).problems.is_empty());
    fixture.jobs(1).dismiss(ADMIN, disk.clone()).await.unwrap();
    assert!(fixture.job(&disk).problems.is_empty());
}

#[tokio::test]
async fn scheduled_job_waits_for_an_open_one_and_pauses_after_a_cancelled_one() {
    let fixture = Fixture::new();
    let jobs = fixture.jobs(1);
    let kind = Manual("cloud".to_owned());
    let manual = fixture.start(1, "cloud").await;
    assert_eq!(jobs.start_scheduled(&kind, Duration::ZERO).await.unwrap().name, "manual-1");
    jobs.cancel(ADMIN, manual).await.unwrap();
    assert_eq!(jobs.start_scheduled(&kind, DEADLINE).await.unwrap().name, "manual-1");
    assert_eq!(jobs.start_scheduled(&kind, Duration::ZERO).await.unwrap().name, "manual-2");
}

#[tokio::test]
async fn open_and_ended_jobs_are_bounded_but_a_failure_stays() {
    let mut fixture = Fixture::new();
    let process = fixture.boot(1);
    let failed = fixture.failed_job("disk").await;
    process.close(DEADLINE).await.unwrap();
    let mut open = Vec::new();
    for _ in 0..OPEN_MAX {
        open.push(fixture.start(1, "cloud").await);
    }
    let jobs = fixture.jobs(1);
    assert_eq!(jobs.start(ADMIN, &Manual("cloud".to_owned())).await.unwrap_err().code.as_str(), "too_many_jobs");
    for name in open {
        jobs.cancel(ADMIN, name).await.unwrap();
    }
    fixture.start(1, "cloud").await;
    assert_eq!(list(&fixture.cluster.view(), jobs.now()).unwrap().len(), ENDED_MAX + 2);
    assert!(!fixture.job(&failed).problems.is_empty());
}

#[test]
fn waiting_too_long_for_a_lease_only_interrupts_a_job() {
    let conflict = types::LeaseConflict { directories: Vec::new(), keep_shared: false, requester: None, moved: None };
    for error in [types::OperationError::Leased(conflict), types::OperationError::Deferred] {
        assert!(matches!(JobError::from(Failure::from(error)), JobError::Interrupted(_)));
    }
}

#[tokio::test]
async fn shared_job_runs_on_every_node_and_holds_its_records_until_it_ends() {
    let mut fixture = Fixture::new();
    let jobs = fixture.jobs(1);
    let locks = |fixture: &Fixture| -> Vec<_> {
        fixture.cluster.view().records::<ImportLock>().unwrap().into_iter().map(|lock| lock.name).collect()
    };
    let value = Shared(Manual("first".to_owned()));
    let start = |number| jobs.start_shared(By::NODE, number, &value);
    let name = |number| JobName { kind: Shared::NAME.to_owned(), number };
    let rename = |job: &mut Shared| job.0 = Manual("second".to_owned());
    start(1).await.unwrap();
    assert_eq!(start(1).await.unwrap_err().kind, ErrorKind::Conflict);
    assert_eq!(locks(&fixture), ["first"]);
    jobs.update(By::NODE, 1, rename).await.unwrap().unwrap();
    assert_eq!(locks(&fixture), ["second"]);
    jobs.cancel(ADMIN, name(1)).await.unwrap();
    assert!(jobs.update(By::NODE, 1, rename).await.unwrap().is_none());
    assert!(locks(&fixture).is_empty() && !fixture.job(&name(1)).problems.is_empty());

    start(2).await.unwrap();
    fixture.boot(1);
    fixture.boot(2);
    let [first, second] = [fixture.next_attempt().await, fixture.next_attempt().await];
    assert_ne!(first.node, second.node);
    second.succeed(1);
    assert_eq!(fixture.until(&name(2), v1::Job::has_ended).await.state(), JobState::Succeeded);
    assert!(locks(&fixture).is_empty() && fixture.job(&name(1)).problems.is_empty());
}
