"""`benches/nas --applications`: PostgreSQL, and the disk of a virtual machine, on FUSE mounts."""

import json
import re
import shutil
import statistics
import sys
import tempfile
from contextlib import contextmanager
from pathlib import Path

from harness.cluster import run
from harness.nas import images, mount
from harness.nas.rows import (
    MIB,
    Row,
    Workloads,
    check,
    is_peer,
    ratio_cells,
    report_baseline,
    run_rounds,
    table_header,
    table_row,
    with_prerequisites,
)
from harness.workload import fsync

SYSTEMS = mount.SYSTEMS
DEFAULT_SYSTEMS = mount.DEFAULT_SYSTEMS
PARTS = ["rates", *images.PARTS]
ROW_TARGET = 0.7
MEAN_TARGET = 1
QUEUED = "--iodepth=16"
# PostgreSQL refuses to run as root.
DATABASE_USER = "nobody"

ROWS = {
    "pgbench-1": Row("pgbench, 1 client", "transactions"),
    "pgbench-8": Row("pgbench, 8 clients", "transactions"),
    "fill": Row("fill an image", "MiB"),
    "random-read": Row("4 KiB reads, 16 queued, cold", "reads", "fill"),
    "synced-write": Row("4 KiB writes, each flushed", "writes", "fill"),
    "batched-write": Row("4 KiB writes, flushed in 256s", "writes", "synced-write"),
    "varied-write": Row("writes of 4 to 64 KiB, flushed in 16s", "writes", "batched-write"),
    "mixed": Row("8 KiB, 70 % reads", "operations", "varied-write"),
    "random-reread": Row("4 KiB reads after those, cold", "reads", "mixed"),
    "reread": Row("sequential read after those, cold", "MiB", "mixed"),
}


def postgres(program, *arguments):
    """Runs one of the programs of the newest PostgreSQL that Debian has installed."""
    newest = max(Path("/usr/lib/postgresql").iterdir(), key=lambda path: float(path.name))
    user = ["setpriv", "--reuid", DATABASE_USER, "--regid", "nogroup", "--clear-groups"]
    return run([*user, "env", "--ignore-environment", "--chdir=/", newest / "bin" / program, *arguments])


class ApplicationWorkloads(Workloads):
    def __init__(self, mounted, work, arguments):
        super().__init__(ROWS, arguments)
        self.mount = mounted
        self.scale = arguments.scale
        self.data = mounted.path / "database"
        # For PostgreSQL's socket and log.
        self.local = work / "postgres"
        self.connection = ["--host", self.local, "postgres"]

    @contextmanager
    def database(self):
        is_new = not self.data.exists()
        if is_new:
            for directory in self.data, self.local:
                directory.mkdir(0o700)
                shutil.chown(directory, DATABASE_USER)
            postgres("initdb", "--no-sync", self.data)
        options = f"-c listen_addresses= -c unix_socket_directories={self.local}"
        postgres("pg_ctl", "start", "--pgdata", self.data, "--log", self.local / "log", "--options", options)
        try:
            if is_new:
                postgres("pgbench", "--initialize", f"--scale={self.scale}", *self.connection)
            self.query("checkpoint")
            yield
        finally:
            postgres("pg_ctl", "stop", "--pgdata", self.data, "--timeout=300")

    def query(self, text):
        return postgres("psql", "--no-align", "--tuples-only", "--command", text, *self.connection).strip()

    def pgbench(self, clients):
        with self.database():
            with self.timed():
                output = postgres("pgbench", f"--client={clients}", f"--time={max(1, round(self.row_seconds))}", *self.connection)
            balances = "select (select sum(abalance) from pgbench_accounts) = (select sum(bbalance) from pgbench_branches)"
            check(self.query(balances) == "t", "the sum of the balances")
        transactions = int(re.search(r"actually processed: (\d+)", output)[1])
        self.seconds = transactions / float(re.search(r"tps = ([\d.]+)", output)[1])
        return transactions

    def pgbench_1(self):
        return self.pgbench(1)

    def pgbench_8(self):
        return self.pgbench(8)

    def fio(self, *options):
        """Returns the number of reads and writes. Their time includes a final flush, but not the start of fio."""
        image = [f"--filename={self.mount.path / 'image'}", f"--size={self.size}", "--fallocate=none"]
        direct = ["--ioengine=libaio", "--direct=1", "--refill_buffers", "--norandommap", "--end_fsync=1"]
        with self.timed():
            output = run(["fio", "--name=row", "--output-format=json", *image, *direct, *options])
        [job] = json.loads(output[output.index("{") :])["jobs"]
        self.seconds = job["job_runtime"] / 1000
        return job["read"]["total_ios"] + job["write"]["total_ios"]

    def random(self, seed, *options):
        """Stops after the row's time, or after as many bytes as the image has."""
        return self.fio(f"--runtime={round(self.row_seconds * 1000)}ms", f"--randseed={seed}", "--randrepeat=0", *options)

    def fill(self):
        return self.fio("--rw=write", f"--bs={MIB}", QUEUED)

    def random_read(self):
        self.mount.drop_caches()
        return self.random(1, "--rw=randread", "--bs=4k", QUEUED)

    def synced_write(self):
        return self.random(2, "--rw=randwrite", "--bs=4k", "--fdatasync=1")

    def batched_write(self):
        return self.random(3, "--rw=randwrite", "--bs=4k", "--fdatasync=256", QUEUED)

    def varied_write(self):
        return self.random(4, "--rw=randwrite", "--bsrange=4k-64k", "--fdatasync=16", QUEUED)

    def mixed(self):
        return self.random(5, "--rw=randrw", "--rwmixread=70", "--bs=8k", QUEUED)

    random_reread = random_read

    def reread(self):
        self.mount.drop_caches()
        return self.fio("--rw=read", f"--bs={MIB}", "--iodepth=4")


def benchmark(system, arguments):
    print(system, file=sys.stderr)
    with tempfile.TemporaryDirectory(prefix="holdfast-nas-") as work, mount.mounted(system, Path(work), (), arguments) as mounted:
        Path(work).chmod(0o711)
        # Waits until the system accepts writes.
        for path in mount.create_files(mounted.path / "first", 8):
            fsync(path)
        workloads = ApplicationWorkloads(mounted, Path(work), arguments)
        return {name: workloads.measure(name) for name in with_prerequisites(ROWS, arguments.rows)}


def report(rounds, names):
    systems = list(rounds[0])
    peers = [system for system in systems if is_peer(system)] if "holdfast" in systems else []
    table_header("workload", "per second", *systems, *(["Holdfast / better peer", "target"] if peers else []))
    ratios = []
    for name in names:
        medians = {system: statistics.median(rates[system][name] for rates in rounds) for system in systems}
        cells = [f"{rate:,.0f}" for rate in medians.values()]
        if peers:
            ratios.append(medians["holdfast"] / max(medians[peer] for peer in peers))
            cells += ratio_cells(ratios[-1], ROW_TARGET)
        table_row(ROWS[name].title, ROWS[name].unit, *cells)
    if peers:
        table_row("geometric mean", "", *[""] * len(systems), *ratio_cells(statistics.geometric_mean(ratios), MEAN_TARGET))


def compare(arguments):
    if "rates" in arguments.parts:
        rounds = run_rounds(arguments, lambda system: benchmark(system, arguments))
        report(rounds, arguments.rows)
        report_baseline(rounds, ROWS, arguments.rows)
        print(flush=True)
    images.compare(arguments)
