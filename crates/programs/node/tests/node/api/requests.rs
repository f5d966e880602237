//! Request IDs, which correlate log lines across nodes.

use types::{Change, Create, ErrorKind, FileKind, Lin, Name, NewInode};
use wire::{Endpoint, Failure, v1};

use crate::harness::Daemons;

const LOG_REQUESTS: &str = "[log]\nformat = \"json\"\nfilter = \"node::lifecycle=info,node::rpc::middleware=debug,consensus::member::serve=debug\"\n";

/// Returns the request IDs logged for a method.
fn request_ids(log: &str, method: &str) -> Vec<String> {
    let of_method = format!("\"method\":\"/holdfast.v1.{method}\"");
    let lines = log.lines().filter(|line| line.contains(&of_method));
    lines.filter_map(|line| Some(line.split("\"request\":\"").nth(1)?.split('"').next()?.to_owned())).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn forwarded_request_keeps_its_id() {
    let daemons = Daemons::start_with(3, LOG_REQUESTS);
    daemons.form().await;
    let leader = daemons.leader().await;
    let follower = (leader + 1) % 3;
    let session = daemons.client(follower).await.open_session("test").await.unwrap();
    let inode = NewInode::new(FileKind::Directory, 0o755);
    let name = Name::new("directory".to_owned()).unwrap();
    let create = Create::new(Lin::ROOT, name, inode);
    session.execute_one("make a directory", Change::Create(create)).await.unwrap();

    daemons.line(follower, "Namespace/Execute").await;
    let names = request_ids(&daemons.log(follower), "Namespace/Execute");
    assert_eq!(names.len(), 1, "{names:?}");
    // The follower forwarded the change to the leader.
    let at_leader = daemons.line(leader, &names[0]).await;
    assert!(at_leader.contains("Raft/Exchange"), "{at_leader}");
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_carry_unique_logged_request_ids() {
    let daemons = Daemons::start_with(2, LOG_REQUESTS);
    let mut seen = Vec::new();
    for number in [0, 1, 0, 1] {
        daemons.line(number, "node started").await;
        let connection = Endpoint::Unix(daemons.node(number).socket()).connect().await.unwrap();
        let request = v1::OpenSessionRequest { label: "test".to_owned(), ..Default::default() };
        let rejected = Failure::from(connection.namespace().open_session(request).await.unwrap_err());
        assert_eq!(rejected.kind, ErrorKind::Conflict, "{rejected}");
        let name = rejected.request().expect("the error has a request ID").to_owned();
        let line = daemons.line(number, &name).await;
        assert!(line.contains("Namespace/OpenSession"), "{line}");
        assert!(!seen.contains(&name), "{name} twice: {seen:?}");
        seen.push(name);
    }
}
