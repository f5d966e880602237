//! The entry point of `holdfastd`, the storage daemon.

use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};

/// Set in the process that has the allocator's settings. glibc removes its own variables from a privileged one.
const TUNED: &str = "HOLDFAST_MALLOC_TUNED";
/// Memory grows with the number of arenas. Small allocations come from a cache in each thread, without a lock.
const ARENAS_MAX: usize = 4;
/// Above the size of a block and of a file's write buffer, so that the data path reuses its buffers.
const MMAP_THRESHOLD: usize = 10 << 20;
/// Above what a sequential writer has in flight. Those pages would otherwise be faulted in again for each batch.
const TRIM_THRESHOLD: usize = 96 << 20;

fn main() -> ExitCode {
    if std::env::var_os(TUNED).is_none() {
        restart_with_allocator_settings();
    }
    node::main(std::env::args_os())
}

/// Executes this program again with the settings of mallopt(3) that are not in the environment yet. Returns only if that
/// fails, which costs nothing but memory.
///
/// By default glibc keeps eight arenas for each core, and serves buffers of up to 32 MiB from them. Work that moves between
/// threads leaves its peak in each, which doubles the memory of a large backup. Only unsafe code can change that in place.
fn restart_with_allocator_settings() {
    let Ok(program) = std::env::current_exe() else { return };
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let settings = [
        ("MALLOC_ARENA_MAX", cores.min(ARENAS_MAX)),
        ("MALLOC_MMAP_THRESHOLD_", MMAP_THRESHOLD),
        ("MALLOC_TRIM_THRESHOLD_", TRIM_THRESHOLD),
    ];
    let mut command = Command::new(program);
    let mut arguments = std::env::args_os();
    command.arg0(arguments.next().unwrap_or_default()).args(arguments).env(TUNED, "1");
    for (name, value) in settings.into_iter().filter(|(name, _)| std::env::var_os(name).is_none()) {
        command.env(name, value.to_string());
    }
    let _failure = command.exec();
}
