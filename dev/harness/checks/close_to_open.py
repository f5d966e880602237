"""`scripts/conformance --close-to-open`: a mount must read what NFS clients had committed before it opened the file.

On each node, an NFSv3 client creates a file and then overwrites a counter, in a loop and in a directory of its own. The mount does
the same in a fourth directory. Meanwhile it reads the first counter and the newest file beside it, so it keeps gaining and losing
the lease on that directory. There are no faults, but a busy machine makes races more likely.
"""

import os
import re
import time
from concurrent.futures import ThreadPoolExecutor
from ctypes import c_uint64

from harness import libnfs
from harness.workload import log, write

SECONDS = 180


def encode(number):
    return number.to_bytes(8)


class Writer:
    """Counts upwards in a directory. `acknowledged` is the last number whose file and counter are both durable."""

    def __init__(self, store):
        self.store = store
        self.acknowledged = 0
        store("0", encode(0))
        store("counter", encode(0))

    def run(self, deadline):
        while time.monotonic() < deadline:
            number = self.acknowledged + 1
            self.store(str(number), encode(number))
            self.store("counter", encode(number))
            self.acknowledged = number


def nfs_writer(port, directory):
    client = libnfs.Client(f"nfs://127.0.0.1/test?nfsport={port}&mountport={port}")
    client.mkdir(directory)

    def store(name, data):
        # With O_SYNC, libnfs writes with FILE_SYNC.
        with client.handle("nfs_create", f"{directory}/{name}".encode(), os.O_WRONLY | os.O_SYNC, 0o644) as file:
            client.call("nfs_pwrite", file, c_uint64(0), c_uint64(len(data)), data)

    return Writer(store)


def read_until(deadline, directory, writer):
    """Returns whether every read was current."""
    reads = stale = 0
    while time.monotonic() < deadline:
        expected = writer.acknowledged
        for name in "counter", str(expected):
            found = int.from_bytes((directory / name).read_bytes())
            reads += 1
            if found < expected:
                stale += 1
                log(f"read {found} from the file {name}, although {expected} had been acknowledged")
    log(f"{stale} of {reads} reads were stale, during {writer.acknowledged} writes of the counter")
    return stale == 0 and writer.acknowledged > 0


def check(cluster, work):
    """Returns whether the check has passed. The nodes must serve NFS."""
    cluster.cli("fs", "mkdir", "/test")
    cluster.cli("export", "create", "test", "/test", "--nfs", "--insecure", "--clients", "127.0.0.0/8", "--no-root-squash")
    ports = re.findall(r"mount -t nfs -o port=(\d+) ", cluster.cli("export", "show", "test"))
    writers = [nfs_writer(port, f"/nfs-{number}") for number, port in enumerate(ports)]
    with cluster.mounted(work / "mnt") as (mount, _), ThreadPoolExecutor(len(writers) + 1) as pool:
        own = mount / "test/mount"
        own.mkdir()
        writers.append(Writer(lambda name, data: write(own / name, data)))
        deadline = time.monotonic() + SECONDS
        running = [pool.submit(writer.run, deadline) for writer in writers]
        passed = read_until(deadline, mount / "test/nfs-0", writers[0])
        for writer in running:
            writer.result()
        return passed
