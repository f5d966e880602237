//! Conversions of the records that release 0.4.0 has written, and of variations of them.

use control::LocalCluster;
use control::job::shared::{self, SharedJob as _};
use types::Operation;

use super::*;
use crate::job::Work;

/// One record on each line: a standby in ten stages from its start to its promotion, and then the restore of a path that is
/// running and has finished.
const RECORDS: &str = include_str!("jobs-0.4.0.jsonl");
const FOLLOWING: usize = 3;
const TESTING: usize = 5;
const ADOPTING: usize = 8;
const COPYING_PATH: usize = 10;

fn record(line: usize) -> Value {
    RECORDS.lines().nth(line).unwrap().parse().unwrap()
}

/// Replaces the fields of `value` that `changes` has. An object that has some of the fields of another changes only those.
fn patch(value: &mut Value, changes: &Value) {
    for (name, change) in changes.as_object().unwrap() {
        let is_nested = ["standby", "scope", "Path"].contains(&name.as_str()) && change.is_object();
        if is_nested { patch(&mut value[name], change) } else { value[name] = change.clone() }
    }
}

/// Converts a cluster that has only this record, and reads the job as a node does.
fn convert(record: &Value) -> Result<Job, ConversionError> {
    let number = record["number"].as_u64().unwrap();
    let put = |name: String, value: String| RecordWrite {
        kind: JOB_KIND.to_owned(),
        name,
        condition: Condition::Any,
        value: Some(value.into()),
    };
    let name = JobName::restore(number).to_string();
    let writes = vec![put(name.clone(), record.to_string()), put("verify-1".to_owned(), "{}".to_owned())];
    let cluster = LocalCluster::default();
    cluster.apply(None, Operation::from(RecordUpdate { writes, audit: None })).unwrap();
    let update = convert_records(&cluster.view())?;
    let [write] = update.writes.as_slice() else { panic!("{update:?}") };
    let mut converted: Value = serde_json::from_slice(write.value.as_ref().unwrap()).unwrap();
    converted[VALUE_FIELD] = record[VALUE_FIELD].clone();
    assert_eq!((&write.name, &converted), (&name, record), "only the value changes");
    cluster.apply(None, Operation::from(update)).unwrap();
    Ok(shared::value(&cluster.view(), number).unwrap().unwrap())
}

fn convert_changed(line: usize, changes: &Value) -> Result<Job, ConversionError> {
    let mut record = record(line);
    patch(&mut record[VALUE_FIELD], changes);
    convert(&record)
}

fn standby(line: usize, changes: &Value) -> Standby {
    convert_changed(line, changes).unwrap().standby().unwrap().clone()
}

#[test]
fn recorded_jobs_continue_their_work_and_hold_the_same_records() {
    use Work::{Adopt, Copy, EndTest, Follow, Nothing, Prepare, Revert, Test};

    let expected = [Prepare, Copy(0), Follow, Follow, Revert, Test, EndTest, Follow, Adopt, Nothing, Copy(0), Nothing];
    assert_eq!(RECORDS.lines().count(), expected.len());
    for (line, work) in expected.into_iter().enumerate() {
        let old = record(line);
        let job = convert(&old).unwrap();
        assert_eq!((job.work(), job.is_finished()), (work, work == Nothing), "line {line}");
        let mut held = job.held_records().writes;
        held.sort_by_key(|write| (write.kind.clone(), write.name.clone()));
        let held = Vec::from_iter(held.iter().map(|write| json!({ "kind": write.kind, "name": write.name })));
        assert_eq!(held, old["held"].as_array().cloned().unwrap_or_default(), "line {line}");
        assert_eq!(job.must_finish(), old["must_finish"] == true, "line {line}");
        for field in ["site", "sources", "queue", "report", "bytes_by_node", "lin_offset", "commit"] {
            assert_eq!(json!(job)[field], old[VALUE_FIELD][field], "{field} in line {line}");
        }
    }
}

#[test]
fn standby_keeps_its_role_and_its_position() {
    let none = json!({});
    assert_eq!(standby(2, &none).stage, StandbyStage::FirstStep);
    assert_eq!(standby(TESTING, &none).stage, StandbyStage::Test { since: Revision(68) });
    assert_eq!(standby(6, &none).stage, StandbyStage::EndTest { since: Some(Revision(68)), then: AfterTest::Follow });
    assert!(convert(&record(9)).unwrap().scope.adopts());
    assert_eq!(json!(convert(&record(ADOPTING)).unwrap().adoption()), record(ADOPTING)[VALUE_FIELD]["adoption"]);

    let following = standby(FOLLOWING, &none);
    assert!(following.role() == Role::Following && following.served.time().is_some() && following.base.is_some());
    let from = following.head.point().unwrap();
    let to = Interval { number: 1, ..from.cursor.interval };
    let stepping = standby(FOLLOWING, &json!({ "standby": { "pending": to, "lagging": { "7": "/file" } } }));
    assert_eq!((stepping.head, stepping.lagging.len()), (Head::Stepping { from, to }, 1));

    let detaching = standby(FOLLOWING, &json!({ "stage": "Revert" }));
    assert_eq!(detaching.stage, StandbyStage::Detach { new_authority: false, step: DetachStep::Revert });
}

#[test]
fn former_primary_goes_on_serving_its_own_files() {
    let stepping_down = standby(0, &json!({ "standby": { "unsent": "before-follow" } }));
    assert!(stepping_down.stage == StandbyStage::StepDown && stepping_down.was_primary());
    let changes = json!({ "standby": { "unsent": "before-follow", "served": { "snapshot": 4, "time": null } } });
    let returning = standby(FOLLOWING, &changes);
    assert_eq!((returning.stage, returning.served), (StandbyStage::Return, Served::OwnFiles(SnapshotId(4))));
}

#[test]
fn recovery_keeps_its_stage_and_whether_clients_can_write() {
    let recovery = |stage: Value, is_serving: bool| {
        let attempts = Attempts { recalls: true, ..Attempts::default() };
        let changes = json!({ "standby": null, "stage": stage, "is_serving": is_serving, "attempts": attempts });
        convert_changed(1, &changes).unwrap()
    };
    assert_eq!(recovery(json!({ "Snapshot": 1 }), false).work(), Work::Snapshot(1));
    let recalling = recovery(json!("RecallFiles"), true);
    assert!(recalling.work() == Work::RecallFiles && !recalling.is_importing());
    for is_serving in [false, true] {
        let failed = recovery(json!({ "Failed": "no space" }), is_serving);
        assert!(failed.has_ended() && !failed.is_finished());
        assert_eq!((failed.must_finish(), failed.is_repeatable()), (!is_serving, is_serving));
    }
}

#[test]
fn restore_of_a_path_keeps_its_snapshot_its_wait_and_its_failure() {
    let waiting = convert_changed(COPYING_PATH, &json!({ "archived": ["objects/1"], "parent": 9 })).unwrap();
    assert_eq!((waiting.archived.len(), waiting.scope.path().unwrap().parent), (1, Lin(9)));

    let changes = json!({
        "scope": { "Path": { "mode": "Overwrite" } },
        "undo": { "snapshot": 5, "name": "undo" },
        "stage": { "Failed": "full" },
        "is_over_quota": true,
    });
    let failed = convert_changed(COPYING_PATH, &changes).unwrap();
    assert_eq!(failed.end, Some(End::Failed(Cause { reason: "full".to_owned().into(), is_over_quota: true })));
    assert_eq!(failed.scope.path().unwrap().undo(), Some(&Undo { snapshot: SnapshotId(5), name: "undo".to_owned() }));
}

#[test]
fn illegal_combination_is_an_error_that_names_the_job() {
    for (line, changes) in [
        (FOLLOWING, json!({ "stage": "RecallFiles" })),
        (FOLLOWING, json!({ "standby": null })),
        (FOLLOWING, json!({ "standby": { "test_start": 68 } })),
        (TESTING, json!({ "standby": { "test_start": null } })),
        (TESTING, json!({ "stage": "Finished" })),
        (ADOPTING, json!({ "adoption": null })),
        (COPYING_PATH, json!({ "stage": "Configure" })),
        (COPYING_PATH, json!({ "scope": { "Path": { "mode": "DryRun" } } })),
        (COPYING_PATH, json!({ "scope": { "Path": { "mode": "Overwrite" } } })),
    ] {
        let name = format!("restore-{}", record(line)["number"]);
        let result = convert_changed(line, &changes);
        assert!(
            matches!(&result, Err(ConversionError::IllegalStage { job, .. }) if *job == name),
            "{changes}: {result:?}"
        );
    }
    let unknown = convert_changed(FOLLOWING, &json!({ "stage": "Unknown" }));
    assert!(matches!(unknown, Err(ConversionError::Malformed { .. })));
}
