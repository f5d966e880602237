//! A request whose connection the node has closed can be repeated.

use std::time::Duration;

use runtime::Clock;
use sim::{Run, World};
use wire::{Failure, v1};

const SECOND: Duration = Duration::from_secs(1);
/// Longer than a node waits for the answer to a ping.
const SUSPENSION: Duration = Duration::from_secs(60);

/// The node ends the connection with a `GOAWAY` that has no error code, which gRPC reports as an internal error.
#[test]
fn request_of_a_suspended_client_fails_with_a_transient_error() {
    World::run(120, |world| {
        let run = Run::form(world, 1, "").unwrap();
        let laptop = run.add_client_machine("laptop");
        let endpoint = run.endpoints([0]).remove(0);
        let process = world.spawn(&laptop, &[], async move {
            let mut cluster = endpoint.connect_lazily().unwrap().cluster();
            cluster.status(v1::ClusterStatusRequest::default()).await.unwrap();
            Clock::real().sleep(SECOND * 2).await;
            Failure::from(cluster.status(v1::ClusterStatusRequest::default()).await.unwrap_err())
        });
        world.advance(SECOND);
        world.hold(&laptop, run.nodes.machine(0));
        world.advance(SECOND * 2);
        process.pause();
        world.advance(SUSPENSION);
        process.resume();
        let failure = world.wait(process, SECOND).unwrap();
        assert!(failure.to_string().contains("h2 protocol error") && failure.is_transient(), "{failure:?}");
    });
}
