//! The entry point of `holdfastd`, the storage daemon.

use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};

/// Set in the process that has the allocators' settings. glibc removes its own variables from a privileged one.
const TUNED: &str = "HOLDFAST_MALLOC_TUNED";
/// By default glibc keeps eight arenas for each core, and work that moves between threads leaves its peak in each.
const ARENAS_MAX: usize = 4;

/// glibc's allocator would take a sixth of the CPU time of a backup of small files. It still serves RocksDB.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    if std::env::var_os(TUNED).is_none() {
        restart_with_allocator_settings();
    }
    node::main(std::env::args_os())
}

/// Executes this program again with the settings that are not in the environment yet. Returns only if that fails, which costs
/// nothing but memory.
///
/// The defaults of either allocator double the memory of a large backup. Only unsafe code can change them in place.
fn restart_with_allocator_settings() {
    let Ok(program) = std::env::current_exe() else { return };
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let settings = [("MALLOC_ARENA_MAX", cores.min(ARENAS_MAX)), ("MIMALLOC_ALLOW_THP", 0)];
    let mut command = Command::new(program);
    let mut arguments = std::env::args_os();
    command.arg0(arguments.next().unwrap_or_default()).args(arguments).env(TUNED, "1");
    for (name, value) in settings.into_iter().filter(|(name, _)| std::env::var_os(name).is_none()) {
        command.env(name, value.to_string());
    }
    let _failure = command.exec();
}
