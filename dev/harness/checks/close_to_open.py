"""`scripts/conformance --close-to-open`: a mount must read what NFS clients had committed before it opened the file.

On each node, an NFSv3 client creates a file and then overwrites a counter, in a loop and in a directory of its own. The mount does
the same in a fourth directory. Meanwhile it reads the first counter and the newest file beside it, so it keeps gaining and losing
the lease on that directory. There are no faults, but busy processes delay the threads of the mount and the nodes, which widens races.
"""

import contextlib
import os
import re
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from ctypes import c_uint64

from harness import libnfs
from harness.workload import log, write

WORD_BYTES = 8
# The sizes of the files that the mount reads: one that is stored with its inode, and one of several blocks and many pages.
FILE_BYTES = [WORD_BYTES, 1280 << 10]
# With fewer writes, a pass would say too little.
WRITES_MIN = 10


def encode(number, size):
    return bytes(c_uint64(number)) * (size // WORD_BYTES)


def oldest_number(data, size):
    """A read that meets a write may have parts of both versions. A file of the wrong size counts as -1."""
    return min(memoryview(data).cast("Q")) if len(data) == size else -1


@contextlib.contextmanager
def busy_cores():
    # Each loop ends with this process at the latest.
    loop = ["sh", "-c", f"while kill -0 {os.getpid()}; do :; done"]
    # The nodes and clients saturate the cores too. More loops would leave too few reads to find anything.
    processes = [subprocess.Popen(loop) for _ in os.sched_getaffinity(0)]
    try:
        yield
    finally:
        for process in processes:
            process.kill()
            process.wait()


class Writer:
    """Counts upwards in a directory. `acknowledged` is the last number whose file and counter are both durable."""

    def __init__(self, store, size):
        self.store = store
        self.size = size
        self.acknowledged = 0
        store("0", encode(0, size))
        store("counter", encode(0, size))

    def run(self, deadline):
        while time.monotonic() < deadline:
            number = self.acknowledged + 1
            self.store(str(number), encode(number, self.size))
            self.store("counter", encode(number, self.size))
            self.acknowledged = number


def nfs_writer(port, directory, size):
    client = libnfs.Client(f"nfs://127.0.0.1/test?nfsport={port}&mountport={port}")
    client.mkdir(directory)

    def store(name, data):
        # With O_SYNC, libnfs writes with FILE_SYNC.
        with client.handle("nfs_create", f"{directory}/{name}".encode(), os.O_WRONLY | os.O_SYNC, 0o644) as file:
            client.call("nfs_pwrite", file, c_uint64(0), c_uint64(len(data)), data)

    return Writer(store, size)


def read_until(deadline, directory, writer):
    """Returns whether every read was current."""
    reads = stale = 0
    while time.monotonic() < deadline:
        expected = writer.acknowledged
        for name in "counter", str(expected):
            found = oldest_number((directory / name).read_bytes(), writer.size)
            reads += 1
            if found < expected:
                stale += 1
                log(f"read {found} from the file {name}, although {expected} had been acknowledged")
    log(f"{stale} of {reads} reads of {writer.size} bytes were stale, during {writer.acknowledged} writes of the counter")
    if writer.acknowledged < WRITES_MIN:
        log(f"the machine is too slow or too busy: the check needs {WRITES_MIN} writes")
    return stale == 0 and writer.acknowledged >= WRITES_MIN


def check_size(ports, export, size, seconds):
    """Returns whether every read of files of `size` bytes was current. `export` is the export's path in the mount."""
    own = export / f"mount-{size}"
    own.mkdir()
    watched = nfs_writer(ports[0], f"/watched-{size}", size)
    writers = [watched, Writer(lambda name, data: write(own / name, data), WORD_BYTES)]
    writers += [nfs_writer(port, f"/nfs-{port}-{size}", WORD_BYTES) for port in ports[1:]]
    with busy_cores(), ThreadPoolExecutor(len(writers)) as pool:
        deadline = time.monotonic() + seconds
        running = [pool.submit(writer.run, deadline) for writer in writers]
        passed = read_until(deadline, export / f"watched-{size}", watched)
        for writer in running:
            writer.result()
        return passed


def check(cluster, work, seconds):
    """Returns whether the check has passed, in `seconds` for each size of file. The nodes must serve NFS."""
    cluster.cli("fs", "mkdir", "/test")
    cluster.cli("export", "create", "test", "/test", "--nfs", "--insecure", "--clients", "127.0.0.0/8", "--no-root-squash")
    ports = re.findall(r"mount -t nfs -o port=(\d+) ", cluster.cli("export", "show", "test"))
    with cluster.mounted(work / "mnt") as (mount, _):
        results = [check_size(ports, mount / "test", size, seconds) for size in FILE_BYTES]
    return all(results)
