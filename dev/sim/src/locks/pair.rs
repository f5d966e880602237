//! Two clients that run the same programs in the same directories: what a seed chooses for them, and the state that they share.

use std::cell::{Cell, OnceCell, RefCell};
use std::time::Duration;

use runtime::{Clock, Seed};

use super::Layout;
use super::programs::{Program, Save};
use crate::checkers::updates::{History, State};
use crate::run::pick;
use crate::{Machine, Run, World};

/// For files in the namespace, in blocks, and too large for a mount's change log.
const PAGE_BYTES: [usize; 6] = [1000, 1000, 1000, 1000, 4096, 80_000];
/// About as many calls as the longest turn makes.
const SPARED_CALLS_MAX: u64 = 11;
/// Lets a mount commit its log, but not its buffered writes.
const COMMIT_TIME: Duration = Duration::from_millis(100);
/// Lets a mount that has returned replay its log.
const REPLAY_TIME: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// Has an outage in a critical section.
    Holder,
    /// Wants the lock meanwhile.
    Rival,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    Mount,
    /// `holdfast mount --sync`.
    SyncMount,
    /// NFSv4 at a node's own address.
    NfsNode,
    /// NFSv4 at the floating address.
    NfsFloating,
    /// The mount beneath Samba, on a node's machine.
    Smb,
}

impl Protocol {
    const ALL: [Self; 5] = [Self::Mount, Self::SyncMount, Self::NfsNode, Self::NfsFloating, Self::Smb];

    pub(super) const fn is_mount(self) -> bool {
        matches!(self, Self::Mount | Self::SyncMount)
    }

    pub(super) const fn is_nfs(self) -> bool {
        matches!(self, Self::NfsNode | Self::NfsFloating)
    }
}

/// What happens to a holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outage {
    CutOff,
    /// Its requests arrive, but their responses do not.
    HeldResponses,
    Pause,
    Restart,
    /// The node that serves it has a fault.
    Node,
}

/// The stages of a pair, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    /// The holder gets its leases, unless the rival is eager.
    WarmUp,
    /// The holder works until it reaches the call at which its outage begins.
    Approach,
    Outage,
    /// The holder finishes its turn, and syncs.
    Return,
    Aftermath,
    /// An admin has cleaned up, and each program must succeed again on both clients.
    Proof,
    Unmount,
}

/// A call before which an outage can begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Call {
    Create,
    Remove,
    Rename,
    Lock,
    Truncate,
    Write,
    /// `fsync` or `close` of a file that the program has created.
    FlushNew,
    /// `fsync` or `close` of a file that it has overwritten.
    Flush,
    Unlock,
    Exit,
}

/// One client of a pair.
pub(super) struct Side {
    pub(super) protocol: Protocol,
    pub(super) machine: Machine,
    /// The node that serves it, if it uses only one.
    pub(super) node: usize,
    /// The last stage in which it has done all its work.
    pub(super) finished: Cell<Option<Stage>>,
}

/// A directory in which one program runs.
pub(super) struct Job {
    pub(super) directory: String,
    pub(super) program: Program,
    pub(super) page_bytes: usize,
    pub(super) history: RefCell<History>,
    /// The turn that has read the state last, and what it has found.
    pub(super) last_reader: Cell<Option<u64>>,
    pub(super) last_read: RefCell<State>,
    /// The first broken promise that a program has seen.
    pub(super) violation: OnceCell<String>,
    /// Whether the rival is waiting in its critical section for the holder's return.
    pub(super) is_occupied: Cell<bool>,
    /// Whose editor is saving.
    pub(super) saver: Cell<Option<Role>>,
    /// Whether two editors may have saved at once. Nothing is promised then.
    pub(super) has_raced: Cell<bool>,
}

impl Job {
    fn new(directory: String, program: Program, page_bytes: usize) -> Self {
        Self {
            directory,
            program,
            page_bytes,
            history: RefCell::default(),
            last_reader: Cell::default(),
            last_read: RefCell::default(),
            violation: OnceCell::new(),
            is_occupied: Cell::default(),
            saver: Cell::default(),
            has_raced: Cell::default(),
        }
    }
}

pub(super) struct Pair {
    pub(super) world: World,
    pub(super) holder: Side,
    pub(super) rival: Side,
    pub(super) jobs: Vec<Job>,
    pub(super) outage: Outage,
    /// How counters are stored: in one of the two ways that survive a crash.
    pub(super) save: Save,
    /// Whether the rival also works before the outage.
    pub(super) is_rival_eager: bool,
    pub(super) stage: Cell<Stage>,
    /// The index of the job in which the outage begins.
    pub(super) focus: Cell<usize>,
    /// Whether the holder is waiting for its outage.
    pub(super) has_arrived: Cell<bool>,
    /// How many more calls the holder makes before its outage, at least.
    spared_calls: Cell<u64>,
    /// The call before which the outage begins, if not any.
    target: Option<Call>,
    /// How long the holder is idle before its outage.
    idle_time: Duration,
    /// Whether a holder whose lock can expire makes its next call only after the outage.
    oversleeps: bool,
}

impl Pair {
    pub(super) fn draw(run: &Run, layout: Layout, number: usize) -> Self {
        let seed = run.world.seed(&format!("pair {number}"));
        let side = |name: &str, node: usize, protocol: Protocol| {
            let machine = match protocol {
                Protocol::Smb => run.nodes.machine(node).clone(),
                _ => run.add_client_machine(&format!("{name}{number}")),
            };
            Side { protocol, machine, node, finished: Cell::default() }
        };
        let stranded = layout.stranded.filter(|_| number == 1);
        let loses_node = stranded.is_some();
        // Mounts can hold back the most.
        let protocol = stranded.unwrap_or_else(|| pick(&seed, &[Protocol::Mount, pick(&seed, &Protocol::ALL)]));
        let holder = side("holder", layout.faulty_node, protocol);
        let rival = side("rival", (layout.faulty_node + 1) % run.nodes.count(), pick(&seed, &Protocol::ALL));
        let job = |index: u32| {
            Job::new(format!("job{number}-{index}"), draw_program(&seed, loses_node), pick(&seed, &PAGE_BYTES))
        };
        let target = (loses_node && seed.below(3) > 0).then_some(Call::Flush);
        Self {
            world: run.world.clone(),
            jobs: (0..pick(&seed, &[1, 1, 1, 2])).map(job).collect(),
            outage: if loses_node { Outage::Node } else { draw_outage(&seed, holder.protocol) },
            is_rival_eager: seed.below(5) == 0,
            stage: Cell::new(Stage::WarmUp),
            focus: Cell::default(),
            has_arrived: Cell::default(),
            spared_calls: Cell::new(seed.below(SPARED_CALLS_MAX)),
            target,
            idle_time: if seed.below(4) == 0 { COMMIT_TIME } else { Duration::ZERO },
            save: if target.is_some() { Save::Overwrite } else { pick(&seed, &[Save::Overwrite, Save::Atomic]) },
            oversleeps: !loses_node && seed.below(2) == 0,
            holder,
            rival,
        }
    }

    pub(super) const fn side(&self, role: Role) -> &Side {
        match role {
            Role::Holder => &self.holder,
            Role::Rival => &self.rival,
        }
    }

    pub(super) fn job(&self, index: usize) -> &Job {
        self.jobs.get(index).expect("the index is that of a job")
    }

    /// Returns whether a client has done all its work of the current stage.
    pub(super) fn has_finished(&self, role: Role) -> bool {
        self.side(role).finished.get() == Some(self.stage.get())
    }

    /// Waits for the outage, if it is to begin before this call.
    pub(super) async fn pass(&self, role: Role, call: Call) {
        if role != Role::Holder || self.stage.get() != Stage::Approach {
            return;
        }
        let is_spared = self.spared_calls.replace(self.spared_calls.get().saturating_sub(1)) > 0;
        if is_spared || self.target.is_some_and(|target| target != call) {
            return;
        }
        Clock::real().sleep(self.idle_time).await;
        self.tally(format!("outage before: {call:?}"));
        self.has_arrived.set(true);
        while self.stage.get() == Stage::Approach {
            Clock::real().sleep(Duration::from_millis(1)).await;
        }
        if self.oversleeps && self.job(self.focus.get()).program.has_expiring_lock() {
            while self.stage.get() == Stage::Outage {
                Clock::real().sleep(COMMIT_TIME).await;
            }
            Clock::real().sleep(REPLAY_TIME).await;
            self.tally(format!("first call after the return: {call:?}"));
        }
    }

    /// Counts an event for the coverage report.
    pub(super) fn tally(&self, event: String) {
        self.world.trace().tally(event);
    }

    /// Describes a job for a failure.
    pub(super) fn describe(&self, job: &Job) -> String {
        let Self { holder, rival, outage, .. } = self;
        let clients = format!("holder {:?} with outage {outage:?}, rival {:?}", holder.protocol, rival.protocol);
        format!("{} ({:?}, pages of {} bytes, {clients})", job.directory, job.program, job.page_bytes)
    }
}

/// `has_flock` says whether `flock` excludes the two clients from each other, and `must_expire` whether the lock must be able to.
fn draw_program(seed: &Seed, must_expire: bool) -> Program {
    use Program::{Editor, FcntlCounter, FlockCounter, GitIndex, GitPackRefs, MkdirLock, Sqlite};
    if must_expire {
        return pick(seed, &[FlockCounter, FcntlCounter, Sqlite]);
    }
    pick(seed, &[FlockCounter, FcntlCounter, GitIndex, GitPackRefs, Sqlite, MkdirLock, Editor])
}

fn draw_outage(seed: &Seed, holder: Protocol) -> Outage {
    use Outage::{CutOff, HeldResponses, Node, Pause, Restart};
    match holder {
        Protocol::Mount | Protocol::SyncMount => {
            pick(seed, &[CutOff, CutOff, CutOff, CutOff, HeldResponses, Pause, Pause, Restart])
        }
        Protocol::NfsNode | Protocol::NfsFloating => {
            pick(seed, &[Node, Node, Node, Node, Node, CutOff, Pause, Restart])
        }
        Protocol::Smb => pick(seed, &[Node, Node, Pause]),
    }
}
