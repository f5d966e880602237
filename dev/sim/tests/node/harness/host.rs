//! The one machine on which a test and its daemons run, so that the test reaches every admin socket and loopback port.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use runtime::Seed;
use sim::services::Sites;
use sim::{Machine, Options, World};

use super::daemon::Daemon;

/// The virtual time after which a test is considered to hang.
const TEST_DEADLINE: Duration = Duration::from_mins(15);

thread_local! {
    static CURRENT: RefCell<Option<Rc<Host>>> = const { RefCell::new(None) };
}

/// The machine of the running test.
pub struct Host {
    pub world: World,
    pub machine: Machine,
    daemons: RefCell<Vec<Rc<Daemon>>>,
}

impl Host {
    pub fn current() -> Rc<Self> {
        CURRENT.with_borrow(Clone::clone).expect("the test runs inside `simulate`")
    }

    /// Adds a daemon with `more` appended to its configuration, without starting it.
    pub fn add_daemon(&self, more: &str) -> Rc<Daemon> {
        let mut daemons = self.daemons.borrow_mut();
        let number = u16::try_from(daemons.len() + 1).expect("few daemons");
        let daemon = Rc::new(Daemon::create(self.machine.dir(), number, more));
        daemons.push(Rc::clone(&daemon));
        daemon
    }
}

/// Runs a test as a process of a new world, whose seed depends on the test's name and on `testkit::seed`.
pub fn simulate<F: Future<Output = ()> + 'static>(test: impl FnOnce() -> F + Send) {
    simulate_with_log(Options::LOG, test);
}

/// Like [`simulate`], with a log filter. A simulated daemon ignores the one in its configuration.
pub fn simulate_with_log<F: Future<Output = ()> + 'static>(filter: &str, test: impl FnOnce() -> F + Send) {
    let seed = testkit::seed().child(std::thread::current().name().unwrap_or_default()).u64();
    let options = Options { log: filter.to_owned(), ..Options::new(seed) };
    World::run_with(&options, |world| run(world, Box::pin(test())));
}

/// Returns the test's source of randomness. `testkit::seed` would not see the real environment.
pub fn seed() -> Seed {
    Host::current().world.seed("test")
}

fn run(world: &World, test: LocalBoxFuture<'static, ()>) {
    struct Leave;
    impl Drop for Leave {
        fn drop(&mut self) {
            CURRENT.set(None);
        }
    }
    Sites::install(world);
    let host = Rc::new(Host { world: world.clone(), machine: world.add_machine("host"), daemons: RefCell::default() });
    CURRENT.set(Some(Rc::clone(&host)));
    let _leave = Leave;
    let process = world.spawn(&host.machine, &[], test);
    let has_ended = || {
        host.daemons.borrow().iter().for_each(|daemon| daemon.supervise());
        !process.is_running()
    };
    world.advance_until("the test", TEST_DEADLINE, has_ended).unwrap_or_else(|failure| panic!("{failure}"));
    process.try_result().expect("the test has returned");
}
