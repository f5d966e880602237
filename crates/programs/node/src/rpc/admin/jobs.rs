//! The `Jobs` service: one view of backups and the jobs of the `control` crate.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use backup::jobs::{Verify, describe_backups};
use cluster::ClusterError;
use control::job::JobKind as _;
use namespace::View;
use tokio::sync::mpsc::{self, Sender};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};
use types::{ErrorKind, JobId, JobOperation, Principal, Timestamp};
use wire::v1::jobs_server::Jobs;
use wire::{ErrorCode, Failure, JobName, Page, RpcResult, v1};

use crate::daemon::Member;
use crate::rpc::admin::protection::verification::spawn_until_closed;
use crate::rpc::admin::redaction::Redaction;
use crate::rpc::{AdminService, invalid_setting};

/// Updates buffered for a slow watcher.
const WATCH_QUEUE: usize = 4;
/// Shortest interval between two reads of a watched job. A busy file system changes the state far more often.
const WATCH_INTERVAL: Duration = Duration::from_millis(50);
/// The same for a backup, which may take less than that in all.
const BACKUP_WATCH_INTERVAL: Duration = Duration::from_millis(5);
/// The kinds that an operator can start, and may therefore cancel.
const OPERATOR_KINDS: [&str; 3] = [JobName::BACKUP, Verify::NAME, cluster::maintenance::Scrub::NAME];

/// The place of a job in the list: its start in seconds and nanoseconds, and its name.
type Position = (i64, i32, Option<JobName>);

pub(super) async fn read_job(member: &Member, name: JobName) -> Result<v1::Job, Status> {
    let now = member.jobs().now();
    Ok(member.state.read(move |view| find(&view, &name, now)).await?)
}

#[tonic::async_trait]
impl Jobs for AdminService {
    type WatchStream = ReceiverStream<Result<v1::Job, Status>>;

    async fn get(&self, request: Request<v1::GetJobRequest>) -> RpcResult<v1::Job> {
        let job = read_job(self.daemon.member()?, request.get_ref().name.parse()?).await?;
        Ok(Response::new(Redaction::of(&request).job(job)))
    }

    async fn list(&self, request: Request<v1::ListJobsRequest>) -> RpcResult<v1::ListJobsResponse> {
        let member = self.daemon.member()?;
        let redaction = Redaction::of(&request);
        let request = request.into_inner();
        if !request.kind.is_empty() {
            member.backups()?.check_job_kind(&request.kind)?;
        }
        let unresolved = request.unresolved;
        let now = member.jobs().now();
        let jobs = member.state.read(move |view| all(&view, unresolved, now)).await?;
        Ok(Response::new(page(jobs.into_iter().map(|job| redaction.job(job)).collect(), &request)?))
    }

    async fn watch(&self, request: Request<v1::WatchJobRequest>) -> RpcResult<Self::WatchStream> {
        let member = self.daemon.member()?;
        let name: JobName = request.get_ref().name.parse()?;
        // An unknown job is an error of the RPC, not of the stream. The local state then includes the job as well.
        read_job(member, name.clone()).await?;
        let (sender, states) = mpsc::channel(WATCH_QUEUE);
        let watching = watch(Arc::clone(member), name, Redaction::of(&request), sender.clone());
        spawn_until_closed(member, "watch job", sender, watching);
        Ok(Response::new(ReceiverStream::new(states)))
    }

    async fn cancel(&self, request: Request<v1::CancelJobRequest>) -> RpcResult<v1::Job> {
        let (member, principal, request) = self.unpack(request)?;
        let name: JobName = request.name.parse()?;
        if matches!(principal, Principal::Operator(_)) && !OPERATOR_KINDS.contains(&name.kind.as_str()) {
            let message = format!("only an admin may cancel a {} job", name.kind);
            return Err(Failure::new(ErrorKind::Denied, ErrorCode::AdminOnly, message).into());
        }
        if name.kind == JobName::BACKUP {
            member.state.propose_for(principal, JobOperation::Cancel { job: JobId(name.number) }.into()).await?;
        } else {
            member.imports().check_cancellable(&name).await.map_err(import::ImportError::into_failure)?;
            member.jobs().cancel(principal, name.clone()).await?;
        }
        let job = read_job(member, name).await?;
        job.check_cancelled()?;
        Ok(Response::new(job))
    }

    async fn dismiss(&self, request: Request<v1::DismissJobRequest>) -> RpcResult<v1::Job> {
        let (member, principal, request) = self.unpack(request)?;
        let name: JobName = request.name.parse()?;
        if !read_job(member, name.clone()).await?.has_ended() {
            let message = format!("job {name} is still running: wait for it, or cancel it");
            return Err(Failure::new(ErrorKind::Conflict, ErrorCode::JobRunning, message).into());
        }
        if name.kind == JobName::BACKUP {
            return Err(invalid_setting("a backup cannot be dismissed: its policy needs one that succeeds").into());
        }
        member.jobs().dismiss(principal, name.clone()).await?;
        read_job(member, name).await.map(Response::new)
    }
}

fn find(view: &View, name: &JobName, now: Timestamp) -> Result<v1::Job, ClusterError> {
    let found = match name.kind.as_str() {
        JobName::BACKUP => match view.job(JobId(name.number)) {
            Err(failure) if failure.kind() == ErrorKind::NotFound => None,
            job => describe_backups(view, vec![job?], now)?.pop(),
        },
        _ => control::job::get(view, name, now)?,
    };
    let mut job = found.ok_or_else(|| name.not_found())?;
    import::describe(view, &mut job, now)?;
    backup::jobs::describe_pause(view, &mut job, now);
    Ok(job)
}

/// Returns the jobs of all kinds. Each kind bounds its history.
fn all(view: &View, unresolved: bool, now: Timestamp) -> Result<Vec<v1::Job>, ClusterError> {
    let backups = if unresolved { view.open_jobs()? } else { view.jobs().collect::<Result<_, _>>()? };
    let mut jobs = describe_backups(view, backups, now)?;
    jobs.extend(control::job::list(view, now)?);
    jobs.retain(|job| !unresolved || !job.has_ended() || !job.problems.is_empty());
    jobs.iter_mut().try_for_each(|job| import::describe(view, job, now))?;
    jobs.iter_mut().for_each(|job| backup::jobs::describe_pause(view, job, now));
    Ok(jobs)
}

/// Selects a page. Its token is the position of the previous page's last job, so new jobs do not shift it.
fn page(mut jobs: Vec<v1::Job>, request: &v1::ListJobsRequest) -> Result<v1::ListJobsResponse, Failure> {
    let is_selected = |filter: &str, value: &str| filter.is_empty() || filter == value;
    jobs.retain(|job| is_selected(&request.kind, &job.kind) && is_selected(&request.subject, &job.subject));
    let page = Page::<String>::new(request.page_size, &request.page_token)?;
    if let Some(token) = &page.after {
        let last = parse_token(token).ok_or_else(|| invalid_setting("invalid page token"))?;
        jobs.retain(|job| position(job) < last);
    }
    jobs.sort_by_cached_key(|job| Reverse(position(job)));
    let next_page_token = page.truncate(&mut jobs, token);
    Ok(v1::ListJobsResponse { jobs, next_page_token })
}

fn position(job: &v1::Job) -> Position {
    let start = job.start_time.unwrap_or_default();
    (start.seconds, start.nanos, job.name.parse().ok())
}

fn token(job: &v1::Job) -> String {
    let (seconds, nanos, _) = position(job);
    format!("{seconds}/{nanos}/{}", job.name)
}

fn parse_token(token: &str) -> Option<Position> {
    let mut parts = token.splitn(3, '/');
    Some((parts.next()?.parse().ok()?, parts.next()?.parse().ok()?, Some(parts.next()?.parse().ok()?)))
}

/// Sends the job's current state and every change until it ends.
async fn watch(member: Arc<Member>, name: JobName, redaction: Redaction, states: Sender<Result<v1::Job, Status>>) {
    let jobs = member.jobs();
    let interval = if name.kind == JobName::BACKUP { BACKUP_WATCH_INTERVAL } else { WATCH_INTERVAL };
    let mut sent = None;
    loop {
        let name = name.clone();
        let now = jobs.now();
        let read = move |view: View| find(&view, &name, now).map(|job| (view.applied_index(), redaction.job(job)));
        let (index, job) = match member.state.read_local(read).await {
            Ok(read) => read,
            Err(error) => return drop(states.send(Err(error.into())).await),
        };
        if sent.as_ref() != Some(&job) {
            if states.send(Ok(job.clone())).await.is_err() || job.has_ended() {
                return;
            }
            sent = Some(job);
        }
        futures::future::join(jobs.clock.sleep(interval), jobs.state.applied_after(index)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_list_each_job_once_although_new_ones_start() {
        let job = |name: &str, seconds| v1::Job {
            name: name.to_owned(),
            start_time: Some(v1::Timestamp { seconds, nanos: 0 }),
            ..v1::Job::default()
        };
        let names = |page: &v1::ListJobsResponse| page.jobs.iter().map(|job| job.name.clone()).collect::<Vec<_>>();
        let mut jobs = vec![job("backup-9", 2), job("prune-1", 3), job("backup-10", 2), job("restore-1", 1)];
        let mut request = v1::ListJobsRequest { page_size: 2, ..v1::ListJobsRequest::default() };
        let first = page(jobs.clone(), &request).unwrap();
        assert_eq!(names(&first), ["prune-1", "backup-10"]);

        jobs.push(job("verify-1", 4));
        request.page_token = first.next_page_token;
        let second = page(jobs.clone(), &request).unwrap();
        assert_eq!(names(&second), ["backup-9", "restore-1"]);
        assert_eq!(second.next_page_token, "");

        request.page_token = "2/x".to_owned();
        assert_eq!(page(jobs, &request).unwrap_err().kind, ErrorKind::InvalidRequest);
    }
}
