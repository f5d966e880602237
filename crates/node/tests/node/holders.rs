//! What a holder takes from other nodes (rule P11).

use auth::Keystore;
use bytes::Bytes;
use runtime::Files;
use types::{BlockId, NodeId, PgId, PgVersion, ReplicaChange, SessionId};
use wire::{Failure, Identity, code, v1};
use zeroize::Zeroizing;

use crate::daemons::Daemons;
use crate::doors::endpoint_at;

/// Who puts.
const WRITER: usize = 1;

/// A node as it is to others.
fn identity(daemons: &Daemons, number: usize) -> Identity {
    let keystore = Keystore::open(Files::real(), daemons.home(number).join("disk/data/keystore")).unwrap();
    let credentials = keystore.node().unwrap().expect("a member has a certificate");
    let key = Zeroizing::new(credentials.key_pem.expose().to_owned());
    Identity::new(credentials.chain_pem, key)
}

/// Puts a block of the first placement group on a node, for a membership of that version.
async fn put(daemons: &Daemons, made: &v1::InitializeResponse, holder: usize, pg_version: u64) -> Result<(), Failure> {
    let encoded = block::encode(b"some bytes").unwrap();
    let id = BlockId { session: SessionId(1 << 40), sequence: 1 };
    let digest = Bytes::copy_from_slice(&encoded.digest.0);
    let blocks = vec![v1::StoredBlock { id: Some(id.into()), digest, stored: encoded.stored }];
    let way = endpoint_at(daemons.ports(holder).network, made, Some(identity(daemons, WRITER)));
    let put = way.connect().await.unwrap().blocks().put(v1::PutRequest { pg: 1, pg_version, blocks }).await;
    put.map(drop).map_err(Failure::from)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_takes_blocks_for_a_replica_that_it_has_in_the_present_membership_and_for_no_other() {
    let daemons = Daemons::start(4);
    let made = daemons.form_of(3).await;
    let client = daemons.client(0).await;
    let token = client.create_tokens(1).await.unwrap().remove(0);
    daemons.join(3, &token).await;
    put(&daemons, &made, 0, 1).await.unwrap();
    assert_eq!(put(&daemons, &made, 3, 1).await.unwrap_err().code, "no_replica");

    let nodes: Vec<_> = client.status().await.unwrap().nodes.into_iter().map(|node| node.node.unwrap()).collect();
    let (from, to, volume) = (NodeId(nodes[2].id), NodeId(nodes[3].id), nodes[3].volumes[0].parse().unwrap());
    client
        .reassign_replicas(vec![ReplicaChange { pg: PgId(1), version: PgVersion(1), from, to, volume }])
        .await
        .unwrap();
    let refused = || async { put(&daemons, &made, 0, 1).await.err().ok_or_else(|| "it is taken".to_owned()) };
    let refused = daemons.until("the holder knows the new membership", refused).await;
    assert_eq!(refused.code, code::STALE_PLACEMENT, "{refused}");
    assert_eq!(refused.fields.get("current").map(String::as_str), Some("2"));
    assert_eq!(put(&daemons, &made, 2, 2).await.unwrap_err().code, "no_replica", "it has given its own away");
    for holder in [0, 3] {
        put(&daemons, &made, holder, 2).await.unwrap();
    }
}
