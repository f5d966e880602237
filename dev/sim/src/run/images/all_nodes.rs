//! Reverts the system disks of all nodes, so that no quorum knows better, and later puts the right ones back.
//!
//! Meanwhile the cluster must raise an alert and delete nothing. One session, which is older than the images, has written all
//! files, as that of a mount would. So the IDs of the newer blocks do not give the revert away.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use client::{Client, ClientError, Options};
use runtime::{Clock, Tasks};

use crate::checkers::consistent;
use crate::disk::DATA;
use crate::scenarios::{name, verify_files, write_file};
use crate::workloads::operator::Operator;
use crate::{Drive, Failure, Image, Run};

const ALERT: &str = "metadata_reverted";
/// A revert to an image from the last two seconds before a crash may go unnoticed.
const AGES_SECONDS: [u64; 2] = [4, 25];
/// Enough for a session to expire, and for its blocks to pass the quarantine.
const COLLECTION_TIME: Duration = Duration::from_secs(25);
const THINK_TIME: Duration = Duration::from_millis(500);
const LIMIT: Duration = Duration::from_secs(120);

pub(super) fn run(run: &Run) -> Result<(), Failure> {
    let written = Rc::new(Cell::new(0));
    let mount = run.world.spawn(&run.add_client_machine("c1"), &[], keep_writing(run.clone(), Rc::clone(&written)));
    let early = 1 + run.seed.below(8);
    run.world.advance_until("the first files", LIMIT, || written.get() > early)?;
    let old = take_images(run);
    run.world.advance(Duration::from_secs(run.pick(&AGES_SECONDS)));
    if let Some(Err(error)) = mount.try_result() {
        return Err(Failure::new("client", runtime::error_chain(&error)));
    }

    stop_all(run)?;
    let acknowledged = written.get();
    let right = take_images(run);
    if run.seed.below(2) == 0 {
        mount.kill(|| ());
    }
    start_all_from(run, &old)?;
    run.world.count("reverted-cluster");
    let is_reported = use_older_metadata(run, early)?;

    mount.kill(|| ());
    stop_all(run)?;
    start_all_from(run, &right)?;
    verify_files(&run.world, &run.nodes, run.any_node(), 0..acknowledged)?;
    if !is_reported || has_alert(run)? {
        return Err(Failure::new("alert", format!("{ALERT} {}", if is_reported { "remains" } else { "was missing" })));
    }
    consistent::check(run)
}

/// Counts the acknowledged files in `written`. Returns only after an error.
async fn keep_writing(run: Run, written: Rc<Cell<u64>>) -> Result<(), ClientError> {
    let options = Options::new(run.endpoints(0..run.nodes.count()), Tasks::new("mount"));
    let client = Box::pin(Client::connect(options)).await?;
    let session = client.open_session("mount").await?;
    loop {
        Box::pin(write_file(&run.world, &session, written.get())).await?;
        written.set(written.get() + 1);
        Clock::real().sleep(THINK_TIME).await;
    }
}

/// Gives the cluster reasons and time to delete blocks, and returns whether it then reports the revert.
fn use_older_metadata(run: &Run, files: u64) -> Result<bool, Failure> {
    let operator = Operator::new(run, "reverted", Duration::ZERO);
    operator.delete(&format!("fs rm /{}", name(run.seed.below(files))))?;
    if run.seed.below(2) == 0 {
        run.world.advance(Duration::from_millis(run.seed.below(12_000)));
        run.reboot(run.any_node());
    }
    run.world.advance(COLLECTION_TIME);
    run.supervise()?;
    has_alert(run)
}

fn has_alert(run: &Run) -> Result<bool, Failure> {
    let alerts = run.nodes.call(run.any_node(), |client| async move { client.alerts().await })?;
    Ok(alerts.iter().any(|alert| alert.code == ALERT))
}

fn take_images(run: &Run) -> Vec<Image> {
    run.drives().map(Drive::image).collect()
}

fn stop_all(run: &Run) -> Result<(), Failure> {
    for node in 0..run.nodes.count() {
        if run.seed.below(3) == 0 {
            run.nodes.stop(node)?;
        }
        run.kill(node);
    }
    Ok(())
}

fn start_all_from(run: &Run, images: &[Image]) -> Result<(), Failure> {
    for (node, image) in images.iter().enumerate() {
        run.revert(node, image, &[DATA]);
        run.nodes.start(node);
    }
    (0..run.nodes.count()).try_for_each(|node| run.nodes.wait_until_ready(node))
}
