"""`benches/nas --links`: streams between hosts whose links are limited in both directions."""

import argparse
import itertools
import multiprocessing
import os
import re
import statistics
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path

from harness import file_servers, systems
from harness.cluster import scrape, wait_until
from harness.nas import mount, nfs, remote, smb
from harness.nas.remote import LOCAL
from harness.nas.rows import (
    MIB,
    SMALL_FILE_BYTES,
    Row,
    check,
    ratio_cells,
    run_rounds,
    started,
    table_header,
    table_row,
    verdict,
)
from harness.network import Lan, RoutedCluster, isolate
from harness.workload import fsync

NODES = 3
READERS = 3
METRICS_PORT = 7401
NFS_EXPORT = "nfs"
# The pause after each small request.
PROBE_SECONDS = 0.002
WRITE_TARGET = 0.85
# The highest ratio of the 99th percentiles, beside a stream and idle.
LATENCY_TARGET = 3
PROTOCOLS = {"mount": "a mount", "smb": "SMB", "nfs3": "NFSv3", "nfs4": "NFSv4.1"}
WRITE_ROWS = {f"{name}-write": Row(f"one client writes through {title}", "links", target=WRITE_TARGET) for name, title in PROTOCOLS.items()}
READ_ROWS = {"mounts-read": Row(f"{READERS} mounts with the same context read", "links", target=2.4)}
LATENCY_ROWS = {
    f"{name}-latency": Row(f"a small read beside a large write, through {title}", "99th percentile / idle", target=LATENCY_TARGET)
    for name, title in PROTOCOLS.items()
}
ROWS = WRITE_ROWS | READ_ROWS | LATENCY_ROWS


def bytes_per_second(text):
    """Parses a rate such as 400mbit."""
    if not (match := re.fullmatch(r"([1-9]\d*)([mg])bit", text)):
        raise argparse.ArgumentTypeError("expected a rate such as 400mbit or 1gbit")
    return int(match[1]) * {"m": 10**6, "g": 10**9}[match[2]] // 8


class MountClient:
    """Gives a mount the `put` and `get` of the other protocols' clients."""

    def __init__(self, path):
        self.path = path

    def put(self, source, path):
        with open(source, "rb") as original, open(self.path / path.lstrip("/"), "wb") as file:
            file.writelines(iter(partial(original.read, MIB), b""))
            file.flush()
            os.fsync(file)

    def get(self, path, target):
        Path(target).write_bytes((self.path / path.lstrip("/")).read_bytes())


class Office:
    """A cluster with an SMB share and an NFS export, and hosts for clients. All their traffic crosses one switch."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.lan = Lan(cluster.network, [*cluster.hosts, *cluster.client_hosts])
        self.lan.carry_all_traffic()
        cluster.bootstrap()
        self.share = file_servers.Share(file_servers.FLOATING_ADDRESS, file_servers.create_share(cluster, Lan.INTERFACE), None)
        self.nfs_url = file_servers.create_nfs_export(cluster, NFS_EXPORT, Lan.address(1), Lan.NETWORKS[0])

    def mount(self, host):
        """Returns a new mount, which has cached nothing."""
        command = [*self.cluster.network.enter(host), *systems.admin_command(self.cluster), "mount"]
        return systems.Mount(command, self.cluster.directory / f"mnt-{os.urandom(4).hex()}")

    @contextmanager
    def client(self, protocol, host):
        if protocol == "mount":
            with self.mount(host) as mounted:
                yield MountClient(mounted.path)
            return
        connect = {"smb": partial(smb.Client, self.share), "nfs3": partial(nfs.Version3, self.nfs_url), "nfs4": partial(nfs.Version4, self.nfs_url)}
        with closing(self.cluster.network.call_on(host, connect[protocol])) as client:
            yield client

    def counters(self, name):
        scrapes = [self.cluster.network.call_on(host, partial(scrape, METRICS_PORT)) for host in self.cluster.hosts]
        return [sum(value for key, value in samples.items() if key.startswith(f"holdfast_{name}_total")) for samples in scrapes]

    def replicate(self, size, write):
        """Calls `write`, and returns the time at which every node had stored another `size` bytes, with nothing left to repair."""

        def end_time():
            is_stored = all(now - then >= size for now, then in zip(self.counters("volume_put_bytes"), before))
            # Starting the command that confirms this is no part of the write.
            asked = time.monotonic()
            return is_stored and self.cluster.is_settled() and asked

        before = self.counters("volume_put_bytes")
        write()
        return wait_until(end_time, "all replicas", seconds=600, interval=0.02)


@contextmanager
def holdfast(work):
    # Each cluster gets new namespaces, because the kernel removes the devices of the last one only after a while.
    if obstacle := isolate():
        raise SystemExit(f"nas: {obstacle}")
    cluster = RoutedCluster(work, NODES, NODES, file_servers.NFS_SETTINGS, client_hosts=READERS)
    try:
        yield Office(cluster)
    finally:
        cluster.stop()
        cluster.remove()


SYSTEMS = {"holdfast": holdfast}
DEFAULT_SYSTEMS = list(SYSTEMS)


class LinkWorkloads:
    def __init__(self, office, arguments):
        self.office = office
        self.hosts = office.cluster.client_hosts
        self.rate = arguments.links
        self.size = arguments.size_mib * MIB
        self.seconds = arguments.seconds

    def measure(self, name):
        print(f"  {name}:", end=" ", file=sys.stderr, flush=True)
        protocol, work = name.split("-")
        return self.read() if name in READ_ROWS else getattr(self, work)(protocol)

    def in_links(self, size, transfer):
        """Times a transfer of `size` bytes, and returns its speed as a multiple of one link's. `transfer` returns its end time."""
        office = self.office
        sent, repaired = office.lan.sent_bytes(), sum(office.counters("node_repaired_bytes"))
        with office.lan.limited(self.rate):
            begun = time.monotonic()
            seconds = transfer() - begun
        shares = ", ".join(f"{(office.lan.sent_bytes()[host] - sent[host]) / size:.2f}" for host in office.cluster.hosts)
        repaired = sum(office.counters("node_repaired_bytes")) - repaired
        print(f"{size // MIB} MiB in {seconds:.2f} s; the nodes sent {shares} times that, and repaired {repaired / MIB:.0f} MiB", file=sys.stderr)
        return size / seconds / self.rate

    def write(self, protocol):
        def transfer():
            return self.office.replicate(self.size, partial(put_large, client, f"/{protocol}-large"))

        create_large(self.size)
        with self.office.client(protocol, self.hosts[0]) as client:
            client.put(LOCAL / "first", f"/{protocol}-first")
            self.office.cluster.wait_until_settled(60)
            links = self.in_links(self.size, transfer)
        with self.office.client(protocol, self.hosts[1]) as client:
            client.get(f"/{protocol}-large", LOCAL / "copy")
        remote.check_copy(LOCAL / "large")
        return links

    def read(self):
        """Each mount reads a file of its own. The nodes keep their caches, because they share one disk."""

        def write():
            for name, content in contents.items():
                mount.write_stream(writer.path / name, content)
                fsync(writer.path / name)

        def transfer():
            check(all(pool.map(mount.has_content, paths, contents.values())), "a file")
            return time.monotonic()

        contents = {f"read-{host}": os.urandom(self.size) for host in self.hosts}
        with self.office.mount(self.hosts[0]) as writer:
            self.office.replicate(self.size * READERS, write)
        with ExitStack() as stack, ThreadPoolExecutor(READERS) as pool:
            paths = [stack.enter_context(self.office.mount(host)).path / name for host, name in zip(self.hosts, contents)]
            return self.in_links(self.size * READERS, transfer)

    def latency(self, protocol):
        """The small reads come from another process on the same mount, or from another host on the same share."""
        create_large(self.size)
        path = f"/{protocol}-small"
        with ExitStack() as stack:
            writer = stack.enter_context(self.office.client(protocol, self.hosts[0]))
            reader = writer if protocol == "mount" else stack.enter_context(self.office.client(protocol, self.hosts[1]))
            writer.put(LOCAL / "small", path)
            # The reader caches what it can before its times count.
            probe(reader, path, self.seconds / 10)
            stack.enter_context(self.office.lan.limited(self.rate))
            idle = probe(reader, path, self.seconds)
            busy = probe_beside(reader, path, self.seconds, lambda number: put_large(writer, f"/{protocol}-stream-{number}"))
        remote.check_copy(LOCAL / "small")
        self.office.cluster.wait_until_settled(600)
        print(f"idle: {describe(idle)}; beside the write: {describe(busy)}", file=sys.stderr)
        return percentile_99(busy) / percentile_99(idle)


def create_large(size):
    """Every row writes new random bytes, so that the cluster has none of them yet."""
    with open(LOCAL / "large", "wb") as file:
        file.writelines(os.urandom(MIB) for _ in range(size // MIB))


def put_large(client, path):
    if isinstance(client, nfs.Copying):
        client.put(LOCAL / "large", path, bytearray(nfs.TRANSFER))
    else:
        client.put(LOCAL / "large", path)


def probe(client, path, seconds):
    """Reads a small file again and again, and returns the time of each read in seconds."""
    times, end = [], time.monotonic() + seconds
    while len(times) < 2 or time.monotonic() < end:
        begun = time.monotonic()
        client.get(path, LOCAL / "copy")
        times.append(time.monotonic() - begun)
        time.sleep(PROBE_SECONDS)
    return times


def probe_beside(client, path, seconds, write):
    """Calls `write` with 0, 1, … until the probe has ended. That runs in a child, so that it never waits for the interpreter's lock."""
    context = multiprocessing.get_context("fork")
    results, sender = context.Pipe(duplex=False)
    child = context.Process(target=lambda: sender.send(probe(client, path, seconds)))
    child.start()
    sender.close()
    for number in itertools.count():
        write(number)
        if results.poll():
            break
    times = results.recv()
    child.join()
    return times


def percentile_99(times):
    return statistics.quantiles(times, n=100, method="inclusive")[-1]


def describe(times):
    return f"{len(times)} reads, median {statistics.median(times) * 1000:.2f} ms, 99th percentile {percentile_99(times) * 1000:.2f} ms"


def benchmark(system, arguments):
    print(system, file=sys.stderr)
    with started(SYSTEMS, system, arguments, Path(tempfile.mkdtemp(prefix="holdfast-nas-"))) as office:
        workloads = LinkWorkloads(office, arguments)
        return {name: workloads.measure(name) for name in arguments.rows}


def compare(arguments):
    LOCAL.mkdir()
    (LOCAL / "small").write_bytes(os.urandom(SMALL_FILE_BYTES))
    (LOCAL / "first").write_bytes(os.urandom(MIB))
    rounds = run_rounds(arguments, lambda system: benchmark(system, arguments))
    congestion_control = Path("/proc/sys/net/ipv4/tcp_congestion_control").read_text().strip()
    print(f"Links of {arguments.links * 8 // 10**6} Mbit/s, with the congestion control {congestion_control}:\n")
    table_header("workload", "unit", *arguments.systems, "target")
    for name in arguments.rows:
        row = ROWS[name]
        medians = {system: statistics.median(results[system][name] for results in rounds) for system in arguments.systems}
        own = medians["holdfast"]
        target = f"at most {row.target}: {verdict(own <= row.target)}" if name in LATENCY_ROWS else ratio_cells(own, row.target)[1]
        table_row(row.title, row.unit, *(f"{value:.2f}" for value in medians.values()), target)
