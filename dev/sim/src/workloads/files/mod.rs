//! Two mounts that change files under leases, and read each other's directories. They are paused, cut off and killed at random.
//!
//! Each mount is the only writer of its tree, except for one file in each directory, where the mounts can conflict. Its
//! successor after a kill starts a new tree. So does that of a mount whose replay was contested, which ends at its next sync.

mod revocation;
mod shared;
pub(crate) mod tree;
mod writer;

use std::cell::{Cell, RefCell};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use rustix::io::Errno;

use self::revocation::Revocation;
use self::writer::Mount;
use super::operator::Operator;
use crate::checkers::durable::{History, Tree, without_unfinished_copy};
use crate::checkers::exclusive;
use crate::checkers::shared::Versions;
use crate::disk::files_below;
use crate::{Failure, Machine, Process, Run, Workload};

const CHECKER: &str = "durable";
const MOUNTS: usize = 2;
/// The mean number of ticks between two kills or pauses of a mount.
const TICKS_PER_FAULT: u64 = 400;
/// A pause may outlast a lease.
const PAUSE_MS_MAX: u64 = 30_000;
/// How long a disk's trouble may still affect the cluster after it has ended.
const RECOVERY_TIME: Duration = Duration::from_secs(30);
const LIMIT: Duration = Duration::from_secs(600);

/// Checks what mounts promise about durability.
pub struct Files {
    /// Lists the leases.
    watcher: Operator,
    slots: Vec<Slot>,
    journals: Rc<RefCell<Vec<Rc<Journal>>>>,
    versions: Rc<RefCell<Versions>>,
    revocation: Rc<Revocation>,
}

/// A machine and its current mount.
struct Slot {
    machine: Machine,
    process: Process<()>,
    journal: Rc<Journal>,
    /// When it will be killed or paused.
    fault_due: Option<Duration>,
    paused_until: Option<Duration>,
}

/// What one mount has done. It outlives the mount's process.
#[derive(Default)]
struct Journal {
    /// The name of its tree in the root directory.
    root: String,
    machine: String,
    rescue_directory: PathBuf,
    history: RefCell<History>,
    /// What all mounts have written to shared files.
    versions: Rc<RefCell<Versions>>,
    /// The paths of the shared files that it has written since its last successful sync.
    unsynced_shared: RefCell<Vec<String>>,
    /// When it has last completed an operation.
    active_at: Cell<Duration>,
    /// The number of the subdirectory in which it works.
    directory: Cell<u64>,
    should_unmount: Cell<bool>,
    /// Whether it has lived until it had committed or rescued all changes.
    is_unmounted: Cell<bool>,
    /// When it was started, or its last successful sync began. That sync would have reported any earlier rescue.
    intact_at: Cell<Duration>,
    /// The error that has ended it.
    error: Cell<Option<vfs::Error>>,
    /// The path of a file that it has read back with other content, or fewer allocated bytes, than it had written.
    misread: RefCell<Option<String>>,
}

impl Files {
    /// Creates the workload.
    pub fn new(run: &Run) -> Self {
        let watcher = Operator::new(run, "leases", Duration::from_secs(4));
        Self { watcher, slots: Vec::new(), journals: Rc::default(), versions: Rc::default(), revocation: Rc::default() }
    }

    fn check_leases(&mut self) -> Result<(), Failure> {
        if let Some(Ok(output)) = self.watcher.poll() {
            exclusive::leases(&output.rows())?;
        }
        if self.watcher.is_ready() {
            self.watcher.begin("fs leases", &[]);
        }
        Ok(())
    }
}

impl Workload for Files {
    fn start(&mut self, run: &Run) -> Result<(), Failure> {
        let machines = (1..=MOUNTS).map(|number| run.add_client_machine(&format!("c{number}")));
        self.slots = machines
            .map(|machine| Slot::mount(run, machine, &self.journals, &self.versions, &self.revocation))
            .collect();
        Ok(())
    }

    fn tick(&mut self, run: &Run) -> Result<(), Failure> {
        for slot in &mut self.slots {
            slot.journal.check_errors(run, !slot.journal.unsynced_shared.borrow().is_empty())?;
            slot.inject_faults(run);
            // A mount that keeps failing is not restarted at once.
            if !slot.process.is_running() && run.seed.below(20) == 0 {
                *slot = Slot::mount(run, slot.machine.clone(), &self.journals, &self.versions, &self.revocation);
            }
        }
        let is_running = |journal: &Rc<Journal>| {
            self.slots.iter().any(|slot| Rc::ptr_eq(&slot.journal, journal) && slot.process.is_running())
        };
        self.revocation.tick(run, is_running);
        self.check_leases()
    }

    fn heal(&mut self, run: &Run) {
        self.revocation.heal(run);
        self.watcher.interrupt();
        self.slots.iter().for_each(|slot| slot.process.resume());
    }

    fn check(&mut self, run: &Run) -> Result<(), Failure> {
        self.slots.iter().for_each(|slot| slot.journal.should_unmount.set(true));
        run.world
            .advance_until("the mounts to end", LIMIT, || self.slots.iter().all(|slot| !slot.process.is_running()))?;
        let mut found = Tree::new();
        let mut rescued = Vec::new();
        let journals = self.journals.borrow().clone();
        let trees = journals.iter().map(|journal| journal.read(run, &mut found)).collect::<Result<Vec<_>, _>>()?;
        for (journal, own) in journals.iter().zip(trees) {
            let is_contested = journal.is_contested(&found);
            journal.check_errors(run, is_contested)?;
            journal.check_tree(run, &own, is_contested).map_err(|difference| journal.failure(&difference))?;
            rescued.extend(journal.rescued());
        }
        found.keys().filter(|path| path.contains(".conflict-")).for_each(|_| run.world.count("conflict-copy"));
        self.versions.borrow().check(&found, &rescued).map_err(|message| Failure::new(CHECKER, message))
    }

    fn remove_data(&mut self, run: &Run) -> Result<bool, Failure> {
        for journal in self.journals.borrow().iter() {
            let root = journal.root.clone();
            run.ask(CHECKER, run.any_node(), LIMIT, move |client| tree::remove_files(client, root))?;
        }
        Ok(true)
    }
}

impl Slot {
    fn mount(
        run: &Run,
        machine: Machine,
        journals: &Rc<RefCell<Vec<Rc<Journal>>>>,
        versions: &Rc<RefCell<Versions>>,
        revocation: &Rc<Revocation>,
    ) -> Self {
        let root = format!("mount-{}", journals.borrow().len());
        let rescue_directory = machine.dir().join(format!("rescued-{root}"));
        let journal = Rc::new(Journal {
            root,
            machine: machine.name().to_owned(),
            rescue_directory,
            versions: Rc::clone(versions),
            active_at: Cell::new(run.world.now()),
            intact_at: Cell::new(run.world.now()),
            ..Journal::default()
        });
        journals.borrow_mut().push(Rc::clone(&journal));
        let mount = Mount {
            run: run.clone(),
            journal: Rc::clone(&journal),
            all: Rc::clone(journals),
            machine: machine.clone(),
            revocation: Rc::clone(revocation),
        };
        let process = run.world.spawn(&machine, &[], mount.serve());
        Self { machine, process, journal, fault_due: None, paused_until: None }
    }

    fn inject_faults(&mut self, run: &Run) {
        if self.paused_until.take_if(|until| *until <= run.world.now()).is_some() {
            self.process.resume();
        }
        if run.seed.below(TICKS_PER_FAULT) == 0 {
            self.fault_due = Some(run.begin_burst());
        }
        if self.fault_due.take_if(|due| *due <= run.world.now()).is_none() || !self.process.is_running() {
            return;
        }
        if run.seed.below(2) == 0 {
            self.process.kill(|| ());
            run.world.count("killed-mount");
        } else {
            self.process.pause();
            self.paused_until = Some(run.world.now() + Duration::from_millis(run.seed.below(PAUSE_MS_MAX)));
            run.world.count("paused-mount");
        }
    }
}

impl Journal {
    fn note_sync(&self, began: Duration) {
        self.history.borrow_mut().sync();
        self.versions.borrow_mut().settle(&self.root);
        self.unsynced_shared.borrow_mut().clear();
        self.intact_at.set(began);
    }

    /// Returns whether one of its unsynced writes may have been contested, given all shared files and their conflict copies.
    fn is_contested(&self, shared: &Tree) -> bool {
        let mut copied = shared.keys().filter_map(|path| path.split_once(".conflict-"));
        copied.any(|(original, _)| self.unsynced_shared.borrow().iter().any(|path| path == original))
    }

    /// Returns the time from which the trouble of a disk can explain an error or a rescue.
    fn exposed_since(&self) -> Duration {
        self.intact_at.get().saturating_sub(RECOVERY_TIME)
    }

    /// Returns why the mount has refused or rescued a change, if it has.
    fn refusal(&self) -> Option<String> {
        let failed = self.error.get().map(|error| format!("an operation has failed: {error}"));
        failed.or_else(|| self.rescue_directory.exists().then(|| "changes were rescued".to_owned()))
    }

    /// A mount waits out any outage, so only a disk that has recently failed or been full can excuse an error or a rescue.
    /// After a contested replay, calls may also report the conflict, or find the names as they were before.
    fn check_errors(&self, run: &Run, is_contested: bool) -> Result<(), Failure> {
        if let Some(path) = self.misread.borrow().as_ref() {
            return Err(self.failure(&format!("it has read other content from {path} than it had written")));
        }
        let is_conflict =
            self.error.get().is_some_and(|error| [Errno::IO, Errno::NOENT, Errno::EXIST].contains(&error.0));
        if is_contested && is_conflict && !self.rescue_directory.exists() {
            return Ok(());
        }
        let is_excused = run.drives().any(|drive| drive.has_failed_since(self.exposed_since()));
        self.refusal().filter(|_| !is_excused).map_or(Ok(()), |refusal| Err(self.failure(&refusal)))
    }

    /// Checks the error of a mount that has rescued nothing. In particular, it has then neither stopped nor lost a name.
    fn check_error_number(&self, run: &Run) -> Result<(), String> {
        let was_full = run.drives().any(|drive| drive.was_full_since(self.exposed_since()));
        let is_explained = |error: &vfs::Error| error.0 == Errno::IO || (error.0 == Errno::NOSPC && was_full);
        let unexplained = self.error.get().filter(|error| !is_explained(error));
        unexplained.map_or(Ok(()), |error| Err(format!("no disk explains its error: {error}")))
    }

    /// Returns the content of the files in its rescue directory.
    fn rescued(&self) -> Vec<Vec<u8>> {
        let mut paths = files_below(&self.rescue_directory);
        paths.retain(|path| !path.ends_with("CHANGES.txt"));
        paths.iter().map(|path| std::fs::read(path).expect("a rescued file is readable")).collect()
    }

    /// Returns its own files, and adds the shared ones in its tree to `all_shared`, by their paths from the root directory.
    fn read(&self, run: &Run, all_shared: &mut Tree) -> Result<Tree, Failure> {
        let root = self.root.clone();
        let found = run.ask(CHECKER, run.any_node(), LIMIT, move |client| tree::read_files(client, root))?;
        let (common, own): (Tree, Tree) = found.into_iter().partition(|(path, _)| shared::is_shared(path));
        all_shared.extend(common.into_iter().map(|(path, bytes)| (format!("{}/{path}", self.root), bytes)));
        Ok(own)
    }

    fn check_tree(&self, run: &Run, found: &Tree, is_contested: bool) -> Result<(), String> {
        let history = self.history.borrow();
        if !self.is_unmounted.get() {
            let found = &without_unfinished_copy(found);
            // After an error, it may have been killed before it had written a rescue.
            return if is_contested || self.refusal().is_some() {
                history.check_synced(found)
            } else {
                history.check_prefix(found)
            };
        }
        history.check_accepted(found, &self.rescued())?;
        if is_contested || self.rescue_directory.exists() {
            return history.check_synced(found);
        }
        self.check_error_number(run)?;
        history.check_prefix(found)
    }

    fn failure(&self, message: &str) -> Failure {
        Failure::new(CHECKER, format!("{}: {message}", self.root))
    }
}
