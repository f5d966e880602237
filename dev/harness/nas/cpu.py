"""`benches/nas --cpu`: the CPU time of a row, for each GiB that it moves."""

import os
import re
import statistics
import time
from collections import Counter
from contextlib import suppress
from pathlib import Path

from harness.nas.rows import is_peer, table_header, table_row, verdict

TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")
# Work that a system defers, such as its last replica, counts for this long after a row.
SETTLE_SECONDS = 1
PROCESSES = "servers and client"
CLIENT = "the client alone"
MACHINE = "the whole machine"
FUSE_THREAD = "the mount's FUSE thread"
CHUNKER = "the mount's chunker"
SERIAL_STAGES = [FUSE_THREAD, CHUNKER]
# The chunker changes threads, so a mount with this log filter reports the time of each of its runs.
LOG_FILTER = "error,vfs::file::stream=debug"
CHUNKER_RUN = re.compile(r"chunked a buffer.*cpu_seconds\W+([\d.e-]+)")
PEER_TARGET = 0.95
SERIAL_TARGET = 0.5


def task_seconds(directory):
    """Returns the CPU time of the process or thread with this directory in /proc, or 0 if it has ended."""
    with suppress(FileNotFoundError, ProcessLookupError):
        fields = (directory / "stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / TICKS_PER_SECOND
    return 0


def threads_named(process, name):
    for thread in (process / "task").iterdir():
        with suppress(FileNotFoundError, ProcessLookupError):
            if (thread / "comm").read_text().startswith(name):
                yield thread


def machine_seconds():
    user, nice, system, _idle, _iowait, irq, softirq = map(int, Path("/proc/stat").read_text().split()[1:8])
    return (user + nice + system + irq + softirq) / TICKS_PER_SECOND


def used(mount):
    """Returns the CPU-seconds so far, by part. In the benchmark's PID namespace, every other process belongs to the system."""
    others = [path for path in Path("/proc").iterdir() if path.name.isdigit() and int(path.name) != os.getpid()]
    client = Path(f"/proc/{mount.client.pid}")
    return Counter({
        PROCESSES: sum(map(task_seconds, others)),
        CLIENT: task_seconds(client),
        MACHINE: machine_seconds(),
        FUSE_THREAD: sum(map(task_seconds, threads_named(client, "fuse"))),
        CHUNKER: sum(map(float, CHUNKER_RUN.findall(mount.log.read_text(errors="replace")))),
    })


def used_since(before, mount):
    time.sleep(SETTLE_SECONDS)
    return used(mount) - before


def report(rounds, rows):
    """`rounds` has for each system a list with the CPU-seconds per GiB of each round, by row and part."""
    peers = [system for system in rounds if is_peer(system)]
    print()
    table_header("workload", "CPU-seconds per GiB of", *rounds, "Holdfast / better peer", "target")
    for name, row in rows.items():
        for part in PROCESSES, CLIENT, MACHINE, *SERIAL_STAGES:
            is_stage = part in SERIAL_STAGES
            measured = [system for system in rounds if not (is_stage and system in peers)]
            medians = {system: statistics.median(result[name][part] for result in rounds[system]) for system in measured}
            ratio, target = "", ""
            if "holdfast" in medians and is_stage:
                target = f"at most {SERIAL_TARGET}: {verdict(medians['holdfast'] <= SERIAL_TARGET)}"
            elif "holdfast" in medians and (best := min((medians[peer] for peer in peers), default=0)):
                ratio = f"{medians['holdfast'] / best:.2f}"
                if part == PROCESSES:
                    target = f"at most {PEER_TARGET}: {verdict(medians['holdfast'] / best <= PEER_TARGET)}"
            table_row(row.title, part, *(f"{medians[system]:.2f}" if system in medians else "" for system in rounds), ratio, target)
