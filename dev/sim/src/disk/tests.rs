use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use runtime::Files;

use super::{Drive, Trouble};
use crate::World;

/// Returns each content of `file` that `act` and a power loss can leave. `act` gets a durable, empty data directory.
fn outcomes(seed: u64, file: &str, act: impl Fn(&Drive, &Files, &Path) + Sync) -> BTreeSet<Option<Vec<u8>>> {
    World::run(seed, |world| {
        let outcome = |number: u32| {
            let machine = world.add_machine(&format!("m{number}"));
            let drive = Drive::attach(world, &machine);
            let files = Files::with_hook(drive.clone());
            let data = machine.dir().join("data");
            files.create_dirs(&data).unwrap();
            act(&drive, &files, &data);
            drive.cut_power();
            drive.crash(|| ());
            fs::read(data.join(file)).ok()
        };
        (0..60).map(outcome).collect()
    })
}

fn only(content: &[u8]) -> BTreeSet<Option<Vec<u8>>> {
    BTreeSet::from([Some(content.to_vec())])
}

#[test]
fn power_loss_may_drop_only_unsynced_writes() {
    let left = outcomes(101, "file", |_, files, data| {
        files.write_atomic(&data.join("file"), b"old", 0o600).unwrap();
        files.open_update(&data.join("file")).unwrap().write_all_at(0, b"new").unwrap();
    });
    assert_eq!(left, &only(b"old") | &only(b"new"));
}

#[test]
fn open_file_is_followed_through_a_rename() {
    let left = outcomes(102, "after", |_, files, data| {
        let file = files.create(&data.join("before")).unwrap();
        files.rename(&data.join("before"), &data.join("after")).unwrap();
        files.sync_dir(data).unwrap();
        file.write_all_at(0, b"unsynced").unwrap();
    });
    assert!(left.contains(&Some(Vec::new())) && left.contains(&Some(b"unsynced".to_vec())), "{left:?}");
}

#[test]
fn files_that_bypass_the_hook_return_with_an_unsynced_rename() {
    let left = outcomes(103, "checkpoint/table", |_, files, data| {
        fs::create_dir(data.join("checkpoint")).unwrap();
        fs::write(data.join("checkpoint/table"), b"rows").unwrap();
        files.sync_dir(data).unwrap();
        files.rename(&data.join("checkpoint"), &data.join("store")).unwrap();
    });
    assert_eq!(left, BTreeSet::from([None, Some(b"rows".to_vec())]));
}

#[test]
fn power_fails_at_the_chosen_change() {
    let left = outcomes(104, "file", |drive, files, data| {
        files.write_atomic(&data.join("file"), b"0", 0o600).unwrap();
        let file = files.open_update(&data.join("file")).unwrap();
        drive.set_trouble(Some(Trouble::PowerCut { changes: 2 }));
        file.write_all_at(0, b"1").unwrap();
        file.sync_data().unwrap();
        file.write_all_at(0, b"2").unwrap_err();
    });
    assert_eq!(left, only(b"1"));
}

#[test]
fn kill_discards_what_the_dying_process_writes() {
    let left = outcomes(105, "table", |drive, _, data| {
        fs::write(data.join("table"), b"flushed").unwrap();
        drive.crash(|| fs::write(data.join("table"), b"flushed on close").unwrap());
    });
    assert_eq!(left, only(b"flushed"));
}
