//! How many bytes cross between machines, and how long they take on a link with a limited rate.

use std::collections::BTreeMap;
use std::time::Duration;

use super::MachineId;

/// The longest segment on a limited link, in bytes. Several must fit in a socket's window, or the link would idle between them.
const SEGMENT_MAX: usize = 64 << 10;
/// A shorter segment passes the queue, as under fair queueing. In bytes.
const QUEUED_MIN: usize = 4 << 10;

/// The network interfaces of all machines.
#[derive(Default)]
pub(crate) struct Links {
    /// The bytes that have been written, by sender and receiver.
    sent: BTreeMap<(MachineId, MachineId), u64>,
    /// The bytes per second that each machine can send, and as many that it can receive.
    rate: Option<u64>,
    /// The machines whose link has another rate, while the links are limited.
    own_rates: BTreeMap<MachineId, u64>,
    /// Until when each machine's link is busy.
    sending_until: BTreeMap<MachineId, Duration>,
    receiving_until: BTreeMap<MachineId, Duration>,
}

impl Links {
    pub(crate) fn set_rate(&mut self, bytes_per_second: Option<u64>) {
        self.rate = bytes_per_second;
    }

    pub(crate) fn set_own_rate(&mut self, machine: MachineId, bytes_per_second: u64) {
        self.own_rates.insert(machine, bytes_per_second);
    }

    pub(crate) fn sent(&self, from: MachineId, to: MachineId) -> u64 {
        self.sent.get(&(from, to)).copied().unwrap_or_default()
    }

    /// Returns the most bytes that one write may take.
    pub(super) fn segment_max(&self) -> usize {
        self.rate.map_or(usize::MAX, |_| SEGMENT_MAX)
    }

    /// Counts a segment, and returns when it will have crossed the links of both machines.
    pub(super) fn transmit(&mut self, from: MachineId, to: MachineId, bytes: usize, now: Duration) -> Duration {
        *self.sent.entry((from, to)).or_default() += bytes as u64;
        let Some(rate) = self.rate.filter(|_| from != to && bytes >= QUEUED_MIN) else { return now };
        // Each link has a queue of its own, so a slow peer does not hold up a machine's other traffic.
        let cross = |busy_until: &mut BTreeMap<MachineId, Duration>, machine| {
            let rate = self.own_rates.get(&machine).copied().unwrap_or(rate);
            let end = busy_until.entry(machine).or_default();
            *end = now.max(*end) + Duration::from_nanos(bytes as u64 * 1_000_000_000 / rate);
            *end
        };
        cross(&mut self.sending_until, from).max(cross(&mut self.receiving_until, to))
    }
}
