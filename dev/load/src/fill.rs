//! Gives a stopped node the metadata of many terabytes, for `benches/scale extents`.
//!
//! Requests are applied to the state store in bulk, without the log. Each extent has a block of its own with eight bytes, so the
//! volume's index has its real size too, and the node finds nothing to repair.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context as _, Result, bail, ensure};
use blockstore::{BlockStore, BlockStoreMetrics, Cache, Context, NewBlock, Options};
use clap::Args;
use consensus::BareState;
use runtime::{Files, Metrics, Seed, Tasks, blocking};
use types::{
    Batch, BlockId, Change, Content, Create, Extent, FileKind, Lin, Name, NewExtent, NewInode, Operation, Outcome,
    PlacementGroup, ReplicaSet, Request, SessionId,
};

/// As in a file of 10 GiB.
const FILE_EXTENTS: u64 = 10_000;
const BLOCK_BYTES: u32 = 8;

/// What to add, and where.
#[derive(Args)]
pub struct Plan {
    /// The node's data directory
    #[arg(long)]
    data_dir: PathBuf,
    /// The node's only volume
    #[arg(long)]
    volume: PathBuf,
    /// Number of extents
    #[arg(long, default_value_t = 100_000_000)]
    extents: u64,
}

/// The creation of a file, and its blocks.
struct NewFile {
    create: Operation,
    blocks: Vec<NewBlock>,
}

/// Creates the files `/synthetic-N`, where N is the number of the file's first extent.
pub async fn run(plan: Plan, seed: Seed, tasks: Tasks) -> Result<()> {
    let files = Files::real();
    let _lock = files.lock(&plan.data_dir.join("lock")).context("lock the data directory: stop the node first")?;
    let state = Arc::new(BareState::open(&plan.data_dir.join("raft/state"))?);
    ensure!(state.store().view()?.nodes()?.len() == 1, "the cluster must have exactly one node");
    let groups = state.store().view()?.placement_groups()?;
    let context =
        Context { files, tasks, seed, metrics: BlockStoreMetrics::new(&Metrics::new()), cache: Cache::default() };
    let volume = BlockStore::open(Options::new(plan.volume), context).await?;
    let Outcome::Session(session) = apply(&state, Operation::OpenSession { label: "fill".to_owned() })? else {
        bail!("expected a session");
    };
    for (first, group) in (0..plan.extents).step_by(FILE_EXTENTS as usize).zip(groups.iter().cycle()) {
        let NewFile { create, blocks } = new_file(session, group, first..plan.extents.min(first + FILE_EXTENTS))?;
        let state = Arc::clone(&state);
        let (applied, stored) =
            futures::future::join(blocking(move || apply(&state, create)), volume.put(blocks)).await;
        applied?;
        stored?;
    }
    apply(&state, Operation::CloseSession { session })?;
    volume.close().await;
    state.store().flush()?;
    Ok(())
}

fn new_file(session: SessionId, group: &PlacementGroup, sequences: Range<u64>) -> Result<NewFile> {
    let name = Name::new(format!("synthetic-{}", sequences.start))?;
    let (pg, length) = (group.id, BLOCK_BYTES);
    let mut extents = Vec::new();
    let mut blocks = Vec::new();
    let mut size = 0;
    for sequence in sequences {
        let block::Encoded { stored, digest, .. } = block::encode(&sequence.to_be_bytes())?;
        let id = BlockId { session, sequence };
        let extent = Extent { offset: size, length, block: id, block_offset: 0, block_length: length, digest, pg };
        extents.push(NewExtent { extent, pg_version: group.version, acknowledged: ReplicaSet(1) });
        blocks.push(NewBlock { id, pg, digest, stored });
        size += u64::from(length);
    }
    let inode = NewInode { content: Content::Extents(extents), size, ..NewInode::new(FileKind::File, 0o644) };
    Ok(NewFile { create: Operation::Change(Change::Create(Create::new(Lin::ROOT, name, inode))), blocks })
}

fn apply(state: &BareState, operation: Operation) -> Result<Outcome> {
    let requests = vec![Request { key: None, author: None, operation }];
    let proposed_at = state.store().view()?.state_time();
    Ok(state.apply(Batch { proposed_at, requests })?.pop().context("expected a result")??)
}
