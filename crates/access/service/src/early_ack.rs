//! A deliberate bug that `scripts/chaos --self-test` must find: writes are acknowledged before they are made.
//!
//! This module is compiled only with debug assertions, so no setting enables it in a release build.

use std::time::Duration;

use cluster::data::Put;
use runtime::OnError;
use types::{Change, Operation, Outcome, ReplicaSet, Request};
use wire::v1;

use crate::FileContext;

/// The time between the acknowledgement and the write.
const DELAY: Duration = Duration::from_secs(10);

fn is_enabled() -> bool {
    std::env::var_os("HOLDFAST_TEST_EARLY_ACK").is_some()
}

/// If the bug is enabled, reports that all replicas have stored the blocks, and only writes them later.
pub fn replicate(context: &FileContext, put: &Put) -> Option<ReplicaSet> {
    if !is_enabled() {
        return None;
    }
    let all = (0..put.group.replicas.len()).fold(ReplicaSet::default(), ReplicaSet::with);
    let writer = context.writer.clone();
    let put = put.clone();
    later(context, async move { drop(writer.replicate(put).await) });
    Some(all)
}

/// If the bug is enabled, reports that a change of an extended attribute is committed, and only proposes it later.
pub fn execute(context: &FileContext, requests: &[Request]) -> Option<v1::ExecuteResponse> {
    let sets_xattr = matches!(requests, [Request { operation: Operation::Change(Change::SetXattr { .. }), .. }]);
    if !(sets_xattr && is_enabled()) {
        return None;
    }
    let state = context.state.clone();
    let requests = requests.to_vec();
    later(context, async move { drop(state.propose_all(requests).await) });
    Some(v1::ExecuteResponse { results: vec![Ok::<_, types::OperationError>(Outcome::Done).into()] })
}

fn later(context: &FileContext, write: impl Future<Output = ()> + Send + 'static) {
    let clock = context.clock.clone();
    let write = Box::pin(write);
    context.background.spawn("early-ack", OnError::Log, async move {
        clock.sleep(DELAY).await;
        write.await;
    });
}
