"""`benches/nas`: FUSE mounts."""

import multiprocessing
import os
import random
import shutil
import signal
import sqlite3
import statistics
import sys
import tempfile
import threading
import time
from collections import Counter, namedtuple
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path

from harness import systems
from harness.cluster import run
from harness.hard_disks import hard_disks, total
from harness.nas import cpu
from harness.nas.rows import (
    LOCAL,
    MIB,
    SMALL_FILE_BYTES,
    UNAUDITED,
    Row,
    Workloads,
    check,
    is_peer,
    ratio_cells,
    report_audit_cost,
    report_baseline,
    run_rounds,
    started,
    table_header,
    table_row,
    verdict,
    walk,
    with_prerequisites,
)
from harness.workload import fsync

PAGE = 4096
PROCESSES = 8
STREAMS = 4
PHOTOS = 400
PHOTO_BYTES = 300_000
# Between two listings of a directory that another mount writes below.
LISTING_SECONDS = 0.1
SYSTEMS = {
    "holdfast": systems.holdfast,
    "holdfast-client": systems.holdfast_client,
    UNAUDITED: partial(systems.holdfast, file_audit=False),
    "glusterfs": systems.glusterfs,
    "cephfs": systems.cephfs,
    LOCAL: None,
}
DEFAULT_SYSTEMS = ["holdfast", "glusterfs", "cephfs"]
GIT = "env GIT_CONFIG_GLOBAL=/dev/null git -c user.name=bench -c user.email=bench@example.com -c gc.auto=0".split()

ROWS = {
    "write": Row("sequential write", "MiB", target=1.25),
    "read": Row("sequential read, cold", "MiB", "write", target=1),
    "random-read": Row("random 4 KiB reads, cold", "reads", "write"),
    "synced-write": Row("random 4 KiB writes, each synced", "writes", "random-read"),
    "random-write": Row("random 4 KiB writes, one sync", "writes", "synced-write"),
    "reread": Row("sequential read after those, cold", "MiB", "random-write"),
    "create": Row("create files of 1,000 bytes", "files", target=2.5),
    "parallel-create": Row(f"the same from {PROCESSES} processes", "files", target=2.5),
    "untar": Row("untar", "entries", target=2.5),
    "ls": Row("`ls -lR`, cold", "entries", "untar"),
    "grep": Row("`grep -r`, cold", "entries", "untar"),
    "grep-again": Row("`grep -r`, again", "entries", "grep"),
    "git-add": Row("`git add` and commit", "entries", "grep-again", target=2.5),
    "git-status": Row("`git status`, 3 s later", "entries", "git-add"),
    "sqlite": Row("SQLite commits", "commits"),
    "rm": Row("`rm -r`", "entries", "git-status"),
}
# These use several mounts, and are left out of the geometric mean.
SHARED_ROWS = {
    "two-mounts": Row("create files in one directory from 2 mounts", "files", target=1),
    "four-mounts": Row("the same from 4 mounts", "files", target=1),
    "listed-create": Row("create files while another mount lists the parent", "files", target=1),
}
ROWS |= SHARED_ROWS
DEFAULT_ROWS = list(ROWS)
ROWS |= {
    "four-writers": Row(f"{STREAMS} sequential writers", "MiB"),
    "four-readers": Row(f"{STREAMS} sequential readers, cold", "MiB", "four-writers"),
    "photos-in": Row(f"copy {PHOTOS} photos in", "files"),
    "photos-out": Row("copy them out, cold", "files", "photos-in"),
}
HARD_DISK_ROWS = "write read random-read synced-write create untar ls grep four-writers four-readers photos-in photos-out".split()
# In these, every system keeps all data on the hard disks.
DATA_ROWS = "write read random-read four-writers four-readers photos-in photos-out".split()
DATA_MEAN_TARGET = 1.4
HARD_DISK_TARGET = 0.9
HARD_DISK_MEAN_TARGET = 2.5
DEFAULT_TARGET = 0.7
MEAN_TARGET = 2.3
MEMORY_TARGET_MIB = 512

# Of one system in one round. `rates`, `seeks` and `cpu` are by row; `peak_mib` is the client's resident memory.
Result = namedtuple("Result", "rates seeks cpu peak_mib")


class MountWorkloads(Workloads):
    def __init__(self, mount, disks, source, arguments):
        super().__init__(ROWS, arguments)
        self.disks = disks
        self.counts_cpu = arguments.cpu
        self.mount = mount
        self.source = source
        self.large = mount.path / "large"
        self.tree = mount.path / "tree"
        self.entries = [path.relative_to(source) for path in walk(source)]
        self.rng = random.Random(1)

    @contextmanager
    def timed(self):
        with super().timed():
            before = total(self.disks)
            cpu_before = self.counts_cpu and cpu.used(self.mount)
            yield
        self.seeks = (total(self.disks) - before)["seeks"]
        self.cpu_seconds = cpu.used_since(cpu_before, self.mount) if self.counts_cpu else {}

    def sync(self, paths):
        begun = time.monotonic()
        sync_all(list(paths))
        self.sync_seconds = time.monotonic() - begun

    def random_pages(self, count):
        return [page * PAGE for page in self.rng.sample(range(self.size // PAGE), count)]

    def verify(self, file, offset, length):
        data = os.pread(file.fileno(), length, offset)
        check(len(data) == length and self.content.startswith(data, offset), f"the data at offset {offset}")

    def write(self):
        self.content = bytearray(os.urandom(self.size))
        with self.timed():
            write_stream(self.large, self.content)
            self.sync([self.large, self.mount.path])
        return self.size / MIB

    def read(self):
        self.mount.drop_caches()
        with self.timed(), open(self.large, "rb") as file:
            for offset in range(0, self.size, MIB):
                self.verify(file, offset, MIB)
        return self.size / MIB

    reread = read

    def copy_in(self, name, count, size, threads):
        directory = self.mount.path / name
        directory.mkdir()
        self.copied = {directory / str(number): os.urandom(size) for number in range(count)}
        with ThreadPoolExecutor(threads) as pool, self.timed():
            list(pool.map(write_stream, self.copied, self.copied.values()))
            self.sync([*self.copied, directory, self.mount.path])

    def copy_out(self, threads):
        self.mount.drop_caches()
        with ThreadPoolExecutor(threads) as pool, self.timed():
            check(all(pool.map(has_content, self.copied, self.copied.values())), "a copied file")

    def four_writers(self):
        self.copy_in("streams", STREAMS, self.size // STREAMS, STREAMS)
        return self.size / MIB

    def four_readers(self):
        self.copy_out(STREAMS)
        return self.size / MIB

    def photos_in(self):
        self.copy_in("photos", PHOTOS, PHOTO_BYTES, 1)
        return PHOTOS

    def photos_out(self):
        self.copy_out(1)
        return PHOTOS

    def random_read(self):
        offsets = self.random_pages(self.size // PAGE // 32)
        self.mount.drop_caches()
        with self.timed(), open(self.large, "rb") as file:
            return len([self.verify(file, offset, PAGE) for offset in self.in_time(offsets)])

    def overwrite(self, file, offset, data):
        check(os.pwrite(file.fileno(), data, offset) == PAGE, "the length of a write")
        self.content[offset : offset + PAGE] = data

    def synced_write(self):
        writes = [(offset, os.urandom(PAGE)) for offset in self.random_pages(self.size // PAGE // 128)]
        count = 0
        with self.timed(), open(self.large, "r+b") as file:
            for offset, data in self.in_time(writes):
                self.overwrite(file, offset, data)
                os.fsync(file)
                count += 1
        return count

    def random_write(self):
        writes = [(offset, os.urandom(PAGE)) for offset in self.random_pages(self.size // PAGE // 8)]
        with self.timed(), open(self.large, "r+b") as file:
            for offset, data in writes:
                self.overwrite(file, offset, data)
            self.sync([self.large])
        return len(writes)

    def create(self):
        with self.timed():
            paths = create_files(self.mount.path / "small", self.files)
            self.sync([*paths, self.mount.path])
        return self.files

    def parallel_create(self):
        count = self.files // 4
        jobs = [(self.mount.path / f"small-{number}", count) for number in range(PROCESSES)]
        with process_pool(PROCESSES) as pool, self.timed():
            paths = [path for created in pool.starmap(create_files, jobs) for path in created]
            self.sync([*paths, self.mount.path])
        return count * PROCESSES

    def untar(self):
        changed = [self.tree / entry for entry in self.entries if not (self.source / entry).is_symlink()]
        with self.timed():
            run(["tar", "-xf", self.source.with_suffix(".tar"), "-C", self.mount.path])
            self.sync([*changed, self.mount.path])
        return len(self.entries)

    def ls(self):
        def regular_files(listing):
            """Returns modes, sizes and names."""
            fields = [line.split(maxsplit=8) for line in listing.splitlines() if line.startswith("-")]
            return [(field[0], field[4], field[8]) for field in fields]

        self.mount.drop_caches()
        expected = run(["ls", "-lR", self.source])
        with self.timed():
            found = run(["ls", "-lR", self.tree])
        check(regular_files(found) == regular_files(expected), "the listing")
        return len(self.entries)

    def grep(self):
        self.mount.drop_caches()
        return self.search()

    def grep_again(self):
        count = self.search()
        run(["diff", "--recursive", "--brief", "--no-dereference", self.source, self.tree])
        return count

    def search(self):
        command = ["grep", "--recursive", "--count", "return"]
        expected = run(["env", "-C", self.source, *command])
        with self.timed():
            found = run(["env", "-C", self.tree, *command])
        check(sorted(found.splitlines()) == sorted(expected.splitlines()), "the output of grep")
        return len(self.entries)

    def git(self, *arguments):
        return run([*GIT, "-C", self.tree, *arguments])

    def git_add(self):
        self.git("init")
        with self.timed():
            self.git("add", ".")
            self.git("commit", "--quiet", "--message", "tree")
            self.sync([*walk(self.tree / ".git"), self.tree])
        return len(self.entries)

    def git_status(self):
        time.sleep(3)
        with self.timed():
            status = self.git("status", "--porcelain")
            # Git may have refreshed its index.
            self.sync([self.tree / ".git/index", self.tree / ".git"])
        check(status == "", "the output of git status")
        return len(self.entries)

    def sqlite(self):
        path = self.mount.path / "sqlite/database"
        path.parent.mkdir()
        values = []
        with closing(sqlite3.connect(path, isolation_level=None)) as database:
            database.execute("CREATE TABLE records (value)")
            with self.timed():
                for _ in self.in_time(range(self.files // 3)):
                    values.append((os.urandom(100),))
                    database.execute("INSERT INTO records VALUES (?)", values[-1])
                self.sync([path, path.parent])
        with closing(sqlite3.connect(path)) as database:
            check(database.execute("SELECT value FROM records ORDER BY rowid").fetchall() == values, "the database")
        return len(values)

    def rm(self):
        count = len(self.entries) + len(list(walk(self.tree / ".git")))
        with self.timed():
            run(["rm", "-r", self.tree])
            self.sync([self.mount.path])
        return count

    @contextmanager
    def further_mounts(self, name, count):
        """Yields a new directory as each of `count` new clients sees it."""
        (self.mount.path / name).mkdir()
        fsync(self.mount.path)
        with ExitStack() as stack:
            paths = [self.mount.path.with_name(f"{name}-{number}") for number in range(count)]
            directories = [stack.enter_context(systems.Mount(self.mount.command, path)).path / name for path in paths]
            for directory in directories:
                os.stat(directory)
            yield directories

    def two_mounts(self):
        return self.create_from_mounts(2)

    def four_mounts(self):
        return self.create_from_mounts(4)

    def create_from_mounts(self, count):
        name = f"shared-{count}"
        with self.further_mounts(name, count) as directories, process_pool(count) as pool, self.timed():
            jobs = [(directory, f"{number}-", self.files, self.row_seconds) for number, directory in enumerate(directories)]
            names = [name for created in pool.starmap(create_synced_files, jobs) for name in created]
        return self.verify_names(name, names)

    def listed_create(self):
        with self.further_mounts("listed", 2) as (written, listed), ThreadPoolExecutor(1) as pool:
            is_done = threading.Event()
            listing = pool.submit(list_until, listed, is_done)
            try:
                with self.timed():
                    (written / "new").mkdir()
                    # Enough files for the fastest system to meet several listings.
                    names = create_synced_files(written / "new", "", self.files * 4, self.row_seconds)
                    fsync(written)
            finally:
                is_done.set()
            listing.result()
        return self.verify_names("listed/new", names)

    def verify_names(self, directory, names):
        """Returns their number."""
        self.mount.drop_caches()
        check(sorted(os.listdir(self.mount.path / directory)) == sorted(names), f"the listing of {directory}")
        return len(names)


def write_stream(path, content):
    with open(path, "wb") as file, memoryview(content) as view:
        for offset in range(0, len(content), MIB):
            file.write(view[offset : offset + MIB])


def has_content(path, content):
    with open(path, "rb", buffering=0) as file:
        is_equal = all(content.startswith(data, file.tell() - len(data)) for data in iter(partial(file.read, MIB), b""))
        return is_equal and file.tell() == len(content)


def create_files(directory, count):
    """Returns the paths of the new files and their new directory."""
    directory.mkdir()
    paths = [f"{directory}/{number}" for number in range(count)]
    for path in paths:
        create_file(path)
    return [*paths, directory]


def create_file(path):
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o644)
    os.write(descriptor, os.urandom(SMALL_FILE_BYTES))
    os.close(descriptor)


def create_synced_files(directory, prefix, count, seconds):
    """Creates up to `count` files in an existing directory, syncs them, and returns their names."""
    end, names = time.monotonic() + seconds, []
    while len(names) < count and time.monotonic() < end:
        names.append(f"{prefix}{len(names)}")
        create_file(f"{directory}/{names[-1]}")
    sync_all([*(f"{directory}/{name}" for name in names), directory])
    return names


def sync_all(paths):
    """Syncs each file and directory, as nothing less is durable on all systems. Concurrent calls can share a commit."""
    with ThreadPoolExecutor(16) as pool:
        list(pool.map(fsync, paths))


def list_until(directory, is_done):
    """Reads the names and attributes in a directory again and again, as a file manager does."""
    while not is_done.is_set():
        for name in os.listdir(directory):
            os.lstat(directory / name)
        is_done.wait(LISTING_SECONDS)


def process_pool(size):
    # The pool ends its workers with SIGTERM, which a handler written in Python can miss while it waits for a lock.
    return multiprocessing.get_context("fork").Pool(size, signal.signal, (signal.SIGTERM, signal.SIG_DFL))


@contextmanager
def mounted(system, work, disks, arguments):
    if system == LOCAL:
        yield systems.LocalDisk(disks[0].format() if disks else work)
        return
    options = ["--sync"] if arguments.sync and not is_peer(system) else []
    prefix = ["env", f"HOLDFAST_LOG={cpu.LOG_FILTER}"] if arguments.cpu else []
    known = SYSTEMS | {"holdfast": partial(systems.holdfast, nodes=arguments.nodes)}
    with started(known, system, arguments, work, disks) as command, systems.Mount([*prefix, *command, *options], work / "mnt") as mount:
        yield mount


def benchmark(system, source, arguments):
    print(system, file=sys.stderr)
    with (
        tempfile.TemporaryDirectory(dir=source.parent) as work,
        hard_disks(Path(work), arguments.nodes * arguments.disks_per_node if arguments.hard_disks else 0, arguments.slowdown) as disks,
        mounted(system, Path(work), disks, arguments) as mount,
    ):
        # Waits until the system accepts writes.
        for path in create_files(mount.path / "first", 8):
            fsync(path)
        workloads, rates, seeks, per_gib = MountWorkloads(mount, disks, source, arguments), {}, {}, {}
        names = with_prerequisites(ROWS, arguments.rows)
        if disks:
            # After a sequential read, Ceph's servers would answer most random reads from their memory.
            names.sort(key=lambda name: name not in ("write", "random-read"))
        for name in names:
            rates[name] = workloads.measure(name)
            seeks[name] = workloads.seeks
            per_gib[name] = Counter({part: seconds * 1024 / arguments.size_mib for part, seconds in workloads.cpu_seconds.items()})
        if arguments.keep:
            print(f"process {mount.client.pid} serves {mount.path} until {os.getpid()} is terminated", file=sys.stderr)
            signal.pause()
    return Result(rates, seeks, per_gib, mount.peak_mib)


def report(rounds, rows, has_hard_disks):
    peers = [system for system in rounds if is_peer(system)]
    is_comparison = "holdfast" in rounds and peers
    roles = ["client / admin"] if {"holdfast", "holdfast-client"} <= rounds.keys() else []
    columns = ["workload", "per second (seeks)" if has_hard_disks else "per second", *rounds, *roles, *(["Holdfast / better peer", "target"] if is_comparison else [])]
    table_header(*columns)

    def report_row(name):
        """Returns the ratio to the better peer, if there is one."""
        row, ratio = ROWS[name], None
        medians = {system: statistics.median(result.rates[name] for result in results) for system, results in rounds.items()}
        cells = [f"{rate:,.0f}" for rate in medians.values()]
        if has_hard_disks:
            seeks = [statistics.median(result.seeks[name] for result in results) for results in rounds.values()]
            cells = [f"{cell} ({count:,.0f})" for cell, count in zip(cells, seeks)]
        if roles:
            cells.append(f"{medians['holdfast-client'] / medians['holdfast']:.2f}")
        if is_comparison:
            ratio = medians["holdfast"] / max(medians[peer] for peer in peers)
            cells += ratio_cells(ratio, HARD_DISK_TARGET if has_hard_disks else row.target or DEFAULT_TARGET)
        table_row(row.title, row.unit, *cells)
        return ratio

    ratios = {name: report_row(name) for name in rows if name not in SHARED_ROWS}
    if is_comparison and ratios:
        mean = statistics.geometric_mean(ratios.values())
        target = HARD_DISK_MEAN_TARGET if has_hard_disks else MEAN_TARGET
        table_row("geometric mean", "", *[""] * (len(rounds) + len(roles)), *ratio_cells(mean, target))
    if is_comparison and has_hard_disks and ratios.keys() >= set(DATA_ROWS):
        mean = statistics.geometric_mean(ratios[name] for name in DATA_ROWS)
        table_row("the same, of the rows that move file data", "", *[""] * (len(rounds) + len(roles)), *ratio_cells(mean, DATA_MEAN_TARGET))
    for name in rows:
        if name in SHARED_ROWS:
            report_row(name)
    peaks = {system: max(result.peak_mib for result in results) for system, results in rounds.items()}
    target = ["", f"under {MEMORY_TARGET_MIB}: {verdict(peaks['holdfast'] < MEMORY_TARGET_MIB)}"] if is_comparison else []
    table_row("client's peak RSS, MiB", "", *(f"{peak:.0f}" for peak in peaks.values()), *[""] * len(roles), *target)


def compare(arguments):
    with tempfile.TemporaryDirectory(prefix="holdfast-nas-") as root:
        source = Path(root) / "tree"
        shutil.copytree(arguments.tree, source, symlinks=True)
        run(["tar", "-cf", source.with_suffix(".tar"), "-C", root, source.name])
        rounds = run_rounds(arguments, lambda system: benchmark(system, source, arguments))
    report({system: [results[system] for results in rounds] for system in arguments.systems}, arguments.rows, arguments.hard_disks)
    if arguments.cpu:
        streams = {name: ROWS[name] for name in arguments.rows if ROWS[name].unit == "MiB"}
        cpu.report({system: [results[system].cpu for results in rounds] for system in arguments.systems}, streams)
    rates = [{system: result.rates for system, result in results.items()} for results in rounds]
    report_baseline(rates, ROWS, arguments.rows)
    report_audit_cost(rates, arguments.rows)
