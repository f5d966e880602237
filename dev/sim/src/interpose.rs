//! Replaces the C functions through which libraries see time, randomness and the process, and makes RocksDB synchronous.
//!
//! `build.rs` makes the linker send each call of `NAME` to `__wrap_NAME`, and `__real_NAME` to the original. Calls inside
//! shared libraries are not affected. A wrapper changes nothing unless its thread has called [`activate`].
//!
//! RocksDB writes identifiers and times into its files, on threads of its own. The functions that supply them are replaced
//! on every thread. Otherwise the checksums in a snapshot transfer would differ between runs, and with them its lengths.
//!
//! The wrappers read only thread-locals without destructors, so they are safe to call at any point of a thread's life. They
//! never call Tokio, which reads the clock while it holds a lock.
//!
//! A blocking wait with a timeout does not work on an active thread, because its deadline would be in virtual time.

#![allow(unsafe_code, reason = "these functions replace C functions")]

use std::cell::Cell;
use std::ffi::{CStr, CString, c_char, c_int, c_long, c_uchar, c_uint, c_void};
use std::mem::MaybeUninit;
use std::ptr;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use libc::{clockid_t, cpu_set_t, pid_t, time_t, timespec};

/// The wall-clock time at which each world begins: 2026-01-01 00:00 UTC.
pub(crate) const EPOCH: Duration = Duration::from_secs(1_767_225_600);
/// The monotonic time at which each world begins.
const UPTIME: Duration = Duration::from_secs(1_000_000);
/// The process ID outside simulated processes.
const WORLD_PID: pid_t = 1;
const SPLITMIX_INCREMENT: u64 = 0x9e37_79b9_7f4a_7c15;

thread_local! {
    static IS_ACTIVE: Cell<bool> = const { Cell::new(false) };
    static NOW: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    static SKIPPED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    static IS_COMPACTING: Cell<bool> = const { Cell::new(false) };
    static RANDOM_STATE: Cell<u64> = const { Cell::new(0) };
    static RANDOM_BYTES: Cell<usize> = const { Cell::new(0) };
    /// Null, or valid for as long as it is set: see [`Identity::assume`].
    static IDENTITY: Cell<*const Identity> = const { Cell::new(ptr::null()) };
}

unsafe extern "C" {
    fn __real_clock_gettime(clock: clockid_t, time: *mut timespec) -> c_int;
    fn __real_getenv(name: *const c_char) -> *mut c_char;
    fn __real_getpid() -> pid_t;
    fn __real_rocksdb_flushoptions_set_wait(options: *mut c_void, wait: c_uchar);
    fn __real_rocksdb_options_create() -> *mut c_void;
    fn __real_rocksdb_options_set_atomic_flush(options: *mut c_void, is_atomic: c_uchar);
    fn __real_rocksdb_options_set_max_manifest_file_size(options: *mut c_void, bytes: usize);
    fn __real_sched_getaffinity(pid: pid_t, size: usize, set: *mut cpu_set_t) -> c_int;
    fn __real_syscall(number: c_long, ...) -> c_long;
    fn rocksdb_options_set_disable_auto_compactions(options: *mut c_void, disable: c_int);
}

/// What the C library reports to one simulated process.
pub(crate) struct Identity {
    pub(crate) pid: u32,
    /// The environment. The last entry of a name applies.
    pub(crate) variables: Vec<(CString, CString)>,
    /// How far the machine's wall clock is ahead, in nanoseconds.
    pub(crate) clock_offset: Arc<AtomicI64>,
    /// What the machine's monotonic clock has skipped, as far as the process has seen.
    pub(crate) skipped: Cell<Duration>,
}

impl Identity {
    /// Runs `work` as this process.
    pub(crate) fn assume<T>(&self, work: impl FnOnce() -> T) -> T {
        struct Restore(*const Identity);
        impl Drop for Restore {
            fn drop(&mut self) {
                IDENTITY.set(self.0);
            }
        }
        let _restore = Restore(IDENTITY.replace(self));
        work()
    }

    fn variable(&self, name: &CStr) -> *mut c_char {
        let found = self.variables.iter().rfind(|(key, _)| key.as_c_str() == name);
        found.map_or(ptr::null_mut(), |(_, value)| value.as_ptr().cast_mut())
    }
}

/// Gives this thread virtual time and seeded randomness, for the rest of its life. It must not have created a `HashMap` yet.
pub(crate) fn activate(seed: u64) {
    RANDOM_STATE.set(seed);
    IS_ACTIVE.set(true);
}

/// Lets the databases that are opened from now on compact their tables and rewrite their MANIFEST, as real ones do. Their files
/// then differ between the runs of a seed.
pub(crate) fn allow_compaction() {
    IS_COMPACTING.set(true);
}

/// Sets the time since the world began.
pub(crate) fn set_now(now: Duration) {
    NOW.set(now);
}

/// Returns the time since the world began.
pub(crate) fn now() -> Duration {
    NOW.get()
}

/// Moves the true time forward, and with it all wall clocks.
pub(crate) fn skip_true_time(time: Duration) {
    SKIPPED.set(SKIPPED.get() + time);
}

/// Returns what a correct wall clock shows, as the time since 1970.
pub(crate) fn true_time() -> Duration {
    EPOCH + SKIPPED.get() + NOW.get()
}

/// Returns whether this thread is running a simulated process.
pub(crate) fn is_in_process() -> bool {
    !IDENTITY.get().is_null()
}

/// Returns how many random bytes were drawn since the last call.
pub(crate) fn take_random_bytes() -> usize {
    RANDOM_BYTES.take()
}

/// Returns the CPU time that all threads of the real process have used.
pub fn cpu_time() -> Duration {
    let mut time = timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` is writable.
    unsafe { __real_clock_gettime(libc::CLOCK_PROCESS_CPUTIME_ID, &raw mut time) };
    Duration::new(time.tv_sec.unsigned_abs(), u32::try_from(time.tv_nsec).unwrap_or(0))
}

/// Returns the bytes that the real process has allocated and not freed, including those of RocksDB.
pub(crate) fn heap_bytes() -> usize {
    // SAFETY: mallinfo2(3) has no preconditions.
    let usage = unsafe { libc::mallinfo2() };
    usage.uordblks + usage.hblkhd
}

/// Makes a write to a closed pipe end the real process. Rust ignores `SIGPIPE`, so a run would go on without a reader.
pub fn end_on_closed_pipe() {
    // SAFETY: the default action runs no code in this process.
    unsafe { libc::signal(libc::SIGPIPE, libc::SIG_DFL) };
}

fn with_identity<T>(read: impl FnOnce(&Identity) -> T) -> Option<T> {
    // SAFETY: the pointer is set only while `Identity::assume` borrows its target, on this thread.
    unsafe { IDENTITY.get().as_ref() }.map(read)
}

fn virtual_time(clock: clockid_t) -> Option<Duration> {
    match clock {
        libc::CLOCK_MONOTONIC | libc::CLOCK_MONOTONIC_COARSE | libc::CLOCK_MONOTONIC_RAW | libc::CLOCK_BOOTTIME => {
            Some(UPTIME + NOW.get() + with_identity(|identity| identity.skipped.get()).unwrap_or_default())
        }
        libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE => {
            let offset = with_identity(|identity| identity.clock_offset.load(Ordering::Relaxed)).unwrap_or(0);
            let distance = Duration::from_nanos(offset.unsigned_abs());
            let exact = true_time();
            Some(if offset < 0 { exact.saturating_sub(distance) } else { exact + distance })
        }
        _ => None,
    }
}

/// SplitMix64, whose state fits in a `Cell`.
fn next_random() -> u64 {
    let state = RANDOM_STATE.get().wrapping_add(SPLITMIX_INCREMENT);
    RANDOM_STATE.set(state);
    mix(state)
}

fn mix(state: u64) -> u64 {
    let mixed = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// # Safety
/// `buffer` must be writable for `length` bytes. It may be uninitialized.
unsafe fn fill_random(buffer: *mut u8, length: usize) {
    RANDOM_BYTES.set(RANDOM_BYTES.get() + length);
    for offset in (0..length).step_by(size_of::<u64>()) {
        let word = next_random().to_le_bytes();
        // SAFETY: the copy ends at or before `length`.
        unsafe { ptr::copy_nonoverlapping(word.as_ptr(), buffer.add(offset), word.len().min(length - offset)) };
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_clock_gettime(clock: clockid_t, time: *mut timespec) -> c_int {
    let Some(now) = IS_ACTIVE.get().then(|| virtual_time(clock)).flatten() else {
        // SAFETY: these are the caller's arguments.
        return unsafe { __real_clock_gettime(clock, time) };
    };
    // SAFETY: the caller passes a writable `timespec`.
    unsafe { time.write(timespec { tv_sec: now.as_secs().cast_signed(), tv_nsec: now.subsec_nanos().into() }) };
    0
}

/// `syscall` is variadic. On x86-64 and AArch64 Linux, integer arguments are passed in the same way either way.
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_syscall(
    number: c_long,
    first: *mut c_void,
    second: usize,
    third: usize,
    fourth: usize,
    fifth: usize,
    sixth: usize,
) -> c_long {
    if number == libc::SYS_getrandom && IS_ACTIVE.get() {
        // SAFETY: the first two arguments of getrandom(2) are a writable buffer and its length.
        unsafe { fill_random(first.cast(), second) };
        return second as c_long;
    }
    // SAFETY: these are the caller's arguments. The kernel ignores those that the call does not have.
    unsafe { __real_syscall(number, first, second, third, fourth, fifth, sixth) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut c_void, length: usize, flags: c_uint) -> isize {
    // SAFETY: these are the caller's arguments.
    unsafe { __wrap_syscall(libc::SYS_getrandom, buffer, length, flags as usize, 0, 0, 0) as isize }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_getenv(name: *const c_char) -> *mut c_char {
    // SAFETY: the caller passes a C string.
    let key = unsafe { CStr::from_ptr(name) };
    match with_identity(|identity| identity.variable(key)) {
        Some(value) if key != c"RUST_BACKTRACE" => value,
        // SAFETY: this is the caller's argument.
        _ => unsafe { __real_getenv(name) },
    }
}

#[unsafe(no_mangle)]
extern "C" fn __wrap_getpid() -> pid_t {
    if IS_ACTIVE.get() {
        return with_identity(|identity| identity.pid.cast_signed()).unwrap_or(WORLD_PID);
    }
    // SAFETY: getpid(2) has no preconditions.
    unsafe { __real_getpid() }
}

/// Reports one CPU, because caches choose their number of shards by it.
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_sched_getaffinity(pid: pid_t, size: usize, set: *mut cpu_set_t) -> c_int {
    if !IS_ACTIVE.get() || size == 0 {
        // SAFETY: these are the caller's arguments.
        return unsafe { __real_sched_getaffinity(pid, size, set) };
    }
    // SAFETY: the caller passes `size` writable bytes, and `size` is not zero.
    unsafe {
        set.cast::<u8>().write_bytes(0, size);
        set.cast::<u8>().write(1);
    }
    0
}

/// Disables automatic compaction, which would change the files at a moment that the seed does not decide.
#[unsafe(no_mangle)]
extern "C" fn __wrap_rocksdb_options_create() -> *mut c_void {
    // SAFETY: the function has no preconditions.
    let options = unsafe { __real_rocksdb_options_create() };
    if IS_ACTIVE.get() && !IS_COMPACTING.get() {
        // SAFETY: the options were just created.
        unsafe { rocksdb_options_set_disable_auto_compactions(options, 1) };
    }
    options
}

/// Makes every flush wait, for the same reason.
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_rocksdb_flushoptions_set_wait(options: *mut c_void, wait: c_uchar) {
    // SAFETY: these are the caller's options.
    unsafe { __real_rocksdb_flushoptions_set_wait(options, if IS_ACTIVE.get() { 1 } else { wait }) };
}

/// Flushes column families one after the other. An atomic flush numbers their tables in an order that depends on heap addresses,
/// which would change the course of a snapshot transfer and the target of a flipped bit.
///
/// A requested flush remains atomic, because no process runs or crashes during it. That of a full memtable does not, so a node
/// must not write 32 MiB to one family between two flushes and then crash.
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_rocksdb_options_set_atomic_flush(options: *mut c_void, is_atomic: c_uchar) {
    // SAFETY: these are the caller's options.
    unsafe { __real_rocksdb_options_set_atomic_flush(options, if IS_ACTIVE.get() { 0 } else { is_atomic }) };
}

/// Keeps RocksDB's default limit of 1 GiB, which no run reaches. A thread of RocksDB deletes a MANIFEST that has been replaced,
/// possibly after the flush has returned.
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_rocksdb_options_set_max_manifest_file_size(options: *mut c_void, bytes: usize) {
    if !IS_ACTIVE.get() || IS_COMPACTING.get() {
        // SAFETY: these are the caller's arguments.
        unsafe { __real_rocksdb_options_set_max_manifest_file_size(options, bytes) };
    }
}

/// Replaces `rocksdb::GenerateRawUniqueId`, the source of database and session IDs.
#[unsafe(no_mangle)]
extern "C" fn simulated_rocksdb_unique_id(upper: &mut MaybeUninit<u64>, lower: &mut MaybeUninit<u64>, _no_uuid: bool) {
    static STATE: AtomicU64 = AtomicU64::new(SPLITMIX_INCREMENT);
    for half in [upper, lower] {
        half.write(mix(STATE.fetch_add(SPLITMIX_INCREMENT, Ordering::Relaxed)));
    }
}

/// Replaces `rocksdb::port::GenerateRfcUuid`. RocksDB answers the failure with [`simulated_rocksdb_unique_id`].
#[unsafe(no_mangle)]
extern "C" fn simulated_rocksdb_uuid(_output: *mut c_void) -> bool {
    false
}

/// Replaces `rocksdb::RocksDBOptionsParser::VerifyRocksDBOptionsFromFile`, which takes half the time of opening a database. It
/// parses the `OPTIONS` file that RocksDB has just written, and that nothing else reads.
///
/// On x86-64, a `rocksdb::Status` is returned through the first argument. It has 16 bytes, which are zero for a success.
#[cfg(target_arch = "x86_64")]
#[unsafe(no_mangle)]
extern "C" fn simulated_rocksdb_verify_options(status: &mut MaybeUninit<[u64; 2]>) -> &mut [u64; 2] {
    status.write([0; 2])
}

/// Replaces time(2), from which RocksDB takes the creation times of its tables. Rust code does not call it.
#[unsafe(no_mangle)]
extern "C" fn time(output: Option<&mut MaybeUninit<time_t>>) -> time_t {
    let now = EPOCH.as_secs().cast_signed();
    if let Some(output) = output {
        output.write(now);
    }
    now
}
