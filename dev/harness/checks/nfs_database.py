"""A SQLite database in WAL mode moves from a mount that crashes to Linux's NFS client, and back when that loses power.

Neither may be told of the dead one's locks. In between, the idle NFS client must answer for its own, and keep them through a pause of its node.
"""

import fcntl
import re
import shutil
import signal
import subprocess
import time
from pathlib import Path

from harness import guest
from harness.checks.applications import Database, Failure, Shell, output_of
from harness.cluster import programs, run
from harness.workload import log

ROWS = 20
NODE_PAUSE_SECONDS = 59
# Well below the 20 s after which Linux renews its lease, so only a callback meets it each time.
ANSWER_SECONDS_MAX = 5
# Each connection has a shared lock on this byte of the `-shm` file.
LIVENESS_BYTE = 128
SCRIPT = """
mkdir /mnt/db
mount.nfs {host}:/db /mnt/db -o vers=4.2,port={port}
stty -echo -onlcr
echo done
sqlite3 -batch -bail /mnt/db/database
"""


def query(shell, statements, expected):
    if (found := shell.ask(f"{statements} select 'done';")) != expected:
        raise Failure(f"{statements} gave {found!r} instead of {expected!r}")


def read_reply(qemu):
    reply = ""
    for line in qemu.stdout:
        if line == Database.PROMPT:
            return reply.strip()
        reply += line
    raise Failure(f"the guest has ended: {reply}")


def query_guest(qemu, statements, expected):
    print(f"{statements} select 'done';", file=qemu.stdin, flush=True)
    if (found := read_reply(qemu)) != expected:
        raise Failure(f"in the guest, {statements} gave {found!r} instead of {expected!r}")


def commit_and_crash(cluster):
    """Leaves a database whose index in the `-shm` file lacks the last commits, and is locked by a dead mount."""
    path = cluster.directory / "first"
    path.mkdir()
    command = ["sqlite3", "-batch", "-bail", "-init", "/dev/null", path / "db/database"]
    with subprocess.Popen([programs() / "holdfast", "mount", path], env=cluster.environment, stdout=subprocess.PIPE) as mount:
        try:
            mount.stdout.readline()
            shell = Shell(command, Database.PROMPT)
            query(shell, "pragma journal_mode = wal; pragma synchronous = full; create table t (n);", "wal")
            output_of([*command, "select count(*) from t;"])
            query(shell, "insert into t values (1);" * ROWS, "")
        finally:
            mount.kill()
    shell.process.kill()
    shell.process.communicate()
    run(["umount", "--lazy", "--no-canonicalize", path])


def is_in_use(directory):
    """Asks as SQLite does whether another process maintains the index."""
    with open(directory / "database-shm", "r+b") as file:
        try:
            fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, LIVENESS_BYTE)
            return False
        except BlockingIOError:
            return True


def check_idle_client(directory):
    for _ in range(3):
        started = time.monotonic()
        if not is_in_use(directory):
            raise Failure("the NFS client has lost its lock")
        seconds = time.monotonic() - started
        log(f"  the idle NFS client's lock was reported after {seconds:.2f} s")
        if seconds > ANSWER_SECONDS_MAX:
            raise Failure("the NFS client has not answered a callback")


def pause_nodes(cluster):
    for daemon in cluster.daemons:
        daemon.send_signal(signal.SIGSTOP)
    try:
        time.sleep(NODE_PAUSE_SECONDS)
    finally:
        for daemon in cluster.daemons:
            daemon.send_signal(signal.SIGCONT)


def check(cluster):
    """Needs a cluster on loopback that serves NFS."""
    cluster.cli("fs", "mkdir", "/db")
    # QEMU relays the guest's connections from unprivileged ports.
    cluster.cli("export", "create", "db", "/db", "--nfs", "--insecure", "--clients", "127.0.0.0/8", "--no-root-squash")
    port = re.search(r"mount -t nfs -o port=(\d+) ", cluster.cli("export", "show", "db"))[1]
    script = SCRIPT.format(host=guest.HOST, port=port)
    machine = guest.running(guest.prepare(), cluster.directory, script, [Path(shutil.which("sqlite3"))], {}, timeout=900)
    with cluster.mounted(cluster.directory / "second") as (mount, _), machine as qemu:
        read_reply(qemu)
        log("a mount crashes, and the NFS client takes over")
        commit_and_crash(cluster)
        query_guest(qemu, "pragma synchronous = full; select count(*) from t;", str(ROWS))
        check_idle_client(mount / "db")
        log(f"the nodes pause for {NODE_PAUSE_SECONDS} s")
        pause_nodes(cluster)
        query_guest(qemu, "insert into t values (2);", "")
        check_idle_client(mount / "db")
        log("the NFS client loses power, and a mount takes over")
        qemu.terminate()
        qemu.wait()
        if is_in_use(mount / "db"):
            raise Failure("the lock of the dead NFS client was reported")
        if (rows := output_of(["sqlite3", "-init", "/dev/null", mount / "db/database", "select count(*) from t;"])) != str(ROWS + 1):
            raise Failure(f"{rows} of {ROWS + 1} rows are left")
