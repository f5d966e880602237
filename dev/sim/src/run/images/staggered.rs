//! Reverts all nodes to images of different moments, and starts them in random order.
//!
//! Either the cluster has the files of the newest image, or a node exits and the administrator chooses a history.

use std::time::Duration;

use crate::checkers::consistent;
use crate::disk::{DATA, VOLUME};
use crate::run::lost_quorum::join_again;
use crate::scenarios::{verify_files, write_files};
use crate::workloads::operator::Operator;
use crate::{Failure, Run};

const FILES_PER_IMAGE: u64 = 5;
/// The shortest includes a stamp. The longest lets the voters announce their progress to each other.
const IMAGE_GAPS_SECONDS: &[u64] = &[3, 3, 8, 65];
/// Within an election timeout, and beyond it.
const START_GAPS_SECONDS: &[u64] = &[0, 2, 10, 10];
/// Enough for an election, and for a node to exit.
const DETECTION_TIME: Duration = Duration::from_secs(25);

pub(super) fn run(run: &Run) -> Result<(), Failure> {
    let mut written = 0;
    let mut images = Vec::new();
    for node in shuffled_nodes(run) {
        if run.seed.below(3) == 0 {
            run.reboot(run.any_node());
        }
        consistent::converge(run)?;
        write_files(&run.world, &run.nodes, node, written..written + FILES_PER_IMAGE)?;
        written += FILES_PER_IMAGE;
        consistent::converge(run)?;
        run.world.advance(Duration::from_secs(run.pick(IMAGE_GAPS_SECONDS)));
        // A snapshot without memory lacks what has not been synced.
        if run.seed.below(2) == 0 {
            run.drive(node).cut_power();
            run.reboot(node);
        }
        images.push((node, run.drive(node).image()));
    }
    for (node, image) in &images {
        run.kill(*node);
        run.revert(*node, image, &[DATA, VOLUME]);
    }
    run.world.count("staggered-images");
    for node in shuffled_nodes(run) {
        run.nodes.start(node);
        run.world.advance(Duration::from_secs(run.pick(START_GAPS_SECONDS)));
    }
    run.world.advance(DETECTION_TIME);

    let (newest, _) = images.pop().expect("there is a node");
    let kept = if follow_runbook(run, newest)? { written } else { written - FILES_PER_IMAGE };
    consistent::converge(run)?;
    let new = written..written + FILES_PER_IMAGE;
    write_files(&run.world, &run.nodes, run.any_node(), new.clone())?;
    for node in 0..run.nodes.count() {
        verify_files(&run.world, &run.nodes, node, 0..kept)?;
        verify_files(&run.world, &run.nodes, node, new.clone())?;
    }
    consistent::check(run)
}

/// Deals with a node that has exited, and returns whether the cluster continues from the image of `newest`.
fn follow_runbook(run: &Run, newest: usize) -> Result<bool, Failure> {
    let count = run.nodes.count();
    let Some(failure) = (0..count).find_map(|node| run.nodes.failure(node)) else { return Ok(true) };
    if !["has diverged", "has later changes"].iter().any(|reason| failure.message.contains(reason)) {
        return Err(failure);
    }
    run.world.count("diverged-history");
    let goes_back = run.nodes.is_running(newest) || run.seed.below(2) == 0;
    if goes_back {
        (0..count).for_each(|node| run.kill(node));
        run.nodes.start_with(newest, &["--force-new-cluster"]);
        run.nodes.wait_until_ready(newest)?;
        (0..count).filter(|node| *node != newest).try_for_each(|node| join_again(run, newest, node))?;
    } else {
        join_again(run, (newest + 1) % count, newest)?;
    }
    let hold = if goes_back { "cluster_forced" } else { "metadata_diverged" };
    Operator::new(run, "diverged", Duration::ZERO).insist(&format!("cluster holds --release {hold}"), &[])?;
    Ok(goes_back)
}

fn shuffled_nodes(run: &Run) -> Vec<usize> {
    let mut nodes = Vec::from_iter(0..run.nodes.count());
    nodes.sort_by_cached_key(|_| run.seed.u64());
    nodes
}
