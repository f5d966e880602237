//! Runs a mount's thread and an `smbd` process on one CPU while that process makes a burst of requests.
//!
//! Samba makes up to 30 synchronous FUSE requests for each file, and the mount answers most from its caches. Linux wakes each side on
//! another CPU, which takes several times as long as the request itself. The two never run at once, so sharing a CPU costs them nothing.
//! FUSE over `io_uring` has a queue for each CPU for the same reason, but kernels do not enable it by default.
//!
//! Concurrent clients and large transfers need several CPUs, so either ends a burst.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use nix::sched::{CpuSet, sched_getaffinity, sched_getcpu, sched_setaffinity};
use nix::unistd::Pid;
use parking_lot::Mutex;
use runtime::{Clock, OnError, Tasks};
use tokio::runtime::Handle;
use tokio::time::Instant;

use crate::process::has_capability;

/// This many consecutive requests of one thread are a burst. They take much longer than pinning and releasing it.
const BURST_REQUESTS: u32 = 64;
/// A longer pause ends a burst. This one outlasts a commit, and a round trip in a local network.
const PAUSE_MAX: Duration = Duration::from_millis(50);
/// A read or write of this size ends a burst. Samba signs the data while its helper threads transfer more.
const LARGE_TRANSFER_BYTES: usize = 1 << 20;
/// After this time, the scheduler chooses the CPU again.
const PIN_DURATION: Duration = Duration::from_millis(250);
/// Samba changes its real UID, after which only this capability permits releasing it; see sched_setaffinity(2).
const CAP_SYS_NICE: u32 = 23;
const CALLING_THREAD: Pid = Pid::from_raw(0);

/// The CPU affinity of one mount's thread. Its methods must be called on that thread.
pub struct Affinity {
    state: Arc<Mutex<State>>,
    tasks: Tasks,
    runtime: Handle,
}

impl Affinity {
    /// Returns `None` if this process lacks `CAP_SYS_NICE`. Must be called within a Tokio runtime.
    pub fn new(tasks: Tasks) -> Option<Self> {
        let is_permitted = has_capability(CAP_SYS_NICE).unwrap_or(false);
        is_permitted.then(|| Self { state: Arc::default(), tasks, runtime: Handle::current() })
    }

    /// Notes a request for names or attributes. Only the main thread of an `smbd` makes those.
    pub fn note_request(&self, thread: u32) {
        let now = Clock::real().now();
        let mut state = self.state.lock();
        if !state.continues_burst(thread, now) {
            state.pin = None;
        } else if state.pin.is_none()
            && let Ok(pin) = Pin::to_current_cpu(thread, now)
        {
            state.pin = Some(pin);
            let _context = self.runtime.enter();
            self.tasks.spawn("release a CPU", OnError::Log, release_later(Arc::clone(&self.state), now));
        }
    }

    /// Notes a read or a write.
    pub fn note_transfer(&self, bytes: usize) {
        if bytes >= LARGE_TRANSFER_BYTES {
            *self.state.lock() = State::default();
        }
    }
}

async fn release_later(state: Arc<Mutex<State>>, pinned: Instant) {
    Clock::real().sleep(PIN_DURATION).await;
    state.lock().pin.take_if(|pin| pin.since == pinned);
}

#[derive(Default)]
struct State {
    streak: Option<Streak>,
    pin: Option<Pin>,
}

/// The consecutive requests of one thread.
struct Streak {
    thread: u32,
    requests: u32,
    latest: Instant,
}

impl State {
    /// Counts a request, and returns whether it is part of a burst.
    fn continues_burst(&mut self, thread: u32, now: Instant) -> bool {
        let previous = self.streak.take().filter(|streak| streak.thread == thread && now < streak.latest + PAUSE_MAX);
        let requests = previous.map_or(0, |streak| streak.requests).saturating_add(1);
        self.streak = Some(Streak { thread, requests, latest: now });
        requests >= BURST_REQUESTS
    }
}

/// Confines two threads to one CPU until it is dropped.
struct Pin {
    client: Pid,
    cpu: CpuSet,
    /// The CPUs that the server may use. Samba has inherited the same.
    allowed: CpuSet,
    since: Instant,
}

impl Pin {
    /// Pins the calling thread and `client`.
    fn to_current_cpu(client: u32, since: Instant) -> nix::Result<Self> {
        let mut cpu = CpuSet::new();
        cpu.set(sched_getcpu()?)?;
        let allowed = sched_getaffinity(CALLING_THREAD)?;
        let pin = Self { client: Pid::from_raw(client.cast_signed()), cpu, allowed, since };
        sched_setaffinity(pin.client, &cpu)?;
        sched_setaffinity(CALLING_THREAD, &cpu)?;
        Ok(pin)
    }
}

impl Drop for Pin {
    /// Releases all threads of both processes, because those that have started meanwhile have inherited the affinity.
    fn drop(&mut self) {
        for thread in threads_of(self.client).chain(threads_of(Pid::this())) {
            if sched_getaffinity(thread) == Ok(self.cpu) {
                // This fails only if the thread has just ended.
                let _ = sched_setaffinity(thread, &self.allowed);
            }
        }
    }
}

/// Lists the threads of the process that `member` belongs to.
fn threads_of(member: Pid) -> impl Iterator<Item = Pid> {
    let entries = fs::read_dir(format!("/proc/{member}/task")).into_iter().flatten();
    entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok().map(Pid::from_raw))
}

#[cfg(test)]
mod tests {
    use std::process::{Child, Command, Stdio};

    use super::*;

    /// Stands for an `smbd`, and ends when it is dropped.
    struct Client(Child);

    impl Client {
        fn start() -> Self {
            Self(Command::new("cat").stdin(Stdio::piped()).spawn().unwrap())
        }

        fn burst(&self, affinity: &Affinity) {
            (0..BURST_REQUESTS).for_each(|_| affinity.note_request(self.0.id()));
        }

        fn cpus(&self) -> CpuSet {
            sched_getaffinity(Pid::from_raw(self.0.id().cast_signed())).unwrap()
        }
    }

    impl Drop for Client {
        fn drop(&mut self) {
            self.0.wait().unwrap();
        }
    }

    fn count(cpus: CpuSet) -> usize {
        (0..CpuSet::count()).filter(|cpu| cpus.is_set(*cpu).unwrap()).count()
    }

    #[test]
    fn burst_is_a_run_of_requests_from_one_thread_without_a_pause() {
        let start = Clock::real().now();
        let mut state = State::default();
        let mut requests_until_burst = |thread, at| (1..).find(|_| state.continues_burst(thread, at)).unwrap();
        assert_eq!(requests_until_burst(7, start), BURST_REQUESTS);
        assert_eq!(requests_until_burst(7, start + PAUSE_MAX / 2), 1);
        assert_eq!(requests_until_burst(8, start + PAUSE_MAX), BURST_REQUESTS);
        assert_eq!(requests_until_burst(8, start + PAUSE_MAX * 2), BURST_REQUESTS);
    }

    #[tokio::test(start_paused = true)]
    async fn threads_share_a_cpu_until_another_client_a_large_transfer_or_the_timer() {
        let affinity = Affinity { state: Arc::default(), tasks: Tasks::new("test"), runtime: Handle::current() };
        let client = Client::start();
        let allowed = client.cpus();
        let both = || [client.cpus(), sched_getaffinity(CALLING_THREAD).unwrap()];
        let pin = || {
            client.burst(&affinity);
            affinity.note_transfer(LARGE_TRANSFER_BYTES - 1);
            assert_eq!(count(client.cpus()), 1);
            assert_eq!(both(), [client.cpus(); 2]);
        };

        pin();
        affinity.note_request(client.0.id() + 1);
        assert_eq!(both(), [allowed; 2]);

        pin();
        affinity.note_transfer(LARGE_TRANSFER_BYTES);
        assert_eq!(both(), [allowed; 2]);

        pin();
        let (sender, released) = tokio::sync::oneshot::channel();
        let helper = runtime::blocking_future(|| async {
            released.await.unwrap();
            sched_getaffinity(CALLING_THREAD).unwrap()
        });
        let release = async {
            tokio::time::advance(Duration::ZERO).await;
            tokio::time::advance(PIN_DURATION * 2).await;
            affinity.tasks.wait_idle().await;
            sender.send(()).unwrap();
        };
        let (of_helper, ()) = tokio::join!(biased; helper, release);
        assert_eq!(both(), [allowed; 2]);
        assert_eq!(of_helper, allowed, "a thread that has started meanwhile");
    }
}
