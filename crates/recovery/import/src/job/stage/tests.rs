//! The transitions of restore jobs.

use roles::COMMANDS;
use types::{CommitReference, Generation, NodeId, RepositoryId, Site, SnapshotId};

use super::*;
use crate::job::{PathRestore, Source, Worker};
use crate::standby::Standby;

const PROMOTION: Promotion = Promotion { grant: [7; 32], is_forced: false, new_authority: false };

fn job(scope: Scope) -> Job {
    let site = Site::proposed(String::new(), String::new(), RepositoryId(Default::default()), Generation(1));
    Job { sources: vec![Source::default(); 2], bytes_by_node: [(1, 2)].into(), ..Job::new(scope, site) }
}

fn standby(stage: StandbyStage) -> Job {
    job(Scope::Standby(Box::new(Standby { stage, ..Standby::default() })))
}

fn adoption() -> Handover {
    let commit = CommitReference { number: 2, name: "commit".to_owned() };
    Handover::Adoption(CommitTicket { commit, bytes: "sealed".into(), expired: Vec::new() })
}

/// Returns the work of each stage up to the job's end, if all of them hand over the same.
fn work_until_finished(mut job: Job, handover: &Handover) -> Vec<Work> {
    let mut all = Vec::new();
    while !job.has_ended() && all.len() < 20 {
        all.push(job.work());
        job.advance_with(handover.clone());
    }
    assert!(job.is_finished(), "{all:?}");
    all
}

#[test]
fn recovery_copies_each_source_and_recalls_only_if_it_is_instant() {
    use Work::{Adopt, Configure, Copy, Prepare, RecallFiles, RecallRest, Snapshot};

    let recovery = |instant| job(Scope::Cluster(Recovery { instant, ..Recovery::default() }));
    let copies = [Copy(0), Snapshot(0), Copy(1), Snapshot(1), Configure];
    let work = |instant, handover| work_until_finished(recovery(instant), &handover);
    assert_eq!(work(false, Handover::Nothing), [&[Prepare], &copies[..]].concat());
    assert_eq!(work(false, adoption()), [&[Prepare, Adopt], &copies[..]].concat());
    assert_eq!(work(true, Handover::Nothing), [&[Prepare, Adopt], &copies[..], &[RecallFiles, RecallRest]].concat());
}

#[test]
fn only_an_overwrite_with_a_snapshot_copies_after_its_comparison() {
    let restore = |stage| job(Scope::Path(PathRestore { stage, ..PathRestore::default() }));
    let undo = Handover::Undo(Undo { snapshot: SnapshotId(5), name: "undo".to_owned() });
    assert_eq!(work_until_finished(restore(PathStage::Compare), &undo), [Work::Compare, Work::Copy(0)]);
    assert_eq!(work_until_finished(restore(PathStage::Compare), &Handover::Nothing), [Work::Compare]);
    assert_eq!(work_until_finished(restore(PathStage::DryRun), &undo), [Work::Compare]);
}

#[test]
fn promotion_keeps_the_followers_claim_and_can_be_given_up_in_each_step() {
    let mut job = standby(StandbyStage::Follow);
    job.queue.claim(Worker { node: NodeId(1), index: 0 }, |_| true);
    job.apply(&Event::Promote(PROMOTION)).unwrap();
    assert_eq!(job.queue.busy_nodes(), 1);
    for work in [Work::Follow, Work::Promote, Work::Adopt, Work::Configure] {
        job.apply(&Event::Promote(Promotion { is_forced: true, ..PROMOTION })).unwrap();
        assert_eq!((job.work(), job.adoption().is_some()), (work, work == Work::Adopt));
        let mut detached = job.clone();
        detached.apply(&Event::Detach { new_authority: false }).unwrap();
        assert_eq!(work_until_finished(detached, &Handover::Nothing), [Work::Revert, Work::Detach]);
        job.advance_with(adoption());
    }
    assert!(job.is_finished() && job.scope.adopts());
    assert!(job.apply(&Event::Follow).is_err());
}

#[test]
fn stage_without_its_result_runs_again() {
    for stage in [StandbyStage::StartTest, StandbyStage::Promote { promotion: PROMOTION, step: PromotionStep::Prepare }]
    {
        let mut job = standby(stage.clone());
        job.advance();
        assert_eq!(job, standby(stage));
    }
}

#[test]
fn every_reachable_state_of_a_standby_obeys_the_table_of_roles_and_survives_storage() {
    let (mut open, mut seen) = (vec![standby(StandbyStage::Prepare), standby(StandbyStage::StepDown)], Vec::new());
    while let Some(job) = open.pop() {
        assert_eq!(serde_json::from_str::<Job>(&serde_json::to_string(&job).unwrap()).unwrap(), job);
        if job.has_ended() || seen.contains(&job) {
            continue;
        }
        let role = job.role().unwrap();
        for command in &COMMANDS {
            let mut next = job.clone();
            assert_eq!(next.apply(&command.event).is_ok(), role.after(&command.event).is_ok());
            assert!(next == job || next.is_finished() || next.role() == role.after(&command.event).ok());
            open.push(next);
        }
        for handover in [adoption(), Handover::TestStart(Revision(9))] {
            let mut next = job.clone();
            next.advance_with(handover);
            assert!(next.role() == job.role() || next.role() == role.after(&Event::Done).ok());
            open.push(next);
        }
        seen.push(job);
    }
    assert!(seen.iter().any(|job| job.standby().unwrap().stage.test_start().is_some() && job.work() == Work::EndTest));
}
