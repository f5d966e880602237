//! The history of the usable space.

use std::time::Duration;

use runtime::Clock;
use wire::{Endpoint, v1};

use crate::harness::{Daemons, Host, simulate};

#[test]
fn history_has_yesterdays_sample_and_a_current_one() {
    simulate(async || {
        let daemons = Daemons::start(1);
        daemons.form().await;
        daemons.node(0).pause();
        Clock::real().sleep(Duration::from_mins(11)).await;
        daemons.node(0).resume();
        Clock::real().sleep(Duration::from_secs(5)).await;
        Host::current().machine.jump_clock(86_400 * 1_000_000_000);
        let to = Endpoint::Unix(daemons.node(0).socket()).connect().await.unwrap();
        let history = to.cluster().get_capacity_history(v1::GetCapacityHistoryRequest {}).await.unwrap().into_inner();
        assert_eq!(history.samples.len(), 2, "{history:?}");
        assert!(history.samples.iter().all(|sample| sample.used_bytes < sample.capacity_bytes), "{history:?}");
    });
}
