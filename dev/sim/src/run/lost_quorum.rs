//! Follows the runbook for a lost quorum, with a survivor whose metadata is older than its volume.
//!
//! The files that the metadata has forgotten are lost. Their blocks remain on the volumes, so their IDs must never be issued again.

use std::ops::Range;

use client::{Client, ClientError};
use types::{Lin, SessionId};

use crate::checkers::consistent;
use crate::disk::DATA;
use crate::scenarios::{name, verify_files, write_file};
use crate::{Failure, Run, World};

/// With three nodes, each has a replica of every block.
pub(super) const NODES: usize = 3;

/// The IDs that a file has used.
#[derive(Debug)]
struct Ids {
    /// The IDs of blocks begin with it.
    session: SessionId,
    lin: Lin,
}

pub(super) fn run(run: &Run) -> Result<(), Failure> {
    let survivor = run.fragile_node();
    let old = 0..1 + run.seed.below(10);
    store(run, run.any_node(), old.clone())?;
    consistent::converge(run)?;
    let image = run.copy_files(survivor);
    consistent::converge(run)?;
    let lost = store(run, run.any_node(), 100..120 + run.seed.below(40))?;

    (0..NODES).for_each(|node| run.kill(node));
    run.drive(survivor).put_back(&image, DATA);
    run.world.count("lost-quorum");
    run.nodes.start_with(survivor, &["--force-new-cluster"]);
    run.nodes.wait_until_ready(survivor)?;

    let new = 200..240;
    let alone = new.start + run.seed.below(20);
    let mut issued = store(run, survivor, new.start..alone)?;
    (0..NODES).filter(|node| *node != survivor).try_for_each(|node| join_again(run, survivor, node))?;
    consistent::converge(run)?;
    issued.extend(store(run, run.any_node(), alone..new.end)?);
    check_distinct(&lost, &issued)?;
    for node in 0..NODES {
        verify_files(&run.world, &run.nodes, node, old.clone())?;
        verify_files(&run.world, &run.nodes, node, new.clone())?;
    }
    consistent::check(run)
}

fn store(run: &Run, node: usize, files: Range<u64>) -> Result<Vec<Ids>, Failure> {
    let world = run.world.clone();
    run.nodes.call(node, move |client| async move {
        let mut ids = Vec::new();
        for file in files {
            ids.push(Box::pin(store_file(&world, &client, file)).await?);
        }
        Ok(ids)
    })
}

/// Uses a session for each file, as `holdfast fs put` does.
async fn store_file(world: &World, client: &Client, file: u64) -> Result<Ids, ClientError> {
    let session = client.open_session("store").await?;
    Box::pin(write_file(world, &session, file)).await?;
    let steps = client.lookup(Lin::ROOT, &[name(file)], None).await?;
    let ids = Ids { session: session.id(), lin: steps.last().expect("a lookup returns its steps").lin };
    session.close().await?;
    Ok(ids)
}

/// Joins a former member as a new node, with its volume.
pub(super) fn join_again(run: &Run, survivor: usize, node: usize) -> Result<(), Failure> {
    run.drive(node).erase(DATA);
    run.nodes.start(node);
    let tokens = run.nodes.call(survivor, |client| async move { client.create_tokens(1).await })?;
    let token = tokens.into_iter().next().unwrap_or_default();
    run.nodes.call(node, move |client| async move { client.join(token, None).await }).map(drop)
}

fn check_distinct(lost: &[Ids], issued: &[Ids]) -> Result<(), Failure> {
    // IDs are revisions. The lost history has also used those between the IDs of its files.
    let repeats = |new: &&Ids| lost.iter().any(|old| new.session.0 <= old.session.0 || new.lin.0 <= old.lin.0);
    match issued.iter().find(repeats) {
        Some(ids) => Err(Failure::new("durable", format!("a new file has an ID from the lost history: {ids:?}"))),
        None => Ok(()),
    }
}
