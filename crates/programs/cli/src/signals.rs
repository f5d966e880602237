//! Graceful shutdown on SIGINT, SIGTERM and SIGHUP, so that no partly written files remain.
//!
//! A dedicated task receives signals and forwards them to the command. A command that is blocked writing to a stalled
//! reader cannot respond; in that case the task exits the process itself.

use std::path::Path;
use std::time::Duration;

use runtime::{Clock, Files, OnError, Tasks};
use tokio::signal::unix::{self, SignalKind};
use tokio::sync::mpsc;

use crate::exit::Signal;
use crate::{CliError, Result};

/// Time allowed for tasks to clean up. A second signal cuts it short.
const GRACE: Duration = Duration::from_secs(5);
/// Time allowed for the command to receive a signal. It takes longer only if it is blocked on output.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(1);
/// Time allowed after cleanup for closing the session.
const EXIT_TIMEOUT: Duration = Duration::from_secs(3);

/// The command's end of the signal channel.
pub struct Signals {
    receiver: mpsc::Receiver<Signal>,
}

impl Signals {
    /// Installs the signal handlers. `force_exit` is called if the command does not receive a signal or does not exit
    /// in time.
    pub fn watch(force_exit: impl FnOnce(Signal) + Send + 'static) -> Result<Self> {
        let signals = StopSignals::watch()?;
        // Capacity 1: a free slot shows that the previous signal was received.
        let (sender, receiver) = mpsc::channel(1);
        // Separate from the command's tasks, which are awaited on shutdown.
        let tasks = Tasks::new("signals");
        tasks.spawn("forward signals", OnError::Log, async move { force_exit(signals.forward(&sender).await) });
        Ok(Self { receiver })
    }

    /// Installs no handlers, and never receives a signal.
    pub fn none() -> Self {
        Self { receiver: mpsc::channel(1).1 }
    }

    /// Runs `command`, cancelling it if a signal arrives.
    pub async fn run_until_signal<T>(&mut self, command: impl Future<Output = Result<T>>) -> Result<T> {
        tokio::select! {
            result = command => result,
            Some(signal) = self.receiver.recv() => Err(CliError::Stopped { signal }),
        }
    }

    /// Stops the remaining tasks and waits for them.
    pub async fn drain(&mut self, tasks: &Tasks) {
        tokio::select! {
            // Tasks that miss the deadline are terminated with the process.
            _ = tasks.close(GRACE) => {}
            Some(_) = self.receiver.recv() => {}
        }
    }
}

/// Returns false if SIGHUP is ignored, as under `nohup`, or if that is unknown.
fn dies_on_hangup() -> bool {
    let status = Files::real().read(Path::new("/proc/self/status")).unwrap_or_default();
    let status = String::from_utf8_lossy(&status);
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    // The lowest bit stands for signal 1.
    ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).is_some_and(|mask| mask & 1 == 0)
}

/// The signals that end a command or a mount.
pub struct StopSignals {
    interrupt: unix::Signal,
    terminate: unix::Signal,
    hangup: unix::Signal,
    /// Set under `nohup`, and after the first signal: a terminal that closes sends several hangups, which must not abort
    /// the cleanup.
    ignores_hangup: bool,
    /// How many signals other than hangups have arrived.
    requests: u32,
}

impl StopSignals {
    pub fn watch() -> Result<Self> {
        let watch = |kind| unix::signal(kind).map_err(|source| CliError::Start { source });
        // Read first, because watching a signal replaces its disposition.
        let ignores_hangup = !dies_on_hangup();
        Ok(Self {
            interrupt: watch(SignalKind::interrupt())?,
            terminate: watch(SignalKind::terminate())?,
            hangup: watch(SignalKind::hangup())?,
            ignores_hangup,
            requests: 0,
        })
    }

    /// Waits for the next signal. SIGHUP is reported as SIGTERM. Cancel-safe.
    pub async fn recv(&mut self) -> Signal {
        let request = tokio::select! {
            _ = self.interrupt.recv() => Some(Signal::Interrupt),
            _ = self.terminate.recv() => Some(Signal::Terminate),
            _ = self.hangup.recv(), if !self.ignores_hangup => None,
        };
        self.ignores_hangup = true;
        self.requests += u32::from(request.is_some());
        request.unwrap_or(Signal::Terminate)
    }

    /// Waits for the second SIGINT or SIGTERM of this process. Cancel-safe.
    pub async fn repeated(&mut self) {
        while self.requests < 2 {
            self.recv().await;
        }
    }

    /// Forwards signals to the command. Returns the first signal once the process is overdue to exit.
    async fn forward(mut self, command: &mpsc::Sender<Signal>) -> Signal {
        let clock = Clock::real();
        let first = self.recv().await;
        match deliver(first, command, &clock).await {
            Delivery::Received => {
                if let Ok(second) = clock.timeout(GRACE, self.recv()).await {
                    deliver(second, command, &clock).await;
                }
                clock.sleep(EXIT_TIMEOUT).await;
            }
            Delivery::Finished => clock.sleep(DELIVERY_TIMEOUT).await,
            Delivery::Blocked => {}
        }
        first
    }
}

/// The result of forwarding a signal.
enum Delivery {
    Received,
    /// The command is blocked in a system call.
    Blocked,
    /// The command has finished and is only flushing its output.
    Finished,
}

async fn deliver(signal: Signal, command: &mpsc::Sender<Signal>, clock: &Clock) -> Delivery {
    let received = async {
        command.send(signal).await.ok()?;
        command.reserve().await.ok().map(drop)
    };
    match clock.timeout(DELIVERY_TIMEOUT, received).await {
        Ok(Some(())) => Delivery::Received,
        Ok(None) => Delivery::Finished,
        Err(_) => Delivery::Blocked,
    }
}
