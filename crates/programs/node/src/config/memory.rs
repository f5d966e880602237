//! Sizes the caches from the memory that the process may use.

use std::path::Path;

use runtime::Files;

use super::{MetadataConfig, mebibytes};

/// The metadata cache gets one part in this many. The rest is for blocks, requests, backups, Samba and the page cache.
const MEMORY_PARTS: u64 = 8;
/// A file server's buffered writes get one part in this many, up to a limit in bytes. Its block cache gets as much.
const FILE_SERVER_PARTS: u64 = 64;
const FILE_SERVER_BYTES_MAX: usize = 1 << 30;

impl MetadataConfig {
    /// Returns the size of the metadata cache. It reads only from `/proc` and `/sys`, so it waits for no disk.
    pub fn cache_bytes(&self, files: &Files) -> usize {
        self.cache_bytes_with(|path| read_kernel_file(files, path))
    }

    fn cache_bytes_with(&self, read: impl Fn(&Path) -> Option<String>) -> usize {
        match self.cache_mib {
            Some(mib) => mebibytes(mib) as usize,
            None => namespace::CACHE_BYTES.max((usable_memory(read).unwrap_or(0) / MEMORY_PARTS) as usize),
        }
    }
}

/// Creates the caches that the node's volumes share.
pub(crate) fn volume_cache(files: &Files) -> blockstore::Cache {
    usable_memory(|path| read_kernel_file(files, path)).map(blockstore::Cache::new).unwrap_or_default()
}

/// Returns [`client::Options::buffer_bytes`] for the node's NFS and SMB servers, which serve many users at once.
pub(crate) fn file_server_buffer_bytes(files: &Files) -> usize {
    buffer_bytes_of(usable_memory(|path| read_kernel_file(files, path)).unwrap_or(0))
}

fn buffer_bytes_of(memory: u64) -> usize {
    ((memory / FILE_SERVER_PARTS) as usize).clamp(client::Options::BUFFER_BYTES, FILE_SERVER_BYTES_MAX)
}

fn read_kernel_file(files: &Files, path: &Path) -> Option<String> {
    // A simulation must not depend on the machine that runs it.
    if runtime::host::current().is_some() { None } else { String::from_utf8(files.read(path).ok()?).ok() }
}

/// Returns the least of the machine's memory and the limits of this process's control groups and their ancestors, in bytes.
/// See [cgroups(7)](https://man7.org/linux/man-pages/man7/cgroups.7.html).
fn usable_memory(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let meminfo = read(Path::new("/proc/meminfo"))?;
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:")?.strip_suffix("kB"))?;
    let mut bytes = total.trim().parse::<u64>().ok()?.saturating_mul(1024);
    for line in read(Path::new("/proc/self/cgroup")).unwrap_or_default().lines() {
        let (root, group, names): (_, _, &[&str]) = match line.splitn(3, ':').collect::<Vec<_>>().as_slice() {
            [_, "", group] => ("/sys/fs/cgroup", *group, &["memory.max", "memory.high"]),
            [_, "memory", group] => ("/sys/fs/cgroup/memory", *group, &["memory.limit_in_bytes"]),
            _ => continue,
        };
        // A container may see its own group as the root, which is the last ancestor.
        for ancestor in Path::new(group.trim_start_matches('/')).ancestors() {
            let limits = names.iter().filter_map(|name| read(&Path::new(root).join(ancestor).join(name)));
            bytes = limits.filter_map(|limit| limit.trim().parse().ok()).fold(bytes, u64::min);
        }
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cache_mib(cache_mib: Option<u32>, groups: &str) -> usize {
        let files = [
            ("/proc/meminfo", "MemTotal:       67108864 kB\nMemFree: 1 kB\n"),
            ("/proc/self/cgroup", groups),
            ("/sys/fs/cgroup/slice/memory.max", "8589934592\n"),
            ("/sys/fs/cgroup/slice/service/memory.max", "max\n"),
            ("/sys/fs/cgroup/slice/small/memory.high", "536870912\n"),
            ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "2147483648\n"),
        ];
        let read =
            |path: &Path| files.iter().find(|(name, _)| path == Path::new(name)).map(|(_, text)| (*text).to_owned());
        MetadataConfig { cache_mib, ..MetadataConfig::default() }.cache_bytes_with(read) >> 20
    }

    #[test]
    fn file_servers_buffer_more_on_a_larger_machine() {
        assert_eq!([0, 2, 16, 512].map(|gibibytes| buffer_bytes_of(gibibytes << 30) >> 20), [96, 96, 256, 1024]);
    }

    #[test]
    fn cache_follows_the_lowest_memory_limit() {
        assert_eq!(cache_mib(None, "0::/\n"), 8192);
        assert_eq!(cache_mib(None, "0::/slice/service\n"), 1024);
        assert_eq!(cache_mib(None, "0::/slice/small\n"), 128);
        assert_eq!(cache_mib(None, "5:cpu:/\n4:memory:/docker/1\n0::/\n"), 256);
        assert_eq!(cache_mib(Some(32), "0::/\n"), 32);
        assert_eq!(MetadataConfig::default().cache_bytes_with(|_| None), namespace::CACHE_BYTES);
    }
}
