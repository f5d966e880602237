//! A client that puts a block to one node, and then makes claims about it to another.

use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use client::ChangeResult;
use runtime::{Clock, Seed};
use types::{
    BlockId, Change, Content, Create, Extent, FileKind, Lin, NewExtent, NewInode, PgId, PgVersion, ReplicaSet,
    SessionId,
};
use wire::{Connection, v1};

use super::Promises;
use crate::Run;
use crate::run::pick;
use crate::workloads::name;

/// Just long enough to be forwarded.
const BLOCK_BYTES: usize = 256 << 10;
const ATTEMPTS: u32 = 5;
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(8);
const PAUSE_MS_MAX: u64 = 1500;

/// What the client claims about its block, beyond that all replicas have it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Claim {
    /// Nothing more. The block may be published, and the replicas that lack it must then be repaired.
    AllReplicas,
    OtherDigest,
    OtherLength,
    NeverStored,
}

pub(super) struct Liar {
    run: Run,
    promises: Rc<Promises>,
    seed: Seed,
}

impl Liar {
    pub(super) fn new(run: &Run, promises: &Rc<Promises>) -> Self {
        Self { run: run.clone(), promises: Rc::clone(promises), seed: run.world.seed("liar") }
    }

    pub(super) async fn run(self) -> Result<()> {
        let clock = Clock::real();
        for number in (0..ATTEMPTS).take_while(|_| !self.promises.should_stop.get()) {
            // A fault may fail any attempt. The files that exist in the end are what counts.
            let _outcome = clock.timeout(ATTEMPT_TIMEOUT, Box::pin(self.attempt(format!("claim-{number}")))).await;
            clock.sleep(Duration::from_millis(self.seed.below(PAUSE_MS_MAX))).await;
        }
        Ok(())
    }

    async fn connect(&self) -> Result<Connection> {
        let node = self.seed.below(self.run.nodes.count() as u64) as usize;
        Ok(self.run.endpoints([node]).pop().context("the node has an endpoint")?.connect().await?)
    }

    async fn attempt(&self, path: String) -> Result<()> {
        let publisher = self.connect().await?;
        let opened = publisher.namespace().open_session(v1::OpenSessionRequest::default()).await?;
        let session = SessionId(opened.into_inner().session);
        let mut plain = vec![0; BLOCK_BYTES];
        self.seed.fill(&mut plain);
        let (mut new, put_node) = Box::pin(self.put(session, &plain)).await?;

        let claim = pick(&self.seed, &[Claim::AllReplicas, Claim::OtherDigest, Claim::OtherLength, Claim::NeverStored]);
        claim.apply(&mut new);
        if claim != Claim::AllReplicas {
            self.promises.lies.borrow_mut().push(path.clone());
        }
        let put_nodes = pick(&self.seed, &[vec![put_node], vec![put_node % 3 + 1], vec![], (0..40).collect()]);
        let size = new.extent.length.into();
        let inode = NewInode { content: Content::Extents(vec![new]), size, ..NewInode::new(FileKind::File, 0o644) };
        let change = v1::Change::try_from(Change::Create(Create::new(Lin::ROOT, name(&path), inode)))?;
        let changes = vec![v1::NumberedChange { sequence: 1, change: Some(change) }];
        let request = v1::ExecuteRequest { session: session.0, low_water: 1, changes, put_nodes };
        let result = publisher.namespace().execute(request).await?.into_inner().results.pop();
        let result = ChangeResult::try_from(result.context("the change has a result")?)?;
        self.run.world.record(format_args!("{path} with {claim:?}: {:?}", result.as_ref().map(drop)));
        match (claim, result) {
            (Claim::AllReplicas, Ok(_)) => {
                self.promises.files.borrow_mut().insert(path, plain.into());
                self.run.world.count("corrected-claim");
            }
            (Claim::AllReplicas, Err(_)) | (_, Ok(_)) => {}
            (_, Err(_)) => self.run.world.count("rejected-lie"),
        }
        Ok(())
    }

    /// Stores a block through a random node. Returns its extent, and the ID of that node.
    async fn put(&self, session: SessionId, plain: &[u8]) -> Result<(NewExtent, u64)> {
        let to = self.connect().await?;
        let groups = to.namespace().placement_groups(v1::PlacementGroupsRequest {}).await?.into_inner().groups;
        let v1::PlacementGroup { id: pg, version: pg_version, .. } = pick(&self.seed, &groups);
        let block::Encoded { stored, digest, plain_length: length } = block::encode(plain)?;
        let block = BlockId { session, sequence: 1 };
        let blocks = vec![v1::StoredBlock { id: Some(block.into()), digest: digest.0.to_vec().into(), stored }];
        let response = to.blocks().replicate(v1::ReplicateRequest { pg, pg_version, blocks }).await?.into_inner();
        let extent = Extent { offset: 0, length, block, block_offset: 0, block_length: length, digest, pg: PgId(pg) };
        Ok((NewExtent { extent, pg_version: PgVersion(pg_version), acknowledged: ReplicaSet(0b111) }, response.node))
    }
}

impl Claim {
    fn apply(self, new: &mut NewExtent) {
        let extent = &mut new.extent;
        match self {
            Self::AllReplicas => {}
            Self::OtherDigest => extent.digest = block::digest(b"other bytes"),
            Self::OtherLength => {
                extent.length -= 1;
                extent.block_length -= 1;
            }
            Self::NeverStored => extent.block.sequence += 1,
        }
    }
}
