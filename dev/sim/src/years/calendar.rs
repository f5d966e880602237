//! Skips idle hours in such a way that the cluster counts them as elapsed.
//!
//! Cluster time follows the wall clock only as far as a leader has measured the time on its monotonic clock. A step of both
//! clocks at once would look like an outage, which counts towards no grace period. So the monotonic clocks go first, one machine
//! after the other, and the wall clocks follow once the leader has committed its measurement. The product needs no exception.

use std::time::Duration;

use crate::{Machine, World, interpose};

/// More than the interval between heartbeats. A follower that has skipped campaigns, and must hear the leader again before the
/// next one does. The others refuse its pre-vote meanwhile.
const FOLLOWER_PAUSE: Duration = Duration::from_millis(300);
/// Lets a leader with followers renew its lease, and commit the measurement.
const LEADER_PAUSE: Duration = Duration::from_millis(600);
const LONE_PAUSE: Duration = Duration::from_millis(100);
/// A leader that has heard no quorum for two seconds alternates between four seconds of silence and four with heartbeats. A skip
/// of this many seconds, modulo eight, ends early in a period with heartbeats, so no election follows.
const HEARTBEAT_PHASE_SECONDS: u64 = 7;

/// The machines that have long-lived processes.
pub(super) struct Machines<'a> {
    pub(super) followers: Vec<&'a Machine>,
    pub(super) leader: &'a Machine,
    pub(super) client: &'a Machine,
}

/// Moves all clocks forward by the same amount, to within ten seconds of `time` since 1970.
pub(super) fn skip_to(world: &World, machines: &Machines<'_>, time: Duration) {
    let seconds = time.saturating_sub(interpose::true_time()).as_secs();
    let skipped = Duration::from_secs(seconds - seconds % 8 + HEARTBEAT_PHASE_SECONDS);
    for follower in &machines.followers {
        follower.skip_monotonic_time(skipped);
        world.advance(FOLLOWER_PAUSE);
    }
    // A write that seems to take a day would make the leader resign, as it does for a hung disk.
    while machines.leader.is_busy() {
        world.advance(Duration::from_millis(1));
    }
    machines.leader.skip_monotonic_time(skipped);
    world.advance(if machines.followers.is_empty() { LONE_PAUSE } else { LEADER_PAUSE });
    machines.client.skip_monotonic_time(skipped);
    interpose::skip_true_time(skipped);
}
