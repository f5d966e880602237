//! Writes must name the current version of their placement group (docs/protocols/storage-data.md#group-versions).

use bytes::Bytes;
use types::BlockId;
use wire::{Endpoint, ErrorCode, Failure, v1};

use crate::harness::{Daemons, simulate};

#[test]
fn put_with_wrong_placement_version_is_rejected() {
    simulate(async || {
        let daemons = Daemons::start(1);
        daemons.form().await;
        let connection = Endpoint::Unix(daemons.node(0).socket()).connect().await.unwrap();
        let session = daemons.client(0).await.open_session("test").await.unwrap();
        let encoded = block::encode(b"some bytes").unwrap();
        let put = |pg_version| {
            let id = BlockId { session: session.id(), sequence: 1 };
            let digest = Bytes::copy_from_slice(&encoded.digest.0);
            let block = v1::StoredBlock { id: Some(id.into()), digest, stored: encoded.stored.clone() };
            v1::ReplicateRequest { pg: 1, pg_version, blocks: vec![block] }
        };
        // An older version and an unknown one.
        for version in [0, 2] {
            let rejected = connection.blocks().replicate(put(version)).await;
            let failure = Failure::from(rejected.expect_err("the current version is 1"));
            assert_eq!(failure.code, ErrorCode::StalePlacement, "{failure}");
            assert_eq!(failure.fields.get("current").map(String::as_str), Some("1"));
        }
        let done = connection.blocks().replicate(put(1)).await.unwrap().into_inner();
        assert_eq!((done.pg_version, done.acknowledged), (1, 1));
    });
}
