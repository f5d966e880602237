//! What a signal does to a request that is waiting for the cluster.
//!
//! Few programs expect `EINTR` from a file system, and a database takes `EIO` from `fsync` for lost data. So, as on a hard NFS
//! mount, only a signal that kills the caller interrupts a request. The exception is the wait for a lock, which any signal ends.
//!
//! The kernel reports only the first signal of each request, and not whether it is fatal. From then on, the mount polls the
//! caller's pending signals in `/proc`. A caller outside the mount's PID namespace cannot be seen there, and counts as alive.

use std::time::Duration;

use runtime::Clock;
use rustix::process::Signal;

use super::call::ThreadStatus;

/// A request is stuck if the cluster is unreachable, or this long after its interruption. It outlasts the revocation of a dead
/// client's lease.
const STUCK_AFTER: Duration = Duration::from_secs(15);
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
const CHECKS_WITHOUT_CONTACT: u32 = 15;
/// The signals whose default action does not end the process; see `signal(7)`.
const HARMLESS_BY_DEFAULT: [Signal; 8] =
    [Signal::CHILD, Signal::CONT, Signal::URG, Signal::WINCH, Signal::STOP, Signal::TSTP, Signal::TTIN, Signal::TTOU];

/// Returns once a thread has a signal that will kill it when its system call returns.
pub(super) async fn until_killed(thread: u32) {
    while !has_fatal_signal(&ThreadStatus::read(thread)) {
        Clock::real().sleep(CHECK_INTERVAL).await;
    }
}

/// The kernel turns most fatal signals into a pending `SIGKILL`. That is not enough to go by, because it leaves out those that
/// dump core, and those that arrive while another signal is pending.
fn has_fatal_signal(status: &ThreadStatus) -> bool {
    let set = |field| u64::from_str_radix(status.field(field), 16).unwrap_or(0);
    let harmless = HARMLESS_BY_DEFAULT.iter().fold(0_u64, |bits, signal| bits | (1 << (signal.as_raw() - 1)));
    let pending = set("SigPnd") | set("ShdPnd");
    let survived = set("SigBlk") | set("SigIgn") | set("SigCgt") | harmless;
    (pending & !survived) != 0
}

/// Returns once an interrupted request seems to be stuck. Until then it is better to let it finish, because its change could
/// otherwise take effect after those of the next program.
pub(super) async fn until_stuck(is_connected: impl Fn() -> bool) {
    let clock = Clock::real();
    let deadline = clock.now() + STUCK_AFTER;
    // Contact also lapses briefly when this process resumes from a pause.
    let mut checks_without_contact = 0;
    while checks_without_contact < CHECKS_WITHOUT_CONTACT && clock.now() < deadline {
        clock.sleep(CHECK_INTERVAL).await;
        checks_without_contact = if is_connected() { 0 } else { checks_without_contact + 1 };
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    const CHECKS_UNTIL_STUCK: u32 = (STUCK_AFTER.as_millis() / CHECK_INTERVAL.as_millis()) as u32;

    /// Returns whether a thread is killed whose status lists these signals in these fields.
    fn is_killed(fields: &[(&str, &[Signal])]) -> bool {
        let mut status = "Name:\tpostgres\n".to_owned();
        for (field, signals) in fields {
            let bits: u64 = signals.iter().map(|signal| 1_u64 << (signal.as_raw() - 1)).sum();
            status += &format!("{field}:\t{bits:016x}\n");
        }
        has_fatal_signal(&ThreadStatus(status))
    }

    #[test]
    fn signal_is_fatal_only_if_its_default_action_applies_and_ends_the_process() {
        assert!(is_killed(&[("SigPnd", &[Signal::KILL])]));
        assert!(is_killed(&[("ShdPnd", &[Signal::QUIT])]));
        assert!(is_killed(&[("ShdPnd", &[Signal::ALARM, Signal::TERM]), ("SigCgt", &[Signal::ALARM])]));
        for disposition in ["SigCgt", "SigBlk", "SigIgn"] {
            assert!(!is_killed(&[("ShdPnd", &[Signal::TERM]), (disposition, &[Signal::TERM])]), "{disposition}");
        }
        assert!(!is_killed(&[("ShdPnd", &[Signal::STOP, Signal::TSTP, Signal::CHILD])]));
    }

    #[test]
    fn caller_outside_the_pid_namespace_counts_as_alive() {
        assert!(!has_fatal_signal(&ThreadStatus::read(0)));
    }

    async fn checks_until_stuck(is_connected_at: impl Fn(u32) -> bool) -> u32 {
        let checks = Cell::new(0);
        until_stuck(|| is_connected_at(checks.replace(checks.get() + 1))).await;
        checks.get()
    }

    #[tokio::test(start_paused = true)]
    async fn brief_losses_of_contact_do_not_end_the_grace_period() {
        let is_connected_at = |check| (check + 1) % CHECKS_WITHOUT_CONTACT == 0;
        assert_eq!(checks_until_stuck(is_connected_at).await, CHECKS_UNTIL_STUCK);
    }

    #[tokio::test(start_paused = true)]
    async fn lasting_loss_of_contact_ends_the_grace_period() {
        assert_eq!(checks_until_stuck(|_| false).await, CHECKS_WITHOUT_CONTACT);
    }
}
