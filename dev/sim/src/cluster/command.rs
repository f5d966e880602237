//! One `holdfast` process.

use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::ffi::OsString;
use std::io::Read as _;
use std::path::Path;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;

use parking_lot::Mutex;

use super::Output;
use crate::{Failure, Machine, Process, World};

/// A command that has been started. It runs whenever the world advances.
pub struct Command {
    world: World,
    line: String,
    process: Process<u8>,
    streams: Arc<Streams>,
}

/// What a command starts with.
pub(super) struct Launch<'a> {
    /// The arguments after the program's name.
    pub(super) words: Vec<OsString>,
    pub(super) variables: Vec<(&'a str, String)>,
    pub(super) dir: &'a Path,
    pub(super) input: &'a [u8],
}

#[derive(Default)]
struct Streams {
    input: Mutex<VecDeque<u8>>,
    output: Mutex<Vec<u8>>,
    errors: Mutex<Vec<u8>>,
}

impl cli::Io for Streams {
    fn read_input(&self, buffer: &mut [u8]) -> usize {
        self.input.lock().read(buffer).expect("reading from memory succeeds")
    }

    fn write_output(&self, bytes: &[u8]) {
        self.output.lock().extend_from_slice(bytes);
    }

    fn write_errors(&self, bytes: &[u8]) {
        self.errors.lock().extend_from_slice(bytes);
    }
}

impl Command {
    pub(super) fn start(world: &World, machine: &Machine, launch: Launch<'_>) -> Self {
        let Launch { mut words, variables, dir, input } = launch;
        let line = words.iter().map(|word| word.to_string_lossy()).collect::<Vec<_>>().join(" ");
        world.record(format_args!("holdfast {line}"));
        change_dir(dir);
        words.insert(0, "holdfast".into());
        let environment = variables.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let process = world.spawn(machine, &variables, run(environment, words));
        let streams = Arc::new(Streams { input: Mutex::new(input.to_vec().into()), ..Streams::default() });
        process.provide::<dyn cli::Io>(Arc::<Streams>::clone(&streams));
        Self { world: world.clone(), line, process, streams }
    }

    /// Returns the process, in order to pause or kill it.
    pub fn process(&self) -> &Process<u8> {
        &self.process
    }

    /// Returns whether the command has neither exited nor been killed.
    pub fn is_running(&self) -> bool {
        self.process.is_running()
    }

    /// Ends the command, as SIGKILL does.
    pub fn kill(&self) {
        self.process.kill(|| ());
    }

    /// Returns what the command has written to standard error so far.
    pub fn stderr(&self) -> String {
        String::from_utf8_lossy(&self.streams.errors.lock()).into_owned()
    }

    /// Advances the world until the command has exited or has been killed.
    ///
    /// # Errors
    /// Any process has panicked, or `limit` has passed. The command is then killed.
    pub fn wait(self, limit: Duration) -> Result<Output, Failure> {
        let Self { world, line, process, streams } = self;
        let waited = world.advance_until(&format!("holdfast {line}"), limit, || !process.is_running());
        process.kill(|| ());
        waited?;
        let code = process.try_result().map(i32::from);
        world.record(format_args!("{} has the exit code {code:?}", process.name()));
        let stdout = std::mem::take(&mut *streams.output.lock());
        let stderr = String::from_utf8_lossy(&streams.errors.lock()).into_owned();
        Ok(Output { line, code, stdout, stderr })
    }
}

/// Runs the program. Building its command tree takes longer than most commands, so the tree is reused. Clap reads variables
/// while it builds one, so each environment has its own.
async fn run(environment: Vec<String>, words: Vec<OsString>) -> u8 {
    thread_local! {
        static TREES: RefCell<BTreeMap<Vec<String>, clap::Command>> = const { RefCell::new(BTreeMap::new()) };
    }
    TREES.with_borrow_mut(|trees| cli::run(trees.entry(environment).or_insert_with(cli::command), &words)).await
}

/// Sets the working directory, which all threads share. Other worlds of this program must therefore wait until this one has ended.
fn change_dir(dir: &Path) {
    static OWNER: std::sync::Mutex<()> = std::sync::Mutex::new(());
    thread_local! {
        static OWNED: OnceCell<MutexGuard<'static, ()>> = const { OnceCell::new() };
    }
    OWNED.with(|owned| {
        let _held = owned.get_or_init(|| OWNER.lock().unwrap_or_else(PoisonError::into_inner));
    });
    std::env::set_current_dir(dir).expect("the working directory exists");
}
