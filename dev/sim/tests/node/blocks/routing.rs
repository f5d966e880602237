//! Block transfers between a client and the nodes that have the replicas.

use wire::Endpoint;

use crate::api::listeners::{admin, endpoint_at};
use crate::harness::{Daemons, content, get, put, simulate_with_log};

const FILES: u64 = 16;
const FILE_LENGTH: usize = 1 << 20;

#[test]
fn blocks_go_directly_to_a_replica_unless_it_is_unreachable() {
    simulate_with_log("info,openraft=error,node=debug", async || {
        let daemons = Daemons::start(5);
        let cluster = daemons.form().await;
        let endpoint = |number| endpoint_at(daemons.node(number).port(), &cluster, Some(admin(&cluster)));
        let mut endpoints: Vec<Endpoint> = (0..5).map(endpoint).collect();
        let client = daemons.connect(endpoints.clone()).await;
        let session = client.open_session("test").await.unwrap();
        for number in 0..FILES {
            put(&session, &number.to_string(), &content(number, FILE_LENGTH)).await;
            assert!(get(&client, &number.to_string()).await.unwrap() == content(number, FILE_LENGTH));
        }
        let served = |node: usize, method: &str| daemons.log(node).matches(method).count();
        for method in ["Blocks/Replicate", "Blocks/Fetch"] {
            assert!((0..5).filter(|node| served(*node, method) > 0).count() > 1, "one node served every {method}");
        }

        // This client fails every handshake except with the first node.
        for (number, other) in endpoints.iter_mut().enumerate().skip(1) {
            let Endpoint::Tcp { tls, .. } = other else { panic!("node {number} has a TCP endpoint") };
            tls.server_name = "another.holdfast".to_owned();
        }
        let client = daemons.connect(endpoints).await;
        for number in 0..FILES {
            assert!(get(&client, &number.to_string()).await.unwrap() == content(number, FILE_LENGTH));
        }
    });
}
