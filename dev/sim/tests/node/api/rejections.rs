//! Rejected requests and their error messages.

use types::ErrorKind;
use wire::{Endpoint, ErrorCode, v1};

use crate::harness::{Daemons, simulate};

#[test]
fn unjoined_node_suggests_cluster_init() {
    simulate(async || {
        let daemons = Daemons::start(1);
        let error = daemons.client(0).await.snapshots().await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Conflict);
        assert!(error.explain().for_shell().contains("cluster init"), "{error}");
    });
}

#[test]
fn forming_cluster_rejects_sessions_and_reports_progress() {
    simulate(async || {
        let daemons = Daemons::start(1);
        let client = daemons.client(0).await;
        let request = v1::InitializeRequest { bootstrap_expect: 3, admin: "test".to_owned(), labels: None };
        client.initialize(request.clone()).await.unwrap();
        let again = client.initialize(request).await.unwrap_err();
        assert_eq!(again.kind(), ErrorKind::Conflict, "{again}");

        let connection = Endpoint::Unix(daemons.node(0).socket()).connect().await.unwrap();
        let request = v1::OpenSessionRequest { label: "test".to_owned(), ..Default::default() };
        let rejected = wire::Failure::from(connection.namespace().open_session(request).await.unwrap_err());
        assert_eq!(rejected.code, ErrorCode::ClusterForming);
        assert!(rejected.to_string().contains("1 of 3"), "{rejected}");
    });
}

#[test]
fn request_just_after_the_last_join_waits_for_the_first_pool() {
    simulate(async || {
        let daemons = Daemons::start(3);
        let request = v1::InitializeRequest { bootstrap_expect: 3, admin: "test".to_owned(), labels: None };
        let made = daemons.client(0).await.initialize(request).await.unwrap();
        let connection = Endpoint::Unix(daemons.node(0).socket()).connect().await.unwrap();
        futures::join!(daemons.join(1, &made.tokens[0]), daemons.join(2, &made.tokens[1]));
        let request = v1::OpenSessionRequest { label: "test".to_owned(), ..Default::default() };
        connection.namespace().open_session(request).await.unwrap();
    });
}

#[test]
fn tokens_are_single_use_and_node_count_is_validated() {
    simulate(async || {
        let daemons = Daemons::start(3);
        let client = daemons.client(0).await;
        let four = v1::InitializeRequest { bootstrap_expect: 4, admin: "test".to_owned(), labels: None };
        assert_eq!(client.initialize(four).await.unwrap_err().kind(), ErrorKind::InvalidRequest);
        let made = client
            .initialize(v1::InitializeRequest { bootstrap_expect: 3, admin: "test".to_owned(), labels: None })
            .await
            .unwrap();
        let token = &made.tokens[0];
        daemons.client(1).await.join(token.clone(), None).await.unwrap();
        let used = daemons.client(2).await.join(token.clone(), None).await.unwrap_err();
        assert_eq!(used.kind(), ErrorKind::Denied, "{used}");
        let truncated = daemons.client(2).await.join(token[1..].to_owned(), None).await.unwrap_err();
        assert_eq!(truncated.kind(), ErrorKind::InvalidRequest, "{truncated}");
        daemons.client(2).await.join(made.tokens[1].clone(), None).await.unwrap();
        daemons.ready(2).await;
    });
}
