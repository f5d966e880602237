//! The audit log of a real cluster.

use types::{ErrorKind, Timestamp};
use wire::v1::principal::Principal;
use wire::{Failure, RequestId, v1};

use crate::daemons::Daemons;
use crate::doors::{admin, endpoint_at};
use crate::secrets;

/// A time that no clock has reached.
const FAR: Timestamp = Timestamp { seconds: 1 << 40, nanoseconds: 0 };

/// The records of an action, the oldest first.
async fn records(client: &client::Client, action: &str) -> Vec<v1::AuditRecord> {
    let request = v1::ListAuditRequest { limit: 1024, ..Default::default() };
    let records = client.audit_log(request).await.unwrap().records;
    records.into_iter().rev().filter(|record| record.action == action).collect()
}

fn by(record: &v1::AuditRecord) -> Principal {
    record.principal.clone().unwrap().principal.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_act_has_one_record_with_who_did_it_and_through_which_node_however_often_it_is_asked_for() {
    let daemons = Daemons::start(3);
    let made = daemons.form().await;
    // A follower hands the request to the leader, on the admin's behalf.
    let follower = (daemons.leader().await + 1) % 3;
    let port = endpoint_at(daemons.ports(follower).network, &made, Some(admin(&made)));
    let client = daemons.connect(vec![port]).await;
    let through = client.status().await.unwrap().answered_by;

    let name = RequestId::new(7 << 16, 1);
    for _ in 0..2 {
        name.clone().scope(client.accept_time(FAR)).await.unwrap();
    }
    let accepted = records(&client, "time.accept").await;
    assert_eq!(accepted.len(), 1, "{accepted:?}");
    assert_eq!((by(&accepted[0]), accepted[0].through), (Principal::Admin("test".to_owned()), through));
    assert_eq!((accepted[0].request.as_str(), &accepted[0].refused), (name.as_str(), &None));

    client.accept_time(FAR).await.unwrap();
    assert_eq!(records(&client, "time.accept").await.len(), 2, "that was another request");
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_asked_for_again_at_another_node_is_made_once() {
    let daemons = Daemons::start(3);
    daemons.form().await;
    // What a client does that got no answer from the first node.
    let (first, second) = (daemons.client(0).await, daemons.client(1).await);
    let (taking, adding) = (RequestId::new(7 << 16, 1), RequestId::new(7 << 16, 2));
    let taken = taking.clone().scope(first.create_snapshot("monday")).await.unwrap();
    assert_eq!(taking.scope(second.create_snapshot("monday")).await.unwrap(), taken);
    let site = secrets::request(&daemons, "cloud", 7);
    let added = adding.clone().scope(first.add_site(site.clone())).await.unwrap();
    assert_eq!(adding.scope(second.add_site(site)).await.unwrap(), added);
    assert_eq!((first.snapshots().await.unwrap().len(), first.sites().await.unwrap().len()), (1, 1));
    assert_eq!((records(&first, "snapshot.create").await.len(), records(&first, "site.add").await.len()), (1, 1));

    let refused = second.create_snapshot("monday").await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::AlreadyExists, "that was another request");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_begins_with_the_cluster_and_tells_refusals_and_by_which_token_a_node_came() {
    let daemons = Daemons::start(2);
    let made = daemons.form_of(1).await;
    let client = daemons.client(0).await;
    let token = client.create_tokens(1).await.unwrap().remove(0);
    daemons.join(1, &token).await;
    client.create_snapshot("monday").await.unwrap();
    let refused = client.create_snapshot("monday").await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::AlreadyExists);

    let user = Principal::User(rustix::process::getuid().as_raw());
    let certified = &records(&client, "admin.certify").await[0];
    assert_eq!((by(certified), certified.object.as_str()), (user.clone(), "test"));
    let tokens = records(&client, "token.make").await;
    let nodes = records(&client, "node.add").await;
    assert_eq!((tokens.len(), nodes.len()), (1, 2), "{tokens:?} {nodes:?}");
    assert_eq!((by(&nodes[0]), by(&nodes[1])), (user.clone(), Principal::Token(tokens[0].object.clone())));
    let [first, second] = &records(&client, "snapshot.create").await[..] else { panic!("two were asked for") };
    assert_eq!((by(first), by(second), second.object.as_str()), (user.clone(), user, "monday"));
    let why = second.refused.clone().map(|why| why.code);
    assert_eq!((&first.refused, why.as_deref()), (&None, Some("record_exists")));

    let nobody = endpoint_at(daemons.ports(0).network, &made, None).connect().await.unwrap();
    let refused = nobody.audit().list(v1::ListAuditRequest::default()).await.unwrap_err();
    assert_eq!(Failure::from(refused).kind, ErrorKind::Denied);
}
