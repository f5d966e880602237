"""Checks that SMB clients get leases and durable handles, and lose them when something else can change their files."""

import fcntl
import json
import os
import re
import shutil
import socket
import struct
import tempfile
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from smbprotocol.connection import Connection
from smbprotocol.create_contexts import SMB2CreateContextRequest
from smbprotocol.exceptions import ObjectNameNotFound
from smbprotocol.open import CreateDisposition, ImpersonationLevel, Open, RequestedOplockLevel
from smbprotocol.session import Session
from smbprotocol.tree import TreeConnect

from harness import network
from harness.checks.samba import ADDRESS, PASSWORD, server_pid, smbclient
from harness.cluster import run, wait_until
from harness.smb_client import SHARE_ALL, Access, structure

READ_WRITE_HANDLE = 7
OPLOCK_BREAK = 0x12
UNSOLICITED = 2**64 - 1


class Handle:
    """A file that is open on a connection of its own. It asks for a lease and a durable handle (MS-SMB2 2.2.13.2)."""

    def __init__(self, name):
        self.name = name
        self.key = uuid.uuid4()
        self.is_broken = False
        self.open(b"DH2Q", bytes(16) + self.key.bytes)

    def open(self, context, value):
        self.connection = Connection(self.key, ADDRESS)
        self.connection.connect()
        self.intercept_breaks()
        session = Session(self.connection, "cacher", PASSWORD, require_encryption=False, auth_protocol="ntlm")
        session.connect()
        tree = TreeConnect(session, rf"\\{ADDRESS}\cached")
        tree.connect()
        values = {b"RqLs": self.key.bytes + struct.pack("<I12x", READ_WRITE_HANDLE), context: value}
        contexts = [structure(SMB2CreateContextRequest, buffer_name=name, buffer_data=data) for name, data in values.items()]
        self.file = Open(tree, self.name)
        arguments = ImpersonationLevel.Impersonation, Access.GENERIC_READ | Access.GENERIC_WRITE, 0, SHARE_ALL
        replies = self.file.create(*arguments, CreateDisposition.FILE_OPEN_IF, 0, contexts, RequestedOplockLevel.SMB2_OPLOCK_LEVEL_LEASE)
        self.lease = sum(reply["lease_state"].get_value() for reply in replies or [] if "lease_state" in reply.fields)

    def intercept_breaks(self):
        """The library does not expect them."""
        receive = self.connection.transport.recv

        def receive_reply(timeout):
            while (message := receive(timeout)) and struct.unpack_from("<12xH10xQ", message) == (OPLOCK_BREAK, UNSOLICITED):
                self.is_broken = True
            return message

        self.connection.transport.recv = receive_reply

    def cut(self):
        self.connection.transport._sock.shutdown(socket.SHUT_WR)
        wait_until(lambda: not self.connection.transport.connected, "the server to notice")

    def resume(self):
        """Returns whether the server still had the handle."""
        try:
            self.open(b"DH2C", self.file.file_id + self.key.bytes + bytes(4))
        except ObjectNameNotFound:
            return False
        return True

    def expect_break(self, cause):
        assert self.lease == READ_WRITE_HANDLE and not self.is_broken, self.name
        cause()
        wait_until(lambda: self.is_broken, f"the break of the lease on {self.name}", 20)

    def close_at_break(self, cause, cached=b"", offset=0):
        """Sends a cached write once `cause` has broken the lease, and gives the lease up by closing the file.

        A break that stayed unanswered would cost all clients their leases, and later checks would mistake that for their own break.
        """
        with ThreadPoolExecutor(1) as pool:
            calls = []
            self.expect_break(lambda: calls.append(pool.submit(cause)))
            if cached:
                self.file.write(cached, offset)
            self.file.close()
            calls[0].result()


def grants_leases(name="probe"):
    probe = Handle(name)
    probe.file.close()
    return probe.lease


def check_durable_handles(cluster, directory):
    # The first file exists, and the second is new.
    (directory / "durable-10").write_text("old")
    time.sleep(2)
    for size in 10, 60_000:
        data = os.urandom(size)
        handle = Handle(f"durable-{size}")
        handle.file.write(data)
        handle.cut()
        wait_until(handle.resume, f"the handle of {handle.name}", 10, interval=1)
        assert handle.file.read(0, size) == data
        handle.cut()
    (directory / handle.name).write_text("changed meanwhile")
    assert not handle.resume(), "a client has kept its cache of a changed file"

    handle = Handle("closed")
    rows = map(json.loads, cluster.cli("--json", "fs", "open", "/cached/closed").splitlines())
    cluster.cli("fs", "open", "--close", next(row["id"] for row in rows if row["id"].startswith("smb-")))
    assert not handle.resume(), "a handle has survived `fs open --close`"


def check_breaks(cluster, directory):
    (directory / "written").write_text("original")
    time.sleep(2)
    # The file audit merges these writes into the event of the creation, which has been announced by now.
    for text in b"first", b"second":
        Handle("written").close_at_break(lambda text=text: (directory / "written").write_bytes(text))
        handle = Handle("written")
        wait_until(lambda handle=handle, text=text: handle.file.read(0, 100) == text, "the new data", 20)
        handle.file.close()
    (directory / "new").write_text("new")
    Handle("replaced").close_at_break(lambda: (directory / "new").rename(directory / "replaced"))
    Handle("overlapped").close_at_break(lambda: cluster.cli("export", "create", "above", "/", "--nfs", "--clients", "192.0.2.0/24"))
    assert not grants_leases()
    # With no break to wait for, only the command keeps the probe from coming before the server's next poll.
    for _ in range(3):
        cluster.cli("export", "update", "above", "--no-nfs")
        wait_until(grants_leases, "caching to resume", 20)
        cluster.cli("export", "update", "above", "--nfs")
        assert not grants_leases(), "a share grants leases beside NFS"
    cluster.cli("export", "delete", "above")


def check_order(cluster, directory):
    """A mount's append, its lock and its read wait for the writes that a client has cached, also after a restart of the node."""
    log = directory / "log"

    def append():
        with log.open("ab", buffering=0) as file:
            file.write(b"+")
            os.fsync(file)

    (directory / "elsewhere").mkdir()
    (directory / "elsewhere").chmod(0o777)
    append()
    log.chmod(0o666)
    cluster.stop()
    cluster.daemons[0] = cluster.launch(1)
    wait_until(lambda: smbclient(f"cacher%{PASSWORD}", "cached", "ls"), "the share")
    untouched = Handle(r"elsewhere\untouched")
    untouched.file.write(b"its own change")
    untouched.file.flush()
    for offset in 1, 3:
        Handle("log").close_at_break(append, b"c", offset)
    assert log.read_bytes() == b"+c+c+", log.read_bytes()
    assert not untouched.is_broken
    untouched.file.close()

    with log.open("r+b") as file:
        Handle("log").close_at_break(lambda: fcntl.lockf(file, fcntl.LOCK_EX), b"c", 5)
        assert file.read() == b"+c+c+c"
        wait_until(lambda: not grants_leases("log"), "caching to end beside a lock", 20)
    wait_until(grants_leases, "caching to resume", 20)

    Handle("log").close_at_break(lambda: shutil.copy(log, directory / "elsewhere"), b"r", 6)
    assert (directory / "elsewhere/log").read_bytes() == b"+c+c+cr"


def check_no_caching(cluster):
    wait_until(grants_leases, "the share to grant leases", 20)
    Handle("held").close_at_break(lambda: cluster.cli("export", "update", "cached", "--no-caching"))
    assert not grants_leases()
    cluster.cli("export", "update", "cached", "--caching")
    assert grants_leases()


def check_restore(cluster):
    work = cluster.directory
    (work / "bucket").mkdir()
    (work / "passphrase").write_text("correct horse battery staple")
    passphrase = "--passphrase-file", work / "passphrase"
    cluster.cli("site", "add", "cloud", *passphrase, f"file://{work}/bucket")
    cluster.cli("repo", "kit", "cloud", *passphrase, "--output", work / "kit")
    cluster.cli("policy", "create", "cached", "--site", "cloud", "/cached")
    Handle("restored").file.close()
    cluster.cli("backup", "run", "cached")
    handle = Handle("restored")
    handle.file.write(b"damage")
    handle.file.flush()
    restore = "restore", "--kit", work / "kit", "--path", "/cached", "--to-cluster", "--overwrite", "/cached"
    handle.close_at_break(lambda: cluster.cli(*restore))


def check_failed_break(cluster, directory):
    """The server needs `smbstatus` to find the leases."""
    server = server_pid(cluster)
    enter = ["nsenter", "--target", server, "--mount", f"--pid=/proc/{server}/ns/pid_for_children"]
    status = shutil.which("smbstatus")

    def write_while_status_fails():
        run([*enter, "mount", "--bind", "/bin/false", status])
        (directory / "retried").write_text("changed")
        wait_until(lambda: b"may be caching changed files" in (cluster.node(1) / "log").read_bytes(), "the break to fail", 20)
        run([*enter, "umount", "--lazy", status])

    Handle("retried").close_at_break(write_while_status_fails)


def check_planned_move():
    """A client sends its cached writes when its lease is broken, and never closes the file. Runs three nodes in new namespaces."""
    if obstacle := network.isolate():
        raise SystemExit(f"conformance: {obstacle}")
    with tempfile.TemporaryDirectory(prefix="holdfast-conformance-") as work:
        cluster = network.RoutedCluster(Path(work), 3, 3, '[nfs]\nlisten = "0.0.0.0:2049"\n')
        cluster.environment["HOLDFAST_PASSWORD"] = PASSWORD
        try:
            network.Lan(cluster.network, [1, 2, 3])
            cluster.bootstrap()
            cluster.cli("address", "create", f"{ADDRESS}/24", "--interface", network.Lan.INTERFACE)
            create_share(cluster)
            write_during_maintenance(cluster)
        finally:
            cluster.stop()
            cluster.remove()
    print("caching: cached writes survive a planned move", flush=True)


def write_during_maintenance(cluster):
    def holders():
        return set(re.findall(r"on (n\d)", cluster.cli("export", "list")))

    [first] = holders()
    text = os.urandom(30_000).hex()
    handle = Handle("moved")
    # The command returns only after the move.
    with ThreadPoolExecutor(1) as pool:
        handle.expect_break(lambda: pool.submit(cluster.cli, "node", "maintenance", first))
        handle.file.write(text.encode())
    wait_until(lambda: holders() - {first}, "the address to move")
    assert cluster.cli("fs", "cat", "/cached/moved") == text, "a planned move has lost cached writes"


def create_share(cluster):
    cluster.cli("user", "create", "cacher")
    cluster.cli("export", "create", "cached", "/cached", "--smb", "--address", ADDRESS)
    wait_until(lambda: smbclient(f"cacher%{PASSWORD}", "cached", "ls"), "the share")


def check(cluster):
    create_share(cluster)
    with cluster.mounted(cluster.directory / "admin") as (mount, _):
        check_order(cluster, mount / "cached")
        check_durable_handles(cluster, mount / "cached")
        check_breaks(cluster, mount / "cached")
        check_restore(cluster)
        check_no_caching(cluster)
        check_failed_break(cluster, mount / "cached")
    print("caching: durable handles resume, and leases break", flush=True)
