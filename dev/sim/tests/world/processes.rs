//! Clocks, pauses, kills and panics.

use std::cell::Cell;
use std::future::pending;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use runtime::{Clock, Files, host};
use sim::World;

use crate::{MINUTE, SECOND};

#[test]
fn process_has_its_own_clock_environment_and_id() {
    World::run(10, |world| {
        let [first, second] = ["a", "b"].map(|name| world.add_machine(name));
        second.jump_clock(-5_000_000_000);
        let look = || async {
            Clock::real().sleep(MINUTE + SECOND / 2).await;
            (Clock::real().wall().seconds, std::env::var("COLOR").ok(), std::process::id())
        };
        let exact = world.spawn(&first, &[("COLOR", "red".to_owned())], look());
        let late = world.spawn(&second, &[], look());
        let [exact, late] = [exact, late].map(|process| world.wait(process, 2 * MINUTE).unwrap());
        assert_eq!((exact.0, late.0), (1_767_225_660, 1_767_225_655));
        assert_eq!((exact.1.as_deref(), late.1), (Some("red"), None));
        assert_ne!(exact.2, late.2);
    });
}

#[test]
fn paused_process_misses_its_ticks() {
    World::run(11, |world| {
        let ticks = Rc::new(Cell::new(0));
        let counter = Rc::clone(&ticks);
        let process = world.spawn(&world.add_machine("a"), &[], async move {
            let start = Clock::real().now();
            while counter.get() < 3 {
                Clock::real().sleep(SECOND).await;
                counter.set(counter.get() + 1);
            }
            Clock::real().now() - start
        });
        world.advance(Duration::from_millis(1500));
        process.pause();
        world.advance(MINUTE);
        assert_eq!(ticks.get(), 1);
        process.resume();
        assert_eq!(world.wait(process, MINUTE), Ok(Duration::from_millis(62_500)));
    });
}

struct WritesOnDrop {
    path: PathBuf,
    is_dropped: Rc<Cell<bool>>,
}

impl Drop for WritesOnDrop {
    fn drop(&mut self) {
        let _refused = Files::real().create(&self.path);
        self.is_dropped.set(true);
    }
}

#[test]
fn killed_process_changes_no_file() {
    World::run(12, |world| {
        let machine = world.add_machine("a");
        let path = machine.dir().join("file");
        let is_dropped = Rc::new(Cell::new(false));
        let guard = WritesOnDrop { path: path.clone(), is_dropped: Rc::clone(&is_dropped) };
        let process = world.spawn(&machine, &[], async move {
            let _guard = guard;
            pending::<()>().await;
        });
        world.advance(SECOND);
        process.kill(|| assert!(!is_dropped.get()));
        assert!(is_dropped.get() && !path.exists());
    });
}

#[test]
fn panic_in_a_detached_task_fails_the_run() {
    World::run(13, |world| {
        let process = world.spawn(&world.add_machine("a"), &[], async {
            tokio::spawn(async { panic!("lost") });
            pending::<()>().await;
        });
        assert_eq!(world.wait(process, MINUTE).unwrap_err().checker, "panic");
        assert!(world.check().unwrap_err().message.contains("lost"));
    });
}

#[test]
#[should_panic(expected = "a simulated process has panicked")]
fn panic_at_the_end_of_the_world_fails_the_run() {
    struct PanicsOnDrop;
    impl Drop for PanicsOnDrop {
        fn drop(&mut self) {
            panic!("late");
        }
    }
    World::run(15, |world| {
        world.spawn(&world.add_machine("a"), &[], async {
            let _guard = PanicsOnDrop;
            pending::<()>().await;
        });
        world.advance(SECOND);
    });
}

#[test]
fn services_and_fault_points_reach_processes() {
    World::run(14, |world| {
        let machines = ["a", "b"].map(|name| world.add_machine(name));
        world.provide::<str>(None, Arc::from("common"));
        world.provide::<str>(Some(&machines[1]), Arc::from("own"));
        world.enable_fault_point("enabled", 1);
        let found = machines.map(|machine| {
            let main = async {
                assert!(host::fault_point("enabled") && !host::fault_point("other"));
                runtime::blocking_future(|| async { host::service::<str>().unwrap().to_string() }).await
            };
            world.wait(world.spawn(&machine, &[], main), SECOND).unwrap()
        });
        assert_eq!(found, ["common", "own"]);
        assert_eq!(Vec::from_iter(world.trace().counts()), [("enabled".to_owned(), 2)]);
    });
}
