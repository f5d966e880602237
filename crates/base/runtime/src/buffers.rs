//! Large buffers for file data, which the whole process reuses.
//!
//! Fresh memory costs a page fault and the zeroing of each page, which together take longer than copying the data. A [`Buffer`]
//! therefore takes its memory from a pool, and returns it when it is dropped, or when the last clone of its [`Bytes`] is.
//! Buffers of 2 MiB or more lie on transparent huge pages where the kernel offers them, so that direct I/O reaches the device in
//! few pieces. Short buffers come from the heap.
//!
//! - **Reused memory holds another user's data.** A buffer exposes only the bytes that were appended to it.
//! - **The pool limits only idle memory,** and nobody waits for it. Whoever holds buffers must limit them, and count
//!   [`capacity_for`] their lengths. A slice keeps its whole buffer allocated, so a cache must copy a short one.
//! - **Idle memory returns to the kernel** in a program that has called [`release_when_idle`].

use std::collections::VecDeque;
use std::io;
use std::ops::{Deref, DerefMut};
use std::time::Duration;

use bytes::Bytes;
use memmap2::{Advice, MmapMut, MmapOptions};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::runtime::Runtime;

use crate::Clock;

/// Allocators reuse shorter buffers well by themselves.
const POOLED_BYTES_MIN: usize = 128 << 10;
/// The size of a transparent huge page on x86-64, and on AArch64 with pages of 4 KiB.
const HUGE_PAGE_BYTES: usize = 2 << 20;
/// The most memory that waits for reuse. It must exceed the 48 MiB that a volume completes at once, because the next blocks
/// have other lengths. It must also hold the 80 MiB of a backup's object.
const IDLE_BYTES_MAX: usize = 128 << 20;
/// Beyond this many bytes, in use or idle, the pool maps fresh memory only in exchange for idle memory of other sizes. Those would
/// otherwise add to the process's peak.
const EXCHANGE_BYTES_MIN: usize = 320 << 20;
/// Memory returns to the kernel after it has been idle for one to two of these intervals.
const RELEASE_INTERVAL: Duration = Duration::from_secs(5);

static POOL: Pool = Pool::new();

/// Returns the bytes of memory that a buffer for `length` bytes occupies, which is less than a quarter more.
///
/// There are four sizes for each power of two, so that buffers of similar lengths can replace each other.
pub const fn capacity_for(length: usize) -> usize {
    if length < POOLED_BYTES_MIN { length } else { length.next_multiple_of(1 << (length.ilog2() - 2)) }
}

/// Starts a task that returns idle memory to the kernel, and that ends with `threads`. A long-lived program calls this once.
pub fn release_when_idle(threads: &Runtime) {
    threads.spawn(async {
        loop {
            Clock::real().sleep(RELEASE_INTERVAL).await;
            POOL.release_unused();
        }
    });
}

/// A growable byte buffer like `Vec<u8>`, whose memory is reused if it is large. It dereferences to the appended bytes.
#[derive(Default, derive_more::Debug)]
#[debug("Buffer({length} of {} bytes)", self.capacity())]
pub struct Buffer {
    memory: Memory,
    length: usize,
}

impl Buffer {
    /// Creates an empty buffer whose capacity is [`capacity_for`] `length` bytes. Its bytes stay at their address until it
    /// outgrows that.
    pub fn with_capacity(length: usize) -> Self {
        POOL.buffer(length)
    }

    /// Creates a buffer that holds a copy of `bytes`.
    pub fn copy_from_slice(bytes: &[u8]) -> Self {
        let mut buffer = Self::with_capacity(bytes.len());
        buffer.extend_from_slice(bytes);
        buffer
    }

    /// Returns the bytes of memory that the buffer occupies.
    pub fn capacity(&self) -> usize {
        self.memory.len()
    }

    /// Makes room for `additional` bytes. If they do not fit, the contents move to a buffer of at least twice their length.
    pub fn reserve(&mut self, additional: usize) {
        if additional > self.capacity() - self.length {
            let mut larger = Self::with_capacity(self.length + additional.max(self.length));
            larger.extend_from_slice(self);
            *self = larger;
        }
    }

    /// Appends `bytes`.
    pub fn extend_from_slice(&mut self, bytes: &[u8]) {
        self.spare(bytes.len()).copy_from_slice(bytes);
        self.length += bytes.len();
    }

    /// Shortens the buffer to `length` bytes, or extends it to that with zeros.
    pub fn resize(&mut self, length: usize) {
        self.spare(length.saturating_sub(self.length)).fill(0);
        self.length = length;
    }

    /// Shortens the buffer to at most `length` bytes. It keeps its memory.
    pub fn truncate(&mut self, length: usize) {
        self.length = self.length.min(length);
    }

    /// Appends what `fill` writes to the start of a slice of `length_max` bytes, and returns the count that `fill` returns.
    ///
    /// The slice holds another user's data, so `fill` must not read it, and must overwrite every byte that it counts.
    ///
    /// # Errors
    /// Returns the error of `fill`, and appends nothing.
    pub fn append_with<E>(
        &mut self,
        length_max: usize,
        fill: impl FnOnce(&mut [u8]) -> Result<usize, E>,
    ) -> Result<usize, E> {
        let filled = fill(self.spare(length_max))?.min(length_max);
        self.length += filled;
        Ok(filled)
    }

    /// Appends exactly `length` bytes from a stream.
    ///
    /// # Errors
    /// Returns the stream's error, or `UnexpectedEof`, and appends nothing.
    pub async fn append_from(&mut self, stream: &mut (impl AsyncRead + Unpin), length: usize) -> io::Result<()> {
        stream.read_exact(self.spare(length)).await?;
        self.length += length;
        Ok(())
    }

    /// Shares the appended bytes without copying them. The whole buffer stays allocated as long as any slice of them does.
    pub fn freeze(self) -> Bytes {
        match self.memory {
            Memory::Heap(mut bytes) => {
                bytes.truncate(self.length);
                bytes.into()
            }
            Memory::Pooled(_) => Bytes::from_owner(self),
        }
    }

    /// Returns the `length` bytes after the appended ones.
    fn spare(&mut self, length: usize) -> &mut [u8] {
        self.reserve(length);
        self.memory.split_at_mut(self.length).1.split_at_mut(length).0
    }
}

impl Deref for Buffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        self.memory.split_at(self.length).0
    }
}

impl DerefMut for Buffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        self.memory.split_at_mut(self.length).0
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

/// All the bytes of a buffer, including those that an earlier user left.
enum Memory {
    Heap(Vec<u8>),
    Pooled(Loan),
}

impl Default for Memory {
    fn default() -> Self {
        Self::Heap(Vec::new())
    }
}

impl Deref for Memory {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Heap(bytes) => bytes,
            Self::Pooled(loan) => loan.mapping.as_ref().map(Mapping::bytes).unwrap_or_default(),
        }
    }
}

impl DerefMut for Memory {
    fn deref_mut(&mut self) -> &mut [u8] {
        match self {
            Self::Heap(bytes) => bytes,
            Self::Pooled(loan) => loan.mapping.as_mut().map(Mapping::bytes_mut).unwrap_or_default(),
        }
    }
}

/// A mapping that returns to its pool when it is dropped.
struct Loan {
    pool: &'static Pool,
    /// It is `None` only during the drop.
    mapping: Option<Mapping>,
}

impl Drop for Loan {
    fn drop(&mut self) {
        if let Some(mapping) = self.mapping.take() {
            self.pool.put(mapping);
        }
    }
}

/// An anonymous memory mapping, of which `capacity` bytes from `start` are used. The others are never touched.
struct Mapping {
    map: MmapMut,
    start: usize,
    capacity: usize,
}

impl Mapping {
    fn new(capacity: usize) -> io::Result<Self> {
        if capacity < HUGE_PAGE_BYTES {
            // One system call for all pages is cheaper than a fault for each.
            return Ok(Self { map: MmapOptions::new().len(capacity).populate().map_anon()?, start: 0, capacity });
        }
        // A huge page must be aligned to its size, which the kernel does not promise for a mapping.
        let map = MmapMut::map_anon(capacity + HUGE_PAGE_BYTES)?;
        let start = map.as_ptr().addr().wrapping_neg() % HUGE_PAGE_BYTES;
        // The first advice keeps the unused ends free of memory. A kernel without huge pages rejects both, which is harmless.
        let _advice_only = map.advise(Advice::NoHugePage);
        let _advice_only = map.advise_range(Advice::HugePage, start, capacity);
        Ok(Self { map, start, capacity })
    }

    fn bytes(&self) -> &[u8] {
        self.map.split_at(self.start).1.split_at(self.capacity).0
    }

    fn bytes_mut(&mut self) -> &mut [u8] {
        self.map.split_at_mut(self.start).1.split_at_mut(self.capacity).0
    }
}

/// The mappings that wait for reuse. Mapping and unmapping happen outside the lock.
struct Pool {
    idle: Mutex<Idle>,
}

struct Idle {
    /// The mapping that has been idle longest comes first.
    mappings: VecDeque<Mapping>,
    /// The sum of their capacities.
    bytes: usize,
    /// The sum of the capacities of the mappings that are in use.
    lent: usize,
    /// How many of the first mappings have been idle since the last call of [`Pool::release_unused`].
    unused: usize,
}

impl Idle {
    fn remove(&mut self, index: usize) -> Option<Mapping> {
        let mapping = self.mappings.remove(index)?;
        self.bytes -= mapping.capacity;
        self.unused -= usize::from(index < self.unused);
        Some(mapping)
    }
}

impl Pool {
    const fn new() -> Self {
        Self { idle: Mutex::new(Idle { mappings: VecDeque::new(), bytes: 0, lent: 0, unused: 0 }) }
    }

    fn buffer(&'static self, length: usize) -> Buffer {
        let capacity = capacity_for(length);
        // The heap also serves a process that has reached its limit of mappings.
        let mapping = match capacity >= POOLED_BYTES_MIN {
            true => self.take(capacity).or_else(|| self.map(capacity)),
            false => None,
        };
        let memory = match mapping {
            Some(_) => Memory::Pooled(Loan { pool: self, mapping }),
            None => Memory::Heap(vec![0; capacity]),
        };
        Buffer { memory, length: 0 }
    }

    /// Takes the most recently used mapping of a capacity, which is the most likely to be in the processor's cache.
    fn take(&self, capacity: usize) -> Option<Mapping> {
        let mut idle = self.idle.lock();
        let index = idle.mappings.iter().rposition(|mapping| mapping.capacity == capacity)?;
        idle.lent += capacity;
        idle.remove(index)
    }

    /// Maps fresh memory, and unmaps idle memory for it beyond [`EXCHANGE_BYTES_MIN`].
    fn map(&self, capacity: usize) -> Option<Mapping> {
        let mut evicted = Vec::new();
        let mut idle = self.idle.lock();
        let kept = idle.bytes.saturating_sub(capacity).max(EXCHANGE_BYTES_MIN.saturating_sub(idle.lent + capacity));
        while idle.bytes > kept {
            evicted.extend(idle.remove(0));
        }
        drop(idle);
        drop(evicted);
        let mapping = Mapping::new(capacity).ok()?;
        self.idle.lock().lent += capacity;
        Some(mapping)
    }

    /// Keeps a mapping. The oldest ones make room for it, so that the pool follows the sizes in demand.
    fn put(&self, mapping: Mapping) {
        let mut evicted = Vec::new();
        let mut idle = self.idle.lock();
        idle.lent -= mapping.capacity;
        if mapping.capacity > IDLE_BYTES_MAX {
            return;
        }
        idle.bytes += mapping.capacity;
        idle.mappings.push_back(mapping);
        while idle.bytes > IDLE_BYTES_MAX {
            evicted.extend(idle.remove(0));
        }
        drop(idle);
    }

    /// Unmaps what has been idle since the last call.
    fn release_unused(&self) {
        let mut released = Vec::new();
        let mut idle = self.idle.lock();
        while idle.unused > 0 {
            released.extend(idle.remove(0));
        }
        idle.unused = idle.mappings.len();
        drop(idle);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    /// Returns a pool that no other test uses.
    fn pool() -> &'static Pool {
        Box::leak(Box::new(Pool::new()))
    }

    fn idle_bytes(pool: &Pool) -> usize {
        pool.idle.lock().bytes
    }

    /// Returns an empty buffer whose memory an earlier user has filled with `0xff`.
    fn reused(pool: &'static Pool) -> Buffer {
        pool.buffer(MIB).extend_from_slice(&vec![0xff; MIB]);
        let buffer = pool.buffer(MIB);
        assert!(buffer.memory.iter().all(|byte| *byte == 0xff));
        buffer
    }

    #[tokio::test]
    async fn reused_buffer_exposes_only_appended_bytes() {
        let mut buffer = reused(pool());
        assert!(buffer.is_empty());
        buffer.extend_from_slice(&[1, 2]);
        buffer.truncate(1);
        buffer.truncate(100);
        buffer.resize(3);
        assert_eq!(buffer.append_with(100, |_| Err("failed")), Err("failed"));
        buffer.append_with(100, |spare| io::Read::read(&mut &[3_u8][..], spare)).unwrap();
        buffer.append_from(&mut &[4_u8, 5][..], 3).await.unwrap_err();
        buffer.append_from(&mut &[6_u8, 7][..], 1).await.unwrap();
        assert_eq!(buffer.freeze(), [1_u8, 0, 0, 3, 6][..]);
    }

    #[test]
    fn memory_is_reused_only_after_its_last_slice_is_dropped() {
        let pool = pool();
        let mut buffer = pool.buffer(MIB);
        buffer.resize(10);
        let slice = buffer.freeze().slice(..1);
        assert_eq!(idle_bytes(pool), 0);
        let address = slice.as_ptr();
        drop(slice);
        assert_eq!(idle_bytes(pool), MIB);
        assert_eq!(pool.buffer(MIB - 1000).as_ptr(), address);
    }

    #[test]
    fn buffer_keeps_its_contents_when_it_grows() {
        let bytes: Vec<u8> = (0..=250).cycle().take(3 * MIB).collect();
        let mut buffer = Buffer::default();
        bytes.chunks(50_000).for_each(|chunk| buffer.extend_from_slice(chunk));
        assert!(buffer.freeze() == bytes);
    }

    #[test]
    fn capacity_depends_only_on_the_length() {
        let pool = pool();
        for length in [8 * MIB, 2 * MIB + 1, MIB + 1, MIB, POOLED_BYTES_MIN, POOLED_BYTES_MIN - 1, 1, 0] {
            let capacity = pool.buffer(length).capacity();
            assert_eq!(capacity, capacity_for(length));
            assert!((length..=length + length / 4).contains(&capacity), "{length} bytes take {capacity}");
        }
    }

    #[test]
    fn large_buffer_starts_at_a_huge_page() {
        assert_eq!(pool().buffer(5 * MIB).as_ptr().addr() % HUGE_PAGE_BYTES, 0);
    }

    #[test]
    fn idle_memory_is_bounded_and_the_oldest_makes_room() {
        let pool = pool();
        drop((0..20).map(|_| pool.buffer(8 * MIB)).collect::<Vec<_>>());
        drop(pool.buffer(IDLE_BYTES_MAX + 1));
        assert_eq!(idle_bytes(pool), IDLE_BYTES_MAX);
        drop(pool.buffer(2 * MIB));
        assert_eq!(idle_bytes(pool), IDLE_BYTES_MAX - 6 * MIB);
    }

    #[test]
    fn idle_memory_of_other_sizes_does_not_add_to_a_high_peak() {
        let pool = pool();
        drop((0..8).map(|_| pool.buffer(8 * MIB)).collect::<Vec<_>>());
        let _most = pool.buffer(EXCHANGE_BYTES_MIN - 64 * MIB);
        assert_eq!(idle_bytes(pool), 64 * MIB);
        let more = pool.buffer(16 * MIB);
        assert_eq!(idle_bytes(pool), 48 * MIB);
        drop(more);
        assert_eq!(idle_bytes(pool), 64 * MIB);
    }

    #[test]
    fn pool_shrinks_to_what_is_reused() {
        let pool = pool();
        drop([pool.buffer(MIB), pool.buffer(MIB), pool.buffer(4 * MIB)]);
        pool.release_unused();
        assert_eq!(idle_bytes(pool), 6 * MIB);
        drop(pool.buffer(MIB));
        pool.release_unused();
        assert_eq!(idle_bytes(pool), MIB);
        pool.release_unused();
        assert_eq!(idle_bytes(pool), 0);
    }
}
