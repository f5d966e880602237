//! The history of the usable space.

use std::time::Duration;

use runtime::Clock;
use wire::{Endpoint, v1};

use crate::harness::{Daemons, simulate};

#[test]
fn each_day_leaves_one_sample() {
    simulate(async || {
        let daemons = Daemons::start(1);
        daemons.form().await;
        for _ in 0..3 {
            daemons.node(0).pause();
            Clock::real().sleep(Duration::from_hours(24)).await;
            daemons.node(0).resume();
            Clock::real().sleep(Duration::from_secs(5)).await;
        }
        let to = Endpoint::Unix(daemons.node(0).socket()).connect().await.unwrap();
        let history = to.cluster().get_capacity_history(v1::GetCapacityHistoryRequest {}).await.unwrap().into_inner();
        let days: Vec<_> = history.samples.iter().map(|sample| sample.time.unwrap().seconds / 86_400).collect();
        assert_eq!(days, [days[0], days[0] + 1, days[0] + 2]);
        assert!(history.samples.iter().all(|sample| sample.used_bytes < sample.capacity_bytes), "{history:?}");
    });
}
