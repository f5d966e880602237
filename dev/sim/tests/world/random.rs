//! Random runs with fixed seeds. `scripts/nightly` tries new ones.

use std::os::unix::process::ExitStatusExt as _;
use std::process::Command;

/// Returns whether all seeds have passed, and the report.
fn simulate(arguments: &str) -> (bool, String) {
    let run = Command::new(env!("CARGO_BIN_EXE_simulate")).args(arguments.split(' ')).env_clear().output().unwrap();
    (run.status.success(), String::from_utf8_lossy(&[run.stdout, run.stderr].concat()).into_owned())
}

#[test]
fn fixed_seeds_pass() {
    let (has_passed, report) = simulate("--scenario brief --seed 113 --seeds 2 --jobs 1");
    assert!(has_passed, "{report}");
}

#[test]
fn brief_random_run_passes() {
    let (has_passed, report) = simulate("--scenario brief --seed 116");
    assert!(has_passed, "{report}");
}

#[test]
fn random_run_has_equal_traces() {
    let (has_passed, report) = simulate("--scenario brief --seed 116 --twice");
    assert!(has_passed, "{report}");
}

#[test]
fn reverted_lone_node_loses_blocks_only_with_the_planted_bug() {
    let (has_passed, report) = simulate("--scenario images --seed 2");
    assert!(has_passed && report.contains("reverted-cluster"), "{report}");
    let (has_passed, report) = simulate("--scenario images --seed 2 --plant unnoticed-revert");
    assert!(!has_passed && report.contains("is lost"), "{report}");
}

#[test]
fn status_overstates_the_survival_after_an_unnoticed_clone() {
    let (has_passed, report) = simulate("--scenario images --seed 21 --plant unnoticed-clone");
    assert!(!has_passed && report.contains("failed: survival"), "{report}");
}

#[test]
fn retained_backups_restore() {
    let (has_passed, report) = simulate("--scenario backups --seed 4");
    assert!(has_passed && report.contains("restored-backup"), "{report}");
}

#[test]
fn prune_that_overlooks_a_backup_is_found() {
    let (has_passed, report) = simulate("--scenario backups --seed 4 --plant unmarked-backup");
    assert!(!has_passed && report.contains("failed: restorable"), "{report}");
}

#[test]
fn late_writes_stay_out_of_locks() {
    let (has_passed, report) = simulate("--scenario locks --seed 15");
    assert!(has_passed && report.contains("return into another's lock"), "{report}");
}

#[test]
fn access_agrees_with_its_model() {
    let (has_passed, report) = simulate("--scenario access --seed 8 --seeds 2 --jobs 1");
    assert!(has_passed, "{report}");
    for way in ["mount", "nfs", "link", "nfs snapshot", "old-nfs-handle", "old-mount-handle", "fs-access"] {
        let has_had = |outcome: &&str| report.contains(&format!("probe {way} read {outcome}"));
        assert!(["allowed", "refused"].iter().all(has_had), "{way}: {report}");
    }
}

#[test]
fn streams_survive_their_forwarders() {
    let (has_passed, report) = simulate("--scenario streams --seed 1 --seeds 8 --jobs 1");
    assert!(has_passed && report.contains("-forwarder") && report.contains("rejected-lie"), "{report}");
}

#[test]
fn clusters_change_roles() {
    let (has_passed, report) = simulate("--scenario roles --seed 5");
    assert!(has_passed && report.contains("checked a standby") && report.contains("fault during"), "{report}");
}

#[test]
fn nodes_lose_their_data_directories() {
    let (has_passed, report) = simulate("--scenario metadata --seed 1");
    assert!(has_passed && report.contains("loss of all data directories"), "{report}");
}

#[test]
fn lone_node_survives_damage_to_each_of_its_files_in_turn() {
    let (has_passed, report) = simulate("--scenario data-files --seed 1");
    assert!(has_passed && report.contains("deleted keystore/authority.key"), "{report}");
}

#[test]
fn lone_node_lives_for_twelve_days() {
    let (has_passed, report) = simulate("--scenario years --seed 119 --days 12 --wakings 1");
    assert!(has_passed && report.contains("table tiered") && report.contains("restored-backup"), "{report}");
    assert!(report.contains("\nmemory ") && report.contains("table record audit retention"), "{report}");
}

#[test]
fn three_nodes_live_for_days() {
    let (has_passed, report) = simulate("--scenario years --seed 120 --days 3 --nodes 3 --wakings 1");
    assert!(has_passed && report.contains("restored-backup"), "{report}");
}

/// With this seed, several skips fall between two syncs of the copy of the metadata.
#[test]
fn lone_node_wakes_every_hour_without_alerts() {
    let (has_passed, report) = simulate("--scenario years --seed 1 --days 2 --wakings 24");
    assert!(has_passed, "{report}");
}

#[test]
fn scenario_that_cannot_plant_a_bug_refuses_it() {
    let (has_passed, report) = simulate("--scenario idle --seed 117 --plant early-ack");
    assert!(!has_passed && report.contains("--plant needs"), "{report}");
}

#[test]
fn closed_pipe_ends_the_run() {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let mut command = Command::new(env!("CARGO_BIN_EXE_simulate"));
    let status = command.args(["--scenario", "idle", "--seed", "118", "--trace"]).stdout(writer).status().unwrap();
    assert_eq!(status.signal(), Some(libc::SIGPIPE));
}
