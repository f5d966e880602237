"""Linux's NFS client holds a lock and writes through a floating address, while each node that has the address fails or leaves."""

import fcntl
import itertools
import signal
import tempfile
import threading
import time
from contextlib import contextmanager
from pathlib import Path

from harness import guest
from harness.checks.addresses import NFS_SETTINGS, Holders
from harness.cluster import run, wait_until
from harness.network import Lan, RoutedCluster, isolate
from harness.workload import Workload, log

# One more than the replicas, so that a node can be drained.
NODES = 4
ADDRESS = "192.0.2.50"
PAUSE_SECONDS_MAX = 10
# Longer than the 40 s for which the cluster keeps a lock that nobody has reclaimed.
FINAL_SECONDS = 45
RECORD_BYTES = 8192
LOCKED_BYTES = 1 << 30
# Under a lost lock, Linux fails writes with EIO.
WRITER = r"""
#define _GNU_SOURCE
#include <err.h>
#include <fcntl.h>
#include <poll.h>
#include <stdio.h>
#include <unistd.h>

int main(int, char **arguments) {
    struct flock lock = {.l_type = F_WRLCK, .l_len = LOCKED_BYTES};
    struct pollfd input = {.fd = STDIN_FILENO, .events = POLLIN};
    char record[RECORD_BYTES + 1];
    int file = open(arguments[1], O_WRONLY | O_CREAT, 0644);
    if (file < 0 || fcntl(file, F_SETLK, &lock)) err(1, "lock");
    for (int count = 0; poll(&input, 1, 0) == 0;) {
        for (int batch = 0; batch < 4; batch++, count++) {
            for (int offset = 0; offset < RECORD_BYTES; offset += 512) sprintf(record + offset, "%0511d\n", count);
            /* Unlike fsync, this sends an unstable write. */
            if (write(file, record, RECORD_BYTES) != RECORD_BYTES || sync_file_range(file, 0, 0, SYNC_FILE_RANGE_WRITE)) err(1, "write");
            usleep(20000);
        }
        if (fsync(file)) err(1, "fsync");
        dprintf(STDOUT_FILENO, "synced %d\n", count);
    }
    if (close(file)) err(1, "close");
}
"""
# BusyBox's `mount` would not call the helper.
SCRIPT = f"""
ip address add 192.0.2.100/24 dev eth0
mkdir /mnt/home
mount.nfs {ADDRESS}:/home /mnt/home
grep vers=4.2, /proc/mounts
writer /mnt/home/records
umount /mnt/home
"""


class Rival(Workload):
    """Keeps asking for the guest's lock through a FUSE mount, and for the range after it."""

    def prepare(self):
        pass

    def try_lock(self, offset):
        with open(self.root / "records", "r+b") as file:
            try:
                fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, offset)
                return True
            except BlockingIOError:
                return False

    def step(self, _rng):
        if self.try_lock(LOCKED_BYTES - 1):
            raise OSError("the mount got the guest's lock")
        if not self.try_lock(LOCKED_BYTES):
            raise OSError("the mount was refused a range that nobody has locked")


class Progress(threading.Thread):
    """Follows the guest's console."""

    def __init__(self, console):
        super().__init__(daemon=True)
        self.console = console
        self.sync_times = []
        self.records = 0
        self.has_succeeded = False

    def run(self):
        for line in map(str.strip, self.console):
            if line.startswith("synced "):
                self.records = int(line.split()[1])
                self.sync_times.append(time.monotonic())
            elif line:
                self.has_succeeded |= line == guest.SUCCESS
                log(line)

    def wait_for_syncs(self, count):
        wanted = len(self.sync_times) + count
        wait_until(lambda: len(self.sync_times) >= wanted or not self.is_alive(), "the guest's writes")
        if not self.is_alive():
            raise SystemExit("the guest has stopped writing")

    def longest_pause(self, first_sync):
        return max(later - earlier for earlier, later in itertools.pairwise(self.sync_times[first_sync:]))


class Faults:
    """Each context manager named in `KINDS` takes a node away, and brings it back."""

    KINDS = ["killed", "powered_off", "partitioned", "paused", "in_maintenance", "drained"]

    def __init__(self, cluster, lan):
        self.cluster = cluster
        self.lan = lan

    @contextmanager
    def killed(self, host):
        """The node's kernel resets the connections, and refuses new ones until the address expires."""
        self.cluster.kill(host)
        yield
        self.cluster.launch(host)

    @contextmanager
    def powered_off(self, host):
        """The client gets no answer at all."""
        with self.lan.disconnected(host), self.partitioned(host), self.killed(host):
            yield

    @contextmanager
    def partitioned(self, host):
        """The client still reaches the node."""
        others = [other for other in self.cluster.hosts if other != host]
        self.cluster.network.cut([link for other in others for link in ((host, other), (other, host))])
        yield
        self.cluster.network.cut([])

    @contextmanager
    def paused(self, host):
        self.cluster.daemons[host].send_signal(signal.SIGSTOP)
        yield
        self.cluster.daemons[host].send_signal(signal.SIGCONT)

    @contextmanager
    def in_maintenance(self, host):
        self.cluster.query("node", "maintenance", "--wait", self.cluster.names[host])
        yield
        self.cluster.query("node", "resume", self.cluster.names[host])

    @contextmanager
    def drained(self, host):
        self.cluster.query("node", "drain", self.cluster.names[host])
        yield
        self.cluster.query("node", "resume", self.cluster.names[host])

    def holder(self, asked):
        """Returns the host that has the address, according to the node on the host `asked`."""
        name = self.cluster.query("address", "show", ADDRESS, node=asked)[0]["node"]
        return next((host for host in self.cluster.hosts if self.cluster.names[host] == name), None)

    def measure(self, kind, progress):
        """Returns the longest time between two of the guest's syncs."""
        wait_until(self.cluster.is_settled, "the cluster to heal", interval=1)
        host = wait_until(lambda: self.holder(1), "a holder", interval=0.5)
        name = self.cluster.names[host] + " (leader)" * (host == self.cluster.leader())
        first_sync = len(progress.sync_times) - 1
        with getattr(self, kind)(host):
            wait_until(lambda: self.holder(host % NODES + 1) not in (None, host), "the address to move", interval=1)
            progress.wait_for_syncs(20)
        progress.wait_for_syncs(20)
        pause = progress.longest_pause(first_sync)
        log(f"{name} was {kind.replace('_', ' ')}: the writer paused for {pause:.1f} s")
        return pause


def compile_writer(work):
    (work / "writer.c").write_text(WRITER)
    run(["cc", f"-DRECORD_BYTES={RECORD_BYTES}", f"-DLOCKED_BYTES={LOCKED_BYTES}", "-o", work / "writer", work / "writer.c"])
    return work / "writer"


def check_records(path, count):
    with open(path, "rb") as file:
        wrong = [number for number in range(count) if file.read(RECORD_BYTES) != b"%0511d\n" % number * (RECORD_BYTES // 512)]
        return [f"the records {wrong[:5]} are wrong"] * bool(wrong) + ["the file is too long"] * bool(file.read(1))


def experiment(cluster, lan, mount, qemu, kinds):
    progress = Progress(qemu.stdout)
    progress.start()
    progress.wait_for_syncs(10)
    rival = Rival(mount, "home", seed=0)
    rival.start()
    faults = Faults(cluster, lan)
    pauses = [(kind, faults.measure(kind, progress)) for kind in kinds]
    time.sleep(FINAL_SECONDS)
    progress.wait_for_syncs(1)
    rival.finish()
    print("stop", file=qemu.stdin, flush=True)
    progress.join()
    log(f"the guest wrote {progress.records} records; the mount asked for its lock {rival.steps} times")
    problems = [f"{kind}: a pause of {pause:.1f} s" for kind, pause in pauses if pause > PAUSE_SECONDS_MAX]
    problems += ["the guest failed"] * (not progress.has_succeeded)
    problems += ["the lock outlasts the writer"] * (not rival.try_lock(0))
    return problems + rival.problems + check_records(mount / "home/records", progress.records)


def check(cluster, kinds):
    """Returns the problems found."""
    lan = Lan(cluster.network, cluster.hosts)
    cluster.bootstrap()
    cluster.join()
    cluster.cli("fs", "mkdir", "/home")
    cluster.cli("export", "create", "home", "/home", "--nfs", "--clients", "192.0.2.0/24", "--no-root-squash")
    holders = Holders(cluster, [ADDRESS])
    holders.start()
    work = cluster.directory
    machine = guest.running(guest.prepare(), work, SCRIPT, [compile_writer(work)], {}, timeout=1800, tap=lan.add_tap())
    with cluster.mounted(work / "mnt") as (mount, _), machine as qemu:
        problems = experiment(cluster, lan, mount, qemu, kinds)
    holders.finish()
    return problems + holders.problems


def main(kinds):
    guest.prepare()
    if reason := isolate():
        raise SystemExit(f"failover: {reason}")
    work = Path(tempfile.mkdtemp(prefix="holdfast-failover-"))
    log(f"logs are in {work} and are kept after a failure")
    cluster = RoutedCluster(work, NODES - 1, NODES, NFS_SETTINGS)
    try:
        problems = check(cluster, kinds)
    finally:
        cluster.stop()
    if problems:
        raise SystemExit("\n".join([*problems, "failover: failed"]))
    cluster.remove()
    log("failover: passed")
