"""Volumes that fill, and bits that flip. Each function needs a healthy `RoutedCluster` whose disks are in memory."""

import random
import shutil
import signal
import subprocess
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from harness.cluster import holdfast, run, wait_until
from harness.workload import log

MIB = 1 << 20
EXIT_NO_SPACE = 8
PATIENCE_SECONDS = 300
RESERVE_MIB = 16
SEGMENT_MIB = 8
# What each volume has left for blocks when it is made small.
ROOM_MIB = 48
FILLER_MIB = 2
# A byte takes three replicas, and then up to two bytes of shards beside them. Placement may be uneven by a factor of two.
RAW_BYTES_PER_BYTE_MAX = 10
# Of the files in a node's directory.
PATTERNS = {
    "segment": ["volume/segments/*.segment"],
    "log": ["data/raft/log/*.log"],
    # A cached checkpoint also has tables that the store has dropped, which no scrub reads.
    "table": ["data/raft/state/store-*/*.sst"],
    "vote": ["data/raft/vote"],
    "identity": ["data/identity.toml", "data/keystore/node.key", "data/keystore/node.crt", "data/keystore/authority.crt"],
}
# Many records of a segment are garbage, where a flipped bit tests nothing.
SEGMENT_FLIPS = 16


class Filler:
    """Fills small volumes with files, and remembers those that it keeps."""

    def __init__(self, cluster, seed):
        self.cluster, self.seed = cluster, seed
        self.written, self.kept, self.problems = 0, [], []

    def content(self, path):
        return random.Random(f"{self.seed}/{path}").randbytes(FILLER_MIB * MIB)

    def put(self, path):
        """Returns the exit status."""
        local = self.cluster.directory / "filler"
        local.write_bytes(self.content(path))
        return holdfast(self.cluster, "fs", "put", local, path).returncode

    def fill(self):
        """Writes until the pool is full, and then gives it room again. No other client may write meanwhile."""
        volumes = [self.cluster.node(host) / "volume" for host in self.cluster.daemons]
        for volume in volumes:
            resize(volume, shutil.disk_usage(volume).used + (RESERVE_MIB + ROOM_MIB) * MIB)
        # A nearly full volume frees its garbage, so it can accept much more than ROOM_MIB.
        capacity_mib = sum(shutil.disk_usage(volume).total for volume in volumes) // MIB
        paths = self.write_until_full(capacity_mib // FILLER_MIB)
        self.check_full(volumes, len(paths) * FILLER_MIB)
        self.problems += self.check(paths)
        # The last files were written into the least room.
        self.kept += paths[-2:]
        if paths[:-2]:
            self.cluster.query("fs", "rm", *paths[:-2])
        for volume in volumes:
            resize(volume, "4g")
        wait_until(self.has_room, "the nodes to notice the room", PATIENCE_SECONDS, interval=1)

    def has_room(self):
        nodes = self.cluster.status()["nodes"]
        return all((node["free_bytes"] or 0) > ROOM_MIB * MIB for node in nodes) and self.put("/filler-probe") == 0

    def write_until_full(self, count_max):
        """Returns the paths of the acknowledged files."""
        paths = []
        while len(paths) < count_max:
            self.written += 1
            path = f"/filler-{self.written}"
            if (status := self.put(path)) == EXIT_NO_SPACE:
                return paths
            if status != 0:
                raise SystemExit(f"fs put {path} exited with {status} while the volumes filled")
            paths.append(path)
        raise SystemExit("the pool accepted more than its volumes can hold")

    def check_full(self, volumes, accepted_mib):
        """Checks that a volume is full, and that the files rather than background work have filled the pool."""
        free_mib = sorted(shutil.disk_usage(volume).free // MIB - RESERVE_MIB for volume in volumes)
        log(f"no space after {accepted_mib} MiB; the volumes have {free_mib} MiB left")
        if free_mib[0] > 2 * SEGMENT_MIB or accepted_mib * RAW_BYTES_PER_BYTE_MAX < len(volumes) * ROOM_MIB:
            self.problems.append(f"no space after only {accepted_mib} MiB, with {free_mib} of {ROOM_MIB} MiB left on the volumes")

    def check(self, paths):
        wrong = [path for path in paths if holdfast(self.cluster, "fs", "cat", path).stdout != self.content(path)]
        return [f"acknowledged files are unreadable or wrong: {wrong[:5]}"] if wrong else []


def resize(disk, size):
    run(["mount", "-o", f"remount,size={size}", disk])


@dataclass
class Damage:
    path: Path
    # The file's content with the flipped bit.
    content: bytes

    def is_gone(self):
        try:
            return self.path.read_bytes() != self.content
        except FileNotFoundError:
            return True


def flip_bit(path, rng):
    content = bytearray(path.read_bytes())
    # A log ends with preallocated zeros, and a table with a footer whose padding nothing reads.
    length = len(content) // 2 if path.suffix == ".sst" else len(content.rstrip(b"\0"))
    offset = rng.randrange(max(length, 1))
    content[offset] ^= 1 << rng.randrange(8)
    with open(path, "r+b") as file:
        file.seek(offset)
        file.write(content[offset : offset + 1])
    log(f"flipped a bit at {offset} in {path}")
    return Damage(path, bytes(content))


@contextmanager
def stopped(cluster, host, is_killed):
    """Keeps a node from changing its files."""
    if is_killed:
        cluster.kill(host)
        yield
        cluster.launch(host)
    else:
        cluster.daemons[host].send_signal(signal.SIGSTOP)
        yield
        cluster.daemons[host].send_signal(signal.SIGCONT)


def rot(cluster, host, kind, rng):
    """Flips bits in one node's files of a kind in `PATTERNS`, scrubs the pool, and waits for the repair."""
    if kind == "table":
        # A new node has no table until its state is flushed, which a scrub does.
        wait_for_scrub(cluster, host)
    with stopped(cluster, host, is_killed=rng.random() < 0.5):
        paths = sorted(path for pattern in PATTERNS[kind] for path in cluster.node(host).glob(pattern) if path.stat().st_size)
        if not paths:
            raise SystemExit(f"{cluster.names[host]} has no file that matches {PATTERNS[kind]}")
        for _ in range(SEGMENT_FLIPS if kind == "segment" else 1):
            damage = flip_bit(rng.choice(paths), rng)
    wait_for_scrub(cluster, host)
    # A repaired block is written elsewhere, and an applied log entry is needed no more.
    if kind not in ("segment", "log"):
        wait_until(damage.is_gone, f"the repair of {damage.path}", PATIENCE_SECONDS, interval=1)
    if kind != "segment":
        # Damage that the node has overlooked would keep it from starting.
        cluster.kill(host)
        cluster.launch(host)
    wait_until(lambda: answers(cluster, host), f"{cluster.names[host]} to serve again", PATIENCE_SECONDS, interval=1)


def require_running(cluster, host):
    if (status := cluster.daemons[host].poll()) is not None:
        raise SystemExit(f"{cluster.names[host]} exited with {status} instead of repairing itself")


def wait_for_scrub(cluster, host):
    wait_until(lambda: scrub(cluster, host), "a scrub that succeeds", PATIENCE_SECONDS, interval=1)


def scrub(cluster, host):
    """Returns whether it succeeded. It fails while the damaged node is fetching its metadata."""
    require_running(cluster, host)
    result = holdfast(cluster, "pool", "scrub", "default")
    findings = [line for line in (result.stdout + result.stderr).decode().splitlines() if "0 damaged, 0 missing" not in line]
    log(f"pool scrub exited with {result.returncode}: " + "; ".join(findings))
    return result.returncode == 0


def answers(cluster, host):
    require_running(cluster, host)
    return subprocess.run(cluster.command("fs", "ls", "/", node=host), env=cluster.environment, capture_output=True).returncode == 0
