//! Faults of one node's machine, which the cluster must repair without an administrator.

use super::Load;
use crate::disk::{DATA, VOLUME};
use crate::{Failure, Nodes};

/// Injects a fault, lets the workloads run, and ends it.
type ImageFault = fn(&mut Load) -> Result<(), Failure>;

pub(super) const FAULTS: &[ImageFault] = &[
    |load| revert(load, &[DATA], "reverted-system-disk"),
    |load| revert(load, &[DATA, VOLUME], "reverted-disks"),
    revert_with_memory,
    clone_beside_original,
    clone_of_silent_original,
    swap_disks,
];

/// How old an image is when it is used, and how long a copy runs.
const AGES_SECONDS: &[u64] = &[3, 10, 20];
/// Within an election timeout, and beyond it.
const DOWNTIMES_SECONDS: &[u64] = &[0, 5];
/// The node that has both of [`VOLUMES`].
const NODE_WITH_TWO_VOLUMES: usize = 0;
const VOLUMES: [&str; 2] = ["volume/1", "volume/2"];

/// Prepares for [`swap_disks`], before the nodes start.
pub(super) fn add_second_volume(nodes: &Nodes) {
    for volume in VOLUMES {
        let dir = nodes.machine(NODE_WITH_TWO_VOLUMES).dir().join(volume);
        std::fs::create_dir_all(dir).expect("the machine's directory is writable");
    }
    nodes.reconfigure(NODE_WITH_TWO_VOLUMES, &format!("{:?}", [VOLUME]), &format!("{VOLUMES:?}"));
}

/// Takes an image of a running node, and later starts the node with `dirs` from it.
fn revert(load: &mut Load, dirs: &[&str], name: &'static str) -> Result<(), Failure> {
    let run = load.run.clone();
    let node = run.fragile_node();
    let image = run.drive(node).image();
    // Without a restart, the image is of the process that the cluster knows.
    if run.seed.below(2) == 0 {
        run.reboot(node);
    }
    load.work_for_one_of(AGES_SECONDS)?;
    run.kill(node);
    load.work_for_one_of(DOWNTIMES_SECONDS)?;
    run.revert(node, &image, dirs);
    run.world.count(name);
    run.nodes.start(node);
    Ok(())
}

fn revert_with_memory(load: &mut Load) -> Result<(), Failure> {
    let node = load.run.fragile_node();
    load.run.snapshot_with_memory(node);
    load.work_for_one_of(AGES_SECONDS)?;
    load.run.revert_with_memory(node);
    load.run.world.count("reverted-memory");
    Ok(())
}

fn clone_beside_original(load: &mut Load) -> Result<(), Failure> {
    let run = load.run.clone();
    let node = run.fragile_node();
    let image = run.drive(node).image();
    load.work_for_one_of(DOWNTIMES_SECONDS)?;
    run.start_clone(node, &image);
    run.world.count("clone");
    load.work_for_one_of(AGES_SECONDS)?;
    run.delete_twin();
    Ok(())
}

/// The cluster takes the clone for the node at a new address. Then the original returns, and the clone is deleted.
fn clone_of_silent_original(load: &mut Load) -> Result<(), Failure> {
    let run = load.run.clone();
    let node = run.fragile_node();
    if run.seed.below(2) == 0 {
        run.kill(node);
    } else {
        run.nodes.pause(node);
    }
    run.start_clone(node, &run.drive(node).image());
    run.world.count("clone-of-silent-node");
    load.work_for_one_of(AGES_SECONDS)?;
    run.nodes.resume(node);
    run.nodes.start(node);
    load.work_for_one_of(AGES_SECONDS)?;
    run.delete_twin();
    // It may have been refused.
    run.nodes.start(node);
    Ok(())
}

/// Lets two disks of a node trade mount points during a restart.
fn swap_disks(load: &mut Load) -> Result<(), Failure> {
    let run = load.run.clone();
    run.kill(NODE_WITH_TWO_VOLUMES);
    load.work_for_one_of(DOWNTIMES_SECONDS)?;
    run.drive(NODE_WITH_TWO_VOLUMES).swap(VOLUMES);
    run.world.count("swapped-disks");
    run.nodes.start(NODE_WITH_TWO_VOLUMES);
    Ok(())
}
