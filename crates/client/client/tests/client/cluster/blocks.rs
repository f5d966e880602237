//! The fake `Blocks` service.

use tonic::{Request, Response, Status};
use types::{BlockRange, ErrorKind, PgId, PgVersion};
use wire::v1::blocks_server::Blocks;
use wire::{ErrorCode, Failure, v1};

use super::Node;

/// Small, to force clients to request the remainder.
const RESPONSE_BLOCKS: usize = 5;

/// Returns the excerpt for a range request, or the whole block.
fn part_of(whole: v1::StoredBlock, range: v1::BlockRange) -> v1::StoredBlock {
    let Some(BlockRange { offset, length }) = range.into() else { return whole };
    v1::StoredBlock { stored: block::excerpt(&whole.stored, offset, length).unwrap(), ..whole }
}

#[tonic::async_trait]
impl Blocks for Node {
    async fn replicate(
        &self,
        request: Request<v1::ReplicateRequest>,
    ) -> Result<Response<v1::ReplicateResponse>, Status> {
        let v1::ReplicateRequest { pg, pg_version, blocks } = request.into_inner();
        self.state().put((PgId(pg), PgVersion(pg_version)), blocks)?;
        Ok(Response::new(v1::ReplicateResponse { pg_version, acknowledged: 0b111, node: 1 }))
    }

    async fn fetch(&self, request: Request<v1::FetchRequest>) -> Result<Response<v1::FetchResponse>, Status> {
        let v1::FetchRequest { ids, pg, ranges, .. } = request.into_inner();
        let state = self.state();
        let remaining = ids.len().saturating_sub(RESPONSE_BLOCKS);
        let blocks = ids.into_iter().zip(ranges).take(RESPONSE_BLOCKS).map(|(id, range)| {
            let missing = || Failure::new(ErrorKind::NotFound, ErrorCode::NoBlock, format!("no node has {id:?}"));
            state.replica(id.into(), PgId(pg)).map(|block| part_of(block, range)).ok_or_else(missing)
        });
        let blocks = blocks.collect::<Result<_, _>>()?;
        Ok(Response::new(v1::FetchResponse { blocks, remaining: u32::try_from(remaining).unwrap() }))
    }
}
