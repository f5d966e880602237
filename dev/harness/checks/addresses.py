"""Workloads for floating addresses: one that watches which nodes have them, and an NFSv3 client that writes through one."""

import contextlib
import errno
import itertools
import os
import random
import socket
import struct
import time

from harness.network import Lan
from harness.workload import Workload, fsync, log, write

NFS_SETTINGS = '[nfs]\nlisten = "[::]:2049"\n'
NFS_PORT = 2049


class Holders(Workload):
    """Asks the kernel of every host, rather than the cluster, who has each address."""

    pause = 0.02
    record = [*Workload.record, "moves"]

    def __init__(self, cluster, addresses):
        super().__init__(cluster.directory, "addresses", seed=0)
        self.cluster = cluster
        self.last_holder = dict.fromkeys(addresses)
        self.moves = 0

    def prepare(self):
        for address in self.last_holder:
            self.cluster.query("address", "create", Lan.with_prefix(address), "--interface", Lan.INTERFACE)

    def has(self, host, address):
        self.cluster.network.move_thread_to(host)
        with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM) as probe:
            try:
                probe.bind((address, 0))
                return True
            except OSError as error:
                if error.errno != errno.EADDRNOTAVAIL:
                    raise
                return False

    def step(self, _rng):
        for address, last in self.last_holder.items():
            holders = [host for host in self.cluster.hosts if self.has(host, address)]
            # The address may have moved between two probes, in which case the first host no longer has it.
            if len(holders) > 1 and self.has(holders[0], address):
                raise OSError(f"{address} is on the hosts {holders}")
            if len(holders) == 1 and holders != [last]:
                log(f"{address} is on host {holders[0]}")
                self.moves += last is not None
                self.last_holder[address] = holders[0]

    def finish(self):
        super().finish()
        log(f"{self.name}: {self.moves} moves")
        if not self.moves:
            self.problems.append(f"{self.name}: none has moved")


def opaque(data):
    return struct.pack(">I", len(data)) + data + bytes(-len(data) % 4)


class Nfs3:
    """A client that, like a hard mount, repeats a call until it is answered (RFC 1813). Unlike libnfs, it returns write verifiers."""

    MOUNT, NFS = 100005, 100003
    MNT, LOOKUP, WRITE, COMMIT = 1, 3, 7, 21
    JUKEBOX = 10008
    LAST_FRAGMENT = 1 << 31
    # AUTH_SYS for root, and no verifier.
    CREDENTIALS = struct.pack(">I", 1) + opaque(bytes(20)) + bytes(8)
    # A reply that has been accepted and executed, with no verifier.
    ACCEPTED = struct.pack(">I", 1) + bytes(16)

    def __init__(self, address):
        self.address = address
        self.stream = None
        self.xids = itertools.count(random.randrange(1 << 31))

    def connect(self):
        with socket.create_connection((self.address, NFS_PORT), timeout=1) as connection:
            connection.settimeout(60)
            # A node that fails before it has recorded a connection leaves it to the client to notice.
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 10)
            return connection.makefile("rwb")

    def receive(self, length):
        data = self.stream.read(length)
        if len(data) < length:
            raise ConnectionResetError
        return data

    def exchange(self, request):
        while True:
            try:
                self.stream = self.stream or self.connect()
                self.stream.write(struct.pack(">I", self.LAST_FRAGMENT | len(request)) + request)
                self.stream.flush()
                return self.receive(int.from_bytes(self.receive(4)) - self.LAST_FRAGMENT)
            except OSError:
                with contextlib.suppress(OSError):
                    self.stream and self.stream.close()
                self.stream = None
                time.sleep(0.2)

    def call(self, program, procedure, arguments):
        """Returns the results that follow the status."""
        while True:
            xid = struct.pack(">I", next(self.xids))
            reply = self.exchange(xid + struct.pack(">5I", 0, 2, program, 3, procedure) + self.CREDENTIALS + arguments)
            if not reply.startswith(xid + self.ACCEPTED):
                raise OSError(f"procedure {procedure} got the reply {reply[:32].hex()}")
            status = int.from_bytes(reply[24:28])
            if status == 0:
                return reply[28:]
            if status != self.JUKEBOX:
                raise OSError(f"procedure {procedure} failed with status {status}")
            time.sleep(1)

    def open(self, directory, name):
        """Returns the encoded handle of a file."""

        def handle(results):
            return opaque(results[4 : 4 + int.from_bytes(results[:4])])

        root = handle(self.call(self.MOUNT, self.MNT, opaque(directory.encode())))
        return handle(self.call(self.NFS, self.LOOKUP, root + opaque(name.encode())))

    def write_unstable(self, file, offset, data):
        """Returns the write verifier."""
        return self.call(self.NFS, self.WRITE, file + struct.pack(">QII", offset, len(data), 0) + opaque(data))[-8:]

    def commit(self, file):
        """Returns the write verifier."""
        return self.call(self.NFS, self.COMMIT, file + struct.pack(">QI", 0, 0))[-8:]


class NfsWriter(Workload):
    """Appends records through a floating address, and nearly always has one that is not committed.

    If the verifier changes, it writes other bytes in that record's place. No committed record is written again, so the file
    shows at the end whether a former holder of the address has ever applied its stale copy.
    """

    pause = 0.01
    record = [*Workload.record, "content", "rewrites"]

    def __init__(self, cluster, mount, name, seed, address):
        super().__init__(mount, name, seed)
        self.cluster = cluster
        self.client = Nfs3(address)
        self.file = None
        self.content = bytearray()
        self.rewrites = 0

    def prepare(self):
        self.root.mkdir()
        write(self.root / "records", b"")
        fsync(self.root)
        clients = [argument for network in Lan.NETWORKS for argument in ("--clients", network)]
        self.cluster.query("export", "create", self.name, f"/{self.name}", "--nfs", "--insecure", "--no-root-squash", *clients)

    def step(self, rng):
        self.file = self.file or self.client.open(f"/{self.name}", "records")
        length = rng.randint(1, 32 << 10)
        while True:
            data = os.urandom(length)
            verifier = self.client.write_unstable(self.file, len(self.content), data)
            time.sleep(rng.uniform(0.05, 0.5))
            if self.client.commit(self.file) == verifier:
                break
            self.rewrites += 1
        self.content += data

    def finish(self):
        super().finish()
        log(f"{self.name}: {self.rewrites} records were written again after the verifier had changed")

    def expected(self):
        return {"records": bytes(self.content)}
