//! Replica nodes accept blocks only for the current version of their placement group
//! (docs/protocols/storage-data.md#group-versions).

use auth::Keystore;
use bytes::Bytes;
use runtime::Files;
use types::{BlockId, SessionId};
use wire::{ErrorCode, Failure, Identity, peer, v1};
use zeroize::Zeroizing;

use crate::api::listeners::endpoint_at;
use crate::harness::{Daemons, simulate};

/// The node that sends the blocks.
const WRITER: usize = 1;

/// Returns a node's TLS identity.
fn identity(daemons: &Daemons, number: usize) -> Identity {
    let keystore = Keystore::open(Files::real(), daemons.home(number).join("disk/data/keystore")).unwrap();
    let credentials = keystore.node().unwrap().expect("a member has a certificate");
    let key = Zeroizing::new(credentials.key_pem.expose().to_owned());
    Identity::new(credentials.chain_pem, key)
}

/// Sends a block of placement group 1 directly to a node.
async fn put(
    daemons: &Daemons,
    cluster: &v1::InitializeResponse,
    target: usize,
    pg_version: u64,
) -> Result<(), Failure> {
    let encoded = block::encode(b"some bytes").unwrap();
    let id = BlockId { session: SessionId(1 << 40), sequence: 1 };
    let digest = Bytes::copy_from_slice(&encoded.digest.0);
    let blocks = vec![v1::StoredBlock { id: Some(id.into()), digest, stored: encoded.stored }];
    let endpoint = endpoint_at(daemons.node(target).port(), cluster, Some(identity(daemons, WRITER)));
    let put = endpoint
        .connect()
        .await
        .unwrap()
        .replicas()
        .put(peer::PutRequest { pg: 1, pg_version, blocks, ..Default::default() })
        .await;
    put.map(drop).map_err(Failure::from)
}

#[test]
fn put_requires_replica_in_current_placement() {
    simulate(async || {
        let daemons = Daemons::start(4);
        let cluster = daemons.form_of(3).await;
        put(&daemons, &cluster, 0, 1).await.unwrap();
        let token = daemons.client(0).await.create_tokens(1).await.unwrap().remove(0);
        daemons.join(3, &token).await;
        super::repair::drain_third(&daemons).await;

        let moved = || async {
            let rejected =
                put(&daemons, &cluster, 0, 1).await.err().ok_or_else(|| "the put was accepted".to_owned())?;
            assert_eq!(rejected.code, ErrorCode::StalePlacement, "{rejected}");
            let current = rejected.fields["current"].parse().unwrap();
            for target in [0, 3] {
                put(&daemons, &cluster, target, current).await.map_err(|failure| failure.to_string())?;
            }
            match put(&daemons, &cluster, 2, current).await {
                Err(failure) if failure.code.as_str() == "no_replica" => Ok(()),
                other => Err(format!("{other:?}")),
            }
        };
        daemons.until("the replica has moved from the third node to the fourth", moved).await;
    });
}
