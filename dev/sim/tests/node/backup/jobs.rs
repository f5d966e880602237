//! Starting and cancelling backup jobs.

use client::Client;
use types::{ErrorKind, Job, JobId, JobPhase, PolicySpec, Shrinkage, SnapshotSchedule};
use wire::JobName;
use wire::v1::{CancelJobRequest, JobState};

use crate::harness::{Daemons, simulate, site_request};

pub async fn until(daemons: &Daemons, client: &Client, id: JobId, phase: impl Fn(&JobPhase) -> bool) -> Job {
    let look = || async {
        let jobs = client.backup_jobs(None).await.map_err(|error| error.to_string())?;
        let job = jobs.into_iter().find(|job| job.id == id).ok_or("job is not listed")?;
        if phase(&job.phase) { Ok(job) } else { Err(format!("{job:?}")) }
    };
    daemons.until("the job reaches the phase", look).await
}

#[test]
fn job_needs_exported_kit_and_can_be_cancelled() {
    simulate(async || {
        let daemons = Daemons::start(1);
        daemons.form().await;
        let client = daemons.client(0).await;
        let site = client.add_site(site_request(&daemons, "cloud", 7)).await.unwrap();
        let policy = client.create_policy(PolicySpec::new("daily", site.id, &["/"])).await.unwrap();
        let rejected = client.run_backup(policy.id, Shrinkage::Reject, false).await.unwrap_err();
        assert_eq!(rejected.kind(), ErrorKind::Conflict);
        assert!(rejected.explain().for_shell().contains("holdfast repo kit cloud"), "{rejected}");
        client.kit_exported(site.id).await.unwrap();

        // The limit keeps the job from finishing.
        let limited = PolicySpec { bandwidth_limit: Some(1), ..policy.spec.clone() };
        let limited = client.update_policy(limited, policy.modified).await.unwrap();
        let job = client.run_backup(policy.id, Shrinkage::Reject, false).await.unwrap();
        let cancel = |id| client.cancel_job(CancelJobRequest { name: JobName::backup(id).to_string() });
        assert_eq!(cancel(job.id).await.unwrap().state(), JobState::Cancelled);

        client.update_policy(policy.spec, limited.modified).await.unwrap();
        let job = client.run_backup(policy.id, Shrinkage::Reject, false).await.unwrap();
        let done = until(&daemons, &client, job.id, |phase| matches!(phase, JobPhase::Succeeded(_))).await;
        assert_eq!(done.totals.lins_in_set, 1);
        let late = cancel(job.id).await.unwrap_err();
        assert_eq!(late.kind(), ErrorKind::Conflict);
        assert!(late.to_string().contains("already finished"), "{late}");
    });
}

#[test]
fn concurrent_edits_of_settings_conflict_and_pause_undoes_none() {
    simulate(async || {
        let daemons = Daemons::start(1);
        daemons.form().await;
        let client = daemons.client(0).await;
        let site = client.add_site(site_request(&daemons, "cloud", 7)).await.unwrap();
        let read = client.create_policy(PolicySpec::new("daily", site.id, &["/"])).await.unwrap();

        let limited = PolicySpec { bandwidth_limit: Some(9), ..read.spec.clone() };
        let edited = client.update_policy(limited, read.modified).await.unwrap();
        let paused = client.pause_policy("daily", true).await.unwrap();
        assert!(paused.spec.schedule.paused);
        assert_eq!(paused.spec.bandwidth_limit, Some(9));
        for stale in [read, edited] {
            let error = client.update_policy(stale.spec, stale.modified).await.unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Conflict, "{error}");
        }
        assert_eq!(client.policies().await.unwrap(), [paused]);

        let mut yearly = SnapshotSchedule { name: "yearly".to_owned(), ..SnapshotSchedule::default() };
        yearly.schedule.expression = Some("@yearly".to_owned());
        client.create_snapshot_schedule(yearly).await.unwrap();
        let read = client.snapshot_schedule("yearly").await.unwrap();
        client.update_snapshot_schedule(read.clone()).await.unwrap();
        assert_eq!(client.update_snapshot_schedule(read).await.unwrap_err().kind(), ErrorKind::Conflict);
    });
}
