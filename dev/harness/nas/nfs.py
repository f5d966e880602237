"""`benches/nas --nfs`."""

import os
import sys
import time
from functools import partial

from harness import file_servers, libnfs, nfs4
from harness.nas import remote
from harness.nas.rows import (
    MIB,
    SMALL_FILE_BYTES,
    UNAUDITED,
    Row,
    check,
    report_audit_cost,
    report_baseline,
    run_rounds,
    with_prerequisites,
)

CONCURRENT_CLIENTS = 16
# The clients split a transfer into calls that they send at once, as a kernel's read-ahead and write-back do.
TRANSFER = 8 * MIB
SYSTEMS = {
    "holdfast": file_servers.holdfast_nfs,
    UNAUDITED: partial(file_servers.holdfast_nfs, file_audit=False),
    "ganesha-glusterfs": file_servers.ganesha_glusterfs,
    "ganesha-local": file_servers.ganesha_local,
}
DEFAULT_SYSTEMS = ["holdfast", "ganesha-glusterfs"]
ROWS = {
    "write": Row("sequential write", "MiB", target=1.2),
    "read": Row("sequential read, cold", "MiB", "write", target=1),
    "copy-in": Row("copy a tree in", "entries"),
    "list": Row("list it, cold", "entries", "copy-in"),
    "copy-out": Row("copy it out", "entries", "list"),
    "delete": Row("delete it", "entries", "copy-in"),
    "create": Row("create files", "files", target=2),
    "parallel-create": Row(f"create files from {CONCURRENT_CLIENTS} clients", "files", "create", target=4, baseline="create"),
}


class Copying:
    """Adds `put` and `get` to a client."""

    def __init__(self, url):
        super().__init__(url)
        self.buffer = bytearray(MIB)

    def put(self, source, path, buffer=None):
        buffer = memoryview(buffer or self.buffer)
        with open(source, "rb") as original, self.create(path) as file:
            while length := original.readinto(buffer):
                self.write(file, bytes(buffer[:length]))

    def get(self, path, target):
        with self.open(path) as file, open(target, "wb") as copy:
            length = len(self.buffer)
            while length == len(self.buffer):
                length = self.read_into(file, self.buffer)
                copy.write(self.buffer[:length])


class Version3(Copying, libnfs.Client):
    pass


class Version4(Copying, nfs4.Client):
    pass


CLIENTS = {"3": Version3, "4.1": Version4}


class NfsWorkloads(remote.RemoteWorkloads):
    def write(self):
        self.chunks = [os.urandom(min(TRANSFER, self.size - offset)) for offset in range(0, self.size, TRANSFER)]
        with self.client() as client, self.timed(), client.create(f"{self.root}/file") as file:
            for chunk in self.chunks:
                client.write(file, chunk)
            started = time.monotonic()
            client.commit(file)
            self.sync_seconds = time.monotonic() - started
        return self.size / MIB

    def read(self):
        self.drop_caches()
        buffer = bytearray(TRANSFER)
        with self.client() as client, self.timed(), client.open(f"{self.root}/file") as file:
            for chunk in self.chunks:
                check(client.read_into(file, buffer) == len(chunk) and buffer.startswith(chunk), "the data")
        return self.size / MIB

    def parallel_create(self):
        directories = [self.new_directory(f"client-{number}") for number in range(CONCURRENT_CLIENTS)]
        created = self.concurrently(self.create_files, directories)
        with self.client() as client:
            for directory, paths in zip(directories, created):
                check(client.list(directory) == {os.path.basename(path): SMALL_FILE_BYTES for path in paths}, "the listing")
        return sum(map(len, created))


def benchmark_version(url, version, arguments):
    print(f" version {version}", file=sys.stderr)
    workloads = NfsWorkloads(ROWS, arguments, lambda: CLIENTS[version](url), f"/v{version}")
    return {name: workloads.measure(name) for name in with_prerequisites(ROWS, arguments.rows)}


def benchmark(system, arguments):
    """Returns the rates by version and row."""
    with remote.serving(SYSTEMS, system, arguments) as url:
        return {version: benchmark_version(url, version, arguments) for version in arguments.versions}


def compare(arguments):
    remote.prepare_local_files(arguments.tree)
    rounds = run_rounds(arguments, lambda system: benchmark(system, arguments))
    for version in arguments.versions:
        print(f"\nVersion {version}:\n")
        of_version = [{system: rates[version] for system, rates in results.items()} for results in rounds]
        remote.report(ROWS, arguments.rows, of_version)
        report_baseline(of_version, ROWS, arguments.rows)
        report_audit_cost(of_version, arguments.rows)
