"""PostgreSQL, SQLite and QEMU's block layer on a mount, with a record of every transaction that they have confirmed.

Each is driven through its own command-line client, by a thread that never touches the mount and so cannot block on it.
"""

import os
import random
import re
import shutil
import signal
import subprocess
import threading
import time
from pathlib import Path

from harness.cluster import run, wait_until

# Between two transactions.
PAUSE_SECONDS = 0.05
ACCOUNTS = 2000
# A crash and a recovery can each wait for the eviction of a mount.
PATIENCE_SECONDS = 300


class Failure(Exception):
    """An application has reported an error, or has lost what it had confirmed."""


def install():
    has_program = {"postgresql": postgres_programs(), "sqlite3": shutil.which("sqlite3"), "qemu-utils": shutil.which("qemu-io")}
    if missing := [package for package, found in has_program.items() if not found]:
        run(["apt-get", "update"])
        run(["apt-get", "install", "--yes", "--no-install-recommends", *missing])


def postgres_programs():
    return max((path.parent for path in Path("/usr/lib/postgresql").glob("*/bin/initdb")), default=None)


def output_of(command, allowed=(0,)):
    result = subprocess.run(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, cwd="/")
    if result.returncode not in allowed:
        raise Failure(f"{' '.join(map(str, command))} exited with {result.returncode}: {result.stdout}")
    return result.stdout.strip()


class Shell:
    """An interactive program, whose output for each command ends with `prompt`."""

    def __init__(self, command, prompt):
        self.prompt = prompt.encode()
        streams = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        self.process = subprocess.Popen(command, **streams, bufsize=0, cwd="/", start_new_session=True)

    def ask(self, command):
        try:
            self.process.stdin.write(f"{command}\n".encode())
        except BrokenPipeError:
            pass
        return self.read()

    def read(self):
        output = b""
        while not output.endswith(self.prompt):
            if not (more := self.process.stdout.read(1 << 16)):
                raise Failure(f"{self.process.args[0]} has ended: {output.decode(errors='replace')}")
            output += more
        return output.removesuffix(self.prompt).decode(errors="replace").strip()

    def close(self):
        """Returns once the program has closed its files."""
        rest = self.process.communicate()[0].removesuffix(self.prompt).strip()
        if self.process.returncode != 0 or rest:
            raise Failure(f"{self.process.args[0]} exited with {self.process.returncode}: {rest}")


class Application:
    """A subclass can `create` its data, `open` and `verify` it, `transact` in it, and `inspect` it once it is closed."""

    def __init__(self, name, mount, seed):
        self.name, self.directory, self.rng = name, mount / name, random.Random(f"{name} {seed}")
        self.confirmed = 0
        self.longest_seconds = 0
        self.shell = self.thread = self.failure = None
        self.is_stopping = False

    def start(self):
        """Recovers, verifies and then commits transactions, all in the background."""
        self.failure, self.is_stopping = None, False
        self.thread = threading.Thread(target=self.work, daemon=True)
        self.thread.start()

    def work(self):
        try:
            if self.shell is None:
                output_of(["mkdir", self.directory])
                self.create()
            self.open()
            self.verify()
            while not self.is_stopping:
                started = time.monotonic()
                self.transact()
                self.confirmed += 1
                self.longest_seconds = max(self.longest_seconds, time.monotonic() - started)
                time.sleep(PAUSE_SECONDS)
            self.verify()
            self.close()
            self.inspect()
        except (Failure, SystemExit) as failure:
            self.failure = failure

    def check(self):
        if self.failure:
            raise SystemExit(f"{self.name}: {self.failure}")

    def wait_for_progress(self, transactions):
        goal = self.confirmed + transactions
        wait_until(lambda: self.check() or self.confirmed >= goal, f"{self.name} to commit", PATIENCE_SECONDS)

    def kill(self):
        if self.shell:
            self.shell.process.kill()

    def wait_until_dead(self):
        """A killed program ends only when its mount has too."""
        self.thread.join()
        self.shell.process.communicate()

    def finish(self):
        self.is_stopping = True
        wait_until(lambda: not self.thread.is_alive(), f"{self.name} to finish", PATIENCE_SECONDS)
        self.check()

    def close(self):
        self.shell.close()

    def expect(self, what, found, *allowed):
        if found not in allowed:
            raise Failure(f"{what} gave {found!r} instead of {allowed[0]!r}, after {self.confirmed} confirmed transactions")


class Database(Application):
    """Transaction n moves money between two accounts, and adds the row n to a ledger."""

    PROMPT = "done\n"
    SCHEMA = f"""
        create table ledger (number integer primary key, note text);
        create table accounts (id integer primary key, balance integer, note text);
        with recursive ids(id) as (select 0 union all select id + 1 from ids where id < {ACCOUNTS - 1})
            insert into accounts select id, 0, '{"x" * 200}' from ids;
    """

    def query(self, statements):
        return self.shell.ask(f"{statements} select 'done';")

    def transact(self):
        payer, payee = self.rng.sample(range(ACCOUNTS), 2)
        note = self.rng.randbytes(self.rng.choice([10, 1000, 20_000])).hex()
        statements = f"""begin; insert into ledger values ({self.confirmed}, '{note}');
            update accounts set balance = balance - 7 where id = {payer};
            update accounts set balance = balance + 7 where id = {payee}; commit;"""
        self.expect("a transaction", self.query(statements), "")

    def verify(self):
        """A transaction that a crash has interrupted may have committed."""
        found = self.query("select count(*), coalesce(max(number) + 1, 0) from ledger;")
        self.expect("the ledger", found, *(f"{rows}|{rows}" for rows in (self.confirmed, self.confirmed + 1)))
        self.confirmed = int(found.split("|")[0])
        self.expect("the accounts", self.query("select count(*), sum(balance) from accounts;"), f"{ACCOUNTS}|0")


class Sqlite(Database):
    def __init__(self, journal_mode, mount, seed):
        super().__init__(f"sqlite-{journal_mode}", mount, seed)
        self.journal_mode = journal_mode
        self.command = ["sqlite3", "-batch", "-bail", "-init", "/dev/null", self.directory / "database"]

    def create(self):
        output_of([*self.command, f"pragma journal_mode = {self.journal_mode}; {self.SCHEMA}"])

    def open(self):
        self.shell = Shell(self.command, self.PROMPT)
        # Only `extra` makes the removal of a rollback journal durable, and with it the commit.
        self.expect("the mode", self.query("pragma synchronous = extra; pragma journal_mode;"), self.journal_mode)

    def transact(self):
        if self.rng.random() < 0.05:
            # Closing a second connection stores the index of the WAL, which the next commit makes stale.
            self.expect("a reader", output_of([*self.command, "select count(*) from ledger;"]), str(self.confirmed))
        super().transact()

    def verify(self):
        super().verify()
        self.expect("the integrity check", self.query("pragma integrity_check;"), "ok")

    def inspect(self):
        self.expect("the integrity check", output_of([*self.command, "pragma integrity_check;"]), "ok")


class Postgres(Database):
    """The server has namespaces of its own, so that one signal kills all its processes and frees its shared memory."""

    AS_USER = ["setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups", "--pdeathsig=KILL"]
    # With few buffers, pages are read again, and their checksums verified.
    SETTINGS = ["listen_addresses=", "shared_buffers=1MB", "dynamic_shared_memory_type=sysv", "min_wal_size=4MB", "max_wal_size=16MB"]
    COMPLAINT = re.compile(r".* (WARNING|ERROR|PANIC): .*")

    def __init__(self, mount, seed, work):
        super().__init__("postgres", mount, seed)
        self.programs, self.server = postgres_programs(), None
        self.sockets, self.log = work / "postgres", work / "postgres.log"
        self.sockets.mkdir()
        shutil.chown(self.sockets, "nobody")
        self.connection = ["--host", self.sockets, "--username", "nobody", "postgres"]

    def create(self):
        output_of(["chown", "nobody:nogroup", self.directory])
        initdb = [self.programs / "initdb", "--data-checksums", "--wal-segsize=2", "--no-locale", "--auth=trust", self.directory]
        output_of([*self.AS_USER, *initdb])

    def open(self):
        is_new = self.server is None
        settings = [argument for setting in self.SETTINGS for argument in ("-c", setting)]
        server = [self.programs / "postgres", "-D", self.directory, "-k", self.sockets, *settings]
        with open(self.log, "wb") as log:
            command = ["unshare", "--pid", "--ipc", "--fork", *self.AS_USER, *server]
            self.server = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd="/", start_new_session=True)
        is_ready = b"ready to accept connections"
        wait_until(lambda: self.server.poll() is not None or is_ready in self.log.read_bytes(), "PostgreSQL to start", PATIENCE_SECONDS)
        if self.server.poll() is not None:
            raise Failure(f"the server has exited: {self.log.read_text()}")
        self.shell = Shell([self.programs / "psql", "-qAtX", "--set=ON_ERROR_STOP=1", *self.connection], self.PROMPT)
        if is_new:
            self.expect("the schema", self.query(f"{self.SCHEMA} create extension amcheck;"), "")

    def transact(self):
        if self.rng.random() < 0.02:
            self.expect("a checkpoint", self.query("checkpoint;"), "")
        super().transact()

    def verify(self):
        super().verify()
        output_of([self.programs / "pg_amcheck", "--heapallindexed", "--schema=public", *self.connection])

    def check(self):
        super().check()
        if self.log.exists() and (complaint := self.COMPLAINT.search(self.log.read_text())):
            raise SystemExit(f"{self.name}: {complaint[0]}")

    def signal_server(self, number):
        if self.server and self.server.poll() is None:
            for postmaster in Path(f"/proc/{self.server.pid}/task/{self.server.pid}/children").read_text().split():
                os.kill(int(postmaster), number)

    def kill(self):
        self.signal_server(signal.SIGKILL)
        super().kill()

    def wait_until_dead(self):
        super().wait_until_dead()
        self.server.wait()
        self.log.unlink()

    def close(self):
        super().close()
        self.signal_server(signal.SIGINT)
        self.expect("the shutdown", self.server.wait(), 0)

    def inspect(self):
        output_of([self.programs / "pg_checksums", "--check", self.directory])


class Image(Application):
    """Writes and discards in a qcow2 image with direct I/O, as a guest does. A transaction ends with a flush."""

    CLUSTER_BYTES = 64 << 10
    # A part of a cluster, so that a write to a new one also fills the rest.
    SLOT_BYTES = 16 << 10
    # Each cluster in use is this far from the next, so that the image needs many tables.
    STRIDE_BYTES = 32 << 20
    CLUSTERS = 256
    # A crash may leak clusters, as on a local disk.
    EXIT_LEAKS = 3

    def __init__(self, mount, seed):
        super().__init__("qcow2", mount, seed)
        self.path = self.directory / "disk.qcow2"
        # The byte that fills the slot at each offset. Those of an unconfirmed transaction are left out.
        self.slots = {}
        self.has_crashed = False

    def create(self):
        output_of(["qemu-img", "create", "-f", "qcow2", self.path, str(self.CLUSTERS * self.STRIDE_BYTES)])
        output_of(["sync", self.path])

    def open(self):
        self.has_crashed = self.shell is not None
        self.inspect()
        self.shell = Shell(["qemu-io", "--format=qcow2", "--cache=none", "--discard=unmap", self.path], "qemu-io> ")
        self.expect("opening", self.shell.read(), "")

    def run(self, command):
        self.expect(command, self.shell.ask(command), "")

    def transact(self):
        changed = {}
        for _ in range(self.rng.randint(1, 8)):
            cluster = self.rng.randrange(self.CLUSTERS) * self.STRIDE_BYTES
            offsets = range(cluster, cluster + self.CLUSTER_BYTES, self.SLOT_BYTES)
            if self.rng.random() < 0.1:
                byte, command = 0, f"discard -q {cluster} {self.CLUSTER_BYTES}"
            else:
                byte, offsets = self.rng.randint(1, 255), [self.rng.choice(offsets)]
                command = f"write -q -P {byte} {offsets[0]} {self.SLOT_BYTES}"
            for offset in offsets:
                self.slots.pop(offset, None)
                changed[offset] = byte
            self.run(command)
        self.run("flush")
        self.slots.update(changed)

    def verify(self):
        for offset, byte in self.slots.items():
            self.run(f"read -q -P {byte} {offset} {self.SLOT_BYTES}")

    def inspect(self):
        output_of(["qemu-img", "check", self.path], allowed=(0, self.EXIT_LEAKS) if self.has_crashed else (0,))
