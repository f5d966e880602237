//! Block fetches: pagination, partial reads and unavailable blocks.

use std::collections::BTreeSet;

use bytes::Bytes;
use client::{Client, Parts, StoredContent};
use types::{BlockId, ErrorKind, FileExtent};
use wire::{Endpoint, ErrorCode, Failure, v1};

use super::repair::lose_volume;
use crate::harness::{Daemons, content, find, get, put, remove, seed, simulate};

/// Below the minimum chunk size, so the file is one block.
const BLOCK_LENGTH: usize = 200_000;

/// Builds a request for all blocks of a file, which share one placement group.
async fn request_for(client: &Client, name: &str) -> v1::FetchRequest {
    let parts = Parts { xattrs: false, content: true };
    let inode = client.describe(find(client, name).await, parts, None).await.unwrap();
    let Some(StoredContent::Extents { extents, .. }) = inode.content else { panic!("{:?}", inode.content) };
    let extent = |piece| if let FileExtent::Block(extent) = piece { extent } else { panic!("{piece:?}") };
    let extents: Vec<_> = extents.into_iter().map(extent).collect();
    let blocks: BTreeSet<_> = extents.iter().map(|extent| extent.block).collect();
    v1::FetchRequest { ids: blocks.into_iter().map(Into::into).collect(), pg: extents[0].pg.0, ..Default::default() }
}

/// Sends the request to the first node.
async fn fetch(daemons: &Daemons, request: v1::FetchRequest) -> Result<v1::FetchResponse, Failure> {
    let connection = Endpoint::Unix(daemons.node(0).socket()).connect().await.unwrap();
    let response = connection.blocks().fetch(request).await;
    Ok(response.map_err(Failure::from)?.into_inner())
}

#[test]
fn large_fetch_is_paginated() {
    simulate(async || {
        let daemons = Daemons::start(1);
        daemons.form().await;
        let client = daemons.client(0).await;
        let bytes = content(1, 40 << 20);
        put(&client.open_session("test").await.unwrap(), "file", &bytes).await;

        let mut request = request_for(&client, "file").await;
        let wanted = request.ids.len();
        let mut fetched = 0;
        while !request.ids.is_empty() {
            let response = fetch(&daemons, request.clone()).await.unwrap();
            let length: usize = response.blocks.iter().map(|block| block.stored.len()).sum();
            assert!(length < 16 << 20, "response has {length} bytes");
            assert_eq!(response.blocks.len() + response.remaining as usize, request.ids.len());
            fetched += response.blocks.len();
            request.ids.drain(..response.blocks.len());
        }
        assert_eq!(fetched, wanted);
        assert!(get(&client, "file").await.unwrap() == bytes);
    });
}

#[test]
fn block_on_missing_volume_is_transiently_unavailable() {
    simulate(async || {
        let mut daemons = Daemons::start(1);
        daemons.form().await;
        let client = daemons.client(0).await;
        put(&client.open_session("test").await.unwrap(), "file", &content(1, BLOCK_LENGTH)).await;
        let request = request_for(&client, "file").await;
        lose_volume(&mut daemons, 0).await;
        let failure = fetch(&daemons, request).await.unwrap_err();
        assert!(failure.is_transient(), "{failure:?}");
    });
}

#[test]
fn unpublished_block_is_unavailable_until_session_closes() {
    simulate(async || {
        let mut daemons = Daemons::start(1);
        daemons.form().await;
        let session = daemons.client(0).await.open_session("test").await.unwrap();
        let id = BlockId { session: session.id(), sequence: 1 };
        let encoded = block::encode(b"some bytes").unwrap();
        let digest = Bytes::copy_from_slice(&encoded.digest.0);
        let blocks = vec![v1::StoredBlock { id: Some(id.into()), digest, stored: encoded.stored }];
        let connection = Endpoint::Unix(daemons.node(0).socket()).connect().await.unwrap();
        connection.blocks().replicate(v1::ReplicateRequest { pg: 1, pg_version: 1, blocks }).await.unwrap();

        lose_volume(&mut daemons, 0).await;
        let request = v1::FetchRequest { ids: vec![id.into()], pg: 1, ..Default::default() };
        let failure = fetch(&daemons, request.clone()).await.unwrap_err();
        assert!(failure.is_transient(), "{failure:?}");
        session.close().await.unwrap();
        assert_eq!(fetch(&daemons, request).await.unwrap_err().code, ErrorCode::NoBlock);
    });
}

#[test]
fn deleted_block_is_not_found_despite_offline_replica() {
    simulate(async || {
        let mut daemons = Daemons::start_with(3, "[sessions]\nlease_seconds = 6\n");
        daemons.form().await;
        let client = daemons.client(0).await;
        let session = client.open_session("test").await.unwrap();
        put(&session, "file", &content(1, BLOCK_LENGTH)).await;
        let request = request_for(&client, "file").await;
        daemons.kill(2).await;
        remove(&session, "file").await.unwrap();
        let is_deleted = || async {
            match fetch(&daemons, request.clone()).await {
                Err(failure) if failure.code == ErrorCode::NoBlock => Ok(()),
                other => Err(format!("{:?}", other.map(drop))),
            }
        };
        daemons.until("the block is not found", is_deleted).await;
    });
}

/// Blocks consist of independently readable frames (docs/protocols/storage-data.md#block-integrity).
#[test]
fn small_read_transfers_one_frame_locally_and_remotely() {
    simulate(async || {
        let mut daemons = Daemons::start(3);
        daemons.form().await;
        let client = daemons.client(0).await;
        let mut bytes = vec![0; BLOCK_LENGTH];
        seed().fill(&mut bytes);
        put(&client.open_session("test").await.unwrap(), "file", &bytes).await;
        let whole = request_for(&client, "file").await;
        let request =
            |offset, length| v1::FetchRequest { ranges: vec![v1::BlockRange { offset, length }], ..whole.clone() };
        let outside = fetch(&daemons, request(199_999, 2)).await.unwrap_err();
        assert_eq!(outside.kind, ErrorKind::InvalidRequest, "{outside}");
        let read = async |daemons: &Daemons| {
            let attempt =
                || async { fetch(daemons, request(70_000, 4096)).await.map_err(|failure| failure.to_string()) };
            let excerpt = daemons.until("the fetch succeeds", attempt).await.blocks.remove(0).stored;
            assert!(excerpt.len() < block::FRAME_LENGTH + 100, "{} bytes", excerpt.len());
            assert!(block::decode_excerpt(&excerpt, 70_000, 4096).unwrap() == bytes[70_000..74_096]);
        };
        read(&daemons).await;
        lose_volume(&mut daemons, 0).await;
        read(&daemons).await;
    });
}
