//! Fixed scenarios on three nodes, which test the simulator itself and measure its speed.

use std::ops::Range;
use std::time::Duration;

use client::{Client, ClientError, Session};
use runtime::Clock;
use types::{Create, FileKind, Lin, Name, NewInode};

use crate::{Failure, Nodes, World};

const NODES: usize = 3;
const FILES: u64 = 200;
/// Files of up to 4 KiB are stored in the namespace, so this gives both kinds.
const FILE_BYTES_MAX: u64 = 32 << 10;
/// Keeps the load below 50 operations a second.
const THINK_TIME: Duration = Duration::from_millis(20);
const IDLE_TIME: Duration = Duration::from_secs(60);

/// Stores 200 small files through one node, and reads them through another.
///
/// # Errors
/// An operation has failed, or a file has the wrong content.
pub fn store(world: &World) -> Result<(), Failure> {
    let nodes = form(world)?;
    write_files(world, &nodes, 0, 0..FILES)?;
    verify_files(world, &nodes, 1, 0..FILES)
}

/// Leaves a cluster idle for a minute.
///
/// # Errors
/// The cluster is not ready afterwards.
pub fn idle(world: &World) -> Result<(), Failure> {
    let nodes = form(world)?;
    world.advance(IDLE_TIME);
    (0..NODES).try_for_each(|index| nodes.wait_until_ready(index))
}

/// Kills each node in turn, writes without it and reads through it after its restart. Then stops all nodes.
///
/// # Errors
/// A node has not come back, for example because its killed process still holds a lock, or a file is lost.
pub fn restart(world: &World) -> Result<(), Failure> {
    let nodes = form(world)?;
    for (index, first) in (0..NODES).zip((0..).step_by(10)) {
        nodes.kill(index, || ());
        world.count("kill");
        write_files(world, &nodes, (index + 1) % NODES, first..first + 10)?;
        nodes.start(index);
        nodes.wait_until_ready(index)?;
        verify_files(world, &nodes, index, 0..first + 10)?;
    }
    (0..NODES).try_for_each(|index| nodes.stop(index))
}

fn form(world: &World) -> Result<Nodes, Failure> {
    let nodes = Nodes::prepare(world, NODES, "");
    nodes.form()?;
    world.record(format_args!("the cluster is ready"));
    Ok(nodes)
}

pub(crate) fn name(file: u64) -> Name {
    Name::new(format!("file-{file}")).expect("the name is valid")
}

pub(crate) fn content(world: &World, file: u64) -> Vec<u8> {
    let seed = world.seed(&format!("file {file}"));
    let mut bytes = vec![0; 1 + seed.below(FILE_BYTES_MAX) as usize];
    seed.fill(&mut bytes);
    bytes
}

pub(crate) fn write_files(world: &World, nodes: &Nodes, index: usize, files: Range<u64>) -> Result<(), Failure> {
    let world = world.clone();
    nodes.call(index, move |client| async move {
        let session = client.open_session("store").await?;
        for file in files {
            Box::pin(write_file(&world, &session, file)).await?;
            Clock::real().sleep(THINK_TIME).await;
        }
        session.close().await
    })
}

pub(crate) async fn write_file(world: &World, session: &Session, file: u64) -> Result<(), ClientError> {
    let mut writer = session.write_file(Create::new(Lin::ROOT, name(file), NewInode::new(FileKind::File, 0o644)));
    Box::pin(writer.write(0, &content(world, file))).await?;
    Box::pin(writer.finish()).await?;
    world.record(format_args!("stored file {file}"));
    Ok(())
}

pub(crate) fn verify_files(world: &World, nodes: &Nodes, index: usize, files: Range<u64>) -> Result<(), Failure> {
    let world = world.clone();
    let wrong = nodes.call(index, move |client| async move {
        for file in files {
            if Box::pin(read_file(&client, file)).await? != content(&world, file) {
                return Ok(Some(file));
            }
            world.record(format_args!("read file {file}"));
            Clock::real().sleep(THINK_TIME).await;
        }
        Ok(None)
    })?;
    wrong.map_or(Ok(()), |file| Err(Failure::new("content", format!("file {file} differs from what was stored"))))
}

async fn read_file(client: &Client, file: u64) -> Result<Vec<u8>, ClientError> {
    let steps = client.lookup(Lin::ROOT, &[name(file)], None).await?;
    let mut bytes = Vec::new();
    if let Some(step) = steps.last() {
        let mut reader = client.read_file(step.lin, None).await?;
        while let Some(piece) = reader.next().await? {
            bytes.extend_from_slice(&piece.bytes);
        }
    }
    Ok(bytes)
}
