"""Two mounts that share directories and files, while the one that holds the leases is paused, partitioned or killed.

A turn holds no file open while it starts a program, because the child would block when it closes the file on a paused mount.
"""

import errno
import fcntl
import os
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, nullcontext

from harness.cluster import programs, run, wait_until
from harness.workload import Workload, differences, fsync, log, payload, write

FAULTS = ["paused", "partitioned", "killed"]
FAULT_PROBABILITY = 0.15
SLOW_KILOBITS_PER_SECOND = 500
# How long an unresponsive holder may delay another client of a healthy cluster.
DELAY_SECONDS_MAX = 15
# A holder may use its leases for this long without contact, so a safe revocation cannot be faster.
LEASE_SECONDS = 5
# A recalled directory gets no lease for a minute, so the turns rotate through enough of them.
CACHED_DIRECTORIES = 40
# A mount that has lost changes fails syncs with the first, and changes with the second.
LOSS_ERRORS = errno.EIO, errno.EROFS


class Client:
    """A mount on a host of its own. Each context manager named in `FAULTS` makes it unresponsive."""

    def __init__(self, cluster, host, directory, options=()):
        self.name = f"mount-{host}"
        self.path = cluster.directory / self.name
        self.root = self.path / directory
        self.rescue = self.path.with_suffix(".rescue")
        self.command = [programs() / "holdfast", *options, "mount", "--rescue-dir", self.rescue, self.path]
        self.network, self.environment, self.process = cluster.network, cluster.environment, None
        self.move_to(host)
        self.path.mkdir()

    def move_to(self, host):
        """Chooses the host of the next mount."""
        self.host, self.prefix = host, self.network.enter(host)

    def mount(self):
        def attempt():
            command = [*self.prefix, "setpriv", "--pdeathsig", "KILL", *self.command]
            with open(self.path.with_suffix(".log"), "ab") as errors:
                self.process = subprocess.Popen(command, env=self.environment, stdout=subprocess.PIPE, stderr=errors)
            return self.process.stdout.readline()

        wait_until(attempt, self.name, interval=1)

    def unmount(self):
        self.process.terminate()
        self.process.communicate()

    def describe_state(self):
        """Tells a missing file from a missing mount, whose empty directory gives the same error."""
        if self.process.poll() is not None:
            return f"its process has exited with {self.process.returncode}"
        return "it is mounted" if self.path.is_mount() else "it has been unmounted"

    def refuses_changes(self):
        """Returns whether the mount has become read-only. The change that this tries waits for all earlier ones, and never succeeds."""
        try:
            os.removexattr(self.root / "common", "user.absent")
        except OSError as error:
            if error.errno not in (errno.ENODATA, *LOSS_ERRORS):
                raise
            return error.errno == errno.EROFS
        raise AssertionError("removed an attribute that was never set")

    @contextmanager
    def paused(self):
        self.process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.process.send_signal(signal.SIGCONT)

    @contextmanager
    def partitioned(self):
        chains = "".join(f"chain {hook} {{ type filter hook {hook} priority 0; policy drop; }}; " for hook in ("input", "output"))
        nft = [*self.prefix, "nft"]
        run([*nft, f"table ip faults {{ {chains} }}"])
        try:
            yield
        finally:
            run([*nft, "flush ruleset"])

    def slowed(self):
        return self.network.throttled(self.host, SLOW_KILOBITS_PER_SECOND)

    @contextmanager
    def killed(self):
        self.process.kill()
        self.process.communicate()
        run(["umount", "--lazy", "--no-canonicalize", self.path])
        try:
            yield
        finally:
            self.mount()

    def read(self, path):
        try:
            return (self.root / path).read_bytes()
        except FileNotFoundError:
            return None

    def create_exclusively(self, path):
        """Returns whether this client created the file, and that is durable."""
        try:
            write(self.root / path, self.name.encode(), flags=os.O_EXCL)
            return True
        except FileExistsError:
            return False

    def try_lock(self, path, files):
        """Returns whether this client got the lock. It is held until the `ExitStack` closes."""
        file = files.enter_context(open(self.root / path, "r+b", buffering=0))
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
        # A last synced write fails if the client lost the lock while it was silent.
        files.callback(os.fsync, file)
        files.callback(file.write, b"locked")
        return True


class Sharing(Workload):
    """Hands directories over between two mounts.

    The turns coincide with faults of the nodes, which can get any holder revoked, so `EIO` or `EROFS` only ends the turn. A
    mount that has lost changes is read-only, and is mounted again before the next turn.
    """

    record = [*Workload.record, "synced", "durations", "interrupted"]
    is_healthy = False

    def __init__(self, cluster, name, seed):
        super().__init__(cluster.directory, name, seed)
        self.cluster = cluster
        self.clients = [Client(cluster, host, name) for host in cluster.client_hosts]
        self.synced = {}
        # The seconds that each hand-over took.
        self.durations = []
        self.interrupted = 0

    def prepare(self):
        """Creates the directories without a mount, so that none has been recalled."""
        for directory in "common", "private", *(f"cached/{number}" for number in range(CACHED_DIRECTORIES)):
            (self.root / directory).mkdir(parents=True)
            (self.root / directory / "file").write_text("first")
        self.cluster.cli("fs", "put", "-r", self.root, "/")

    def run(self, pipe):
        for client in self.clients:
            client.mount()
        super().run(pipe)
        for client in self.clients:
            client.unmount()

    def choose_fault(self, rng):
        return rng.choice(FAULTS) if rng.random() < FAULT_PROBABILITY else None

    def step(self, rng):
        fault = self.choose_fault(rng)
        holder, other = rng.sample(self.clients, 2)
        try:
            self.race(rng, holder)
            seconds, is_revoked = self.hand_over(rng, holder, other, fault)
            self.durations.append(seconds)
            if self.is_healthy and is_revoked and not fault:
                self.report(f"{holder.name} was revoked without a fault")
            if is_revoked and self.mount_again_if_stopped(holder) and self.is_healthy:
                self.report(f"{holder.name} has stopped after a conflict")
        except OSError as error:
            self.interrupted += 1
            stopped = [client for client in self.clients if self.mount_again_if_stopped(client)]
            if self.is_healthy or error.errno not in (LOSS_ERRORS if stopped else [errno.EIO]):
                self.report(error)

    def mount_again_if_stopped(self, client):
        """Returns whether the mount had become read-only."""
        if not client.refuses_changes():
            return False
        client.unmount()
        if client.process.returncode == 0:
            self.report(f"{client.name} was read-only, but its exit status reports no loss")
        log(f"{client.name} has lost changes, and is mounted again")
        client.mount()
        return True

    def report(self, problem):
        self.problems.append(f"{self.name}: turn {self.steps} at {time.strftime('%T')}: {problem}")
        log(self.problems[-1])

    def write_synced(self, client, path, data):
        self.synced.pop(path, None)
        write(client.root / path, data, flags=os.O_TRUNC)
        fsync((client.root / path).parent)
        self.synced[path] = data

    def race(self, rng, holder):
        """Both mounts try to create one file and to lock another, in a new directory and in one that both use."""

        def winners(attempt):
            def delayed(client, seconds):
                time.sleep(seconds)
                return attempt(client)

            with ThreadPoolExecutor() as pool:
                results = pool.map(delayed, self.clients, [rng.uniform(0, 0.02) for _ in self.clients])
                return [client.name for client, has_won in zip(self.clients, results) if has_won]

        for prefix in f"private/{self.steps}-{{}}/", f"common/{self.steps}-{{}}-":
            exclusive = prefix.format("exclusive") + "file"
            lock = prefix.format("lock") + "file"
            for path in exclusive, lock:
                (holder.root / path).parent.mkdir(exist_ok=True)
            # Unless they are synced, a revocation could remove the directories.
            write(holder.root / lock, b"")
            creators = winners(lambda client: client.create_exclusively(exclusive))
            with ExitStack() as files:
                lockers = winners(lambda client: client.try_lock(lock, files))
            if len(creators) != 1 or len(lockers) != 1:
                self.report(f"{creators} created {exclusive} exclusively, and {lockers} locked {lock}")
            else:
                self.synced[exclusive] = creators[0].encode()

    def hand_over(self, rng, holder, other, fault):
        """The holder caches one directory and fills a new one; then the other mount uses both.

        Returns how many seconds the other mount needed, and whether the holder reported lost changes.
        """
        begun = time.monotonic()
        private = f"private/{self.steps}"
        cached = f"cached/{self.steps % CACHED_DIRECTORIES}/file"
        closed = {path: payload(rng) for path in ["common/file", *(f"{private}/{name}" for name in ("a", "b", "renamed"))]}
        os.listdir((holder.root / cached).parent)
        holder.read(cached)
        (holder.root / private).mkdir()
        self.write_synced(holder, f"{private}/synced", payload(rng))
        holder.read(cached)
        self.synced.pop("common/file", None)
        for path, data in closed.items():
            (holder.root / path.replace("renamed", "temporary")).write_bytes(data)
        os.rename(holder.root / private / "temporary", holder.root / private / "renamed")

        with getattr(holder, fault)() if fault else nullcontext():
            started = time.monotonic()
            self.check_synced(other, f"{private}/synced")
            stale = {path: found for path, data in closed.items() if (found := other.read(path)) != data}
            # A revoked holder must not overwrite this with its unsent changes.
            self.write_synced(other, f"{private}/b", payload(rng))
            self.write_synced(other, cached, payload(rng))
            self.write_synced(other, f"{private}/exclusive", b"other")
            seconds = time.monotonic() - started
        # A revoked holder replays its changes later, and reports only conflicts. That takes at least the time of a lease.
        may_be_revoked = fault or time.monotonic() - begun >= LEASE_SECONDS

        is_revoked = self.resume(holder, private, cached)
        if fault:
            log(f"{holder.name} was {fault}: {other.name} took {seconds:.1f} s and missed {len(stale)} unsynced files")
        if stale.get(f"{private}/renamed") is not None:
            self.report(f"{private}/renamed has its new name, but not its data")
        if self.is_healthy and is_revoked and not list((other.root / private).glob("b.conflict-*")):
            self.report(f"{holder.name} reported a conflict, but {private}/b has no conflict copy")
        if fault != "killed" and not is_revoked:
            self.synced = {**closed, **self.synced}
            if stale and not may_be_revoked:
                self.report(f"{other.name} read {list(stale)} stale, although {holder.name} had its leases")
        return seconds, is_revoked

    def resume(self, holder, private, cached):
        """Checks that the holder no longer relies on its leases. Returns whether it reports lost changes."""

        def create_again():
            if holder.create_exclusively(f"{private}/exclusive"):
                self.report(f"{holder.name} created {private}/exclusive exclusively, although it existed")

        # Any call may fail while the holder rescues its changes, but only a sync counts as a report.
        fails_with([errno.EIO], lambda: self.check_synced(holder, cached))
        reports = [fails_with(LOSS_ERRORS, create_again), fails_with([errno.EIO], lambda: fsync(holder.root / private))]
        self.check_synced(holder, cached)
        self.check_synced(holder, f"{private}/b")
        return any(reports)

    def check_synced(self, client, path):
        found, synced = client.read(path), self.synced[path]
        if found is None:
            self.report(f"{client.name} lacks {path}, which was synced; {client.describe_state()}")
        elif found != synced:
            self.report(f"{client.name} read a stale {path}: {describe(found)} instead of {describe(synced)}")

    def finish(self):
        super().finish()
        log(f"{self.name}: {self.interrupted} turns ended with an error")
        if self.steps <= self.interrupted:
            self.problems.append(f"{self.name}: no turn succeeded")

    def expected(self):
        return self.synced

    def differences(self, found):
        """Files that were never synced may hold anything."""
        return differences(self.synced, {path: data for path, data in found.items() if path in self.synced})


class HealthySharing(Sharing):
    """Measures the delay of each fault of the holder. The cluster is healthy, so the turns tolerate no errors."""

    TURNS = [None, *FAULTS, None]
    is_healthy = True

    def run(self, pipe):
        self.pipe = pipe
        super().run(pipe)

    def choose_fault(self, _rng):
        return self.TURNS[self.steps]

    def step(self, rng):
        try:
            if self.steps < len(self.TURNS):
                super().step(rng)
        except OSError:
            self.pipe.send("a turn has failed")
            raise
        if self.steps == len(self.TURNS) - 1:
            self.pipe.send("the turns are done")

    def finish(self):
        """Waits for all turns first."""
        if not self.pipe.poll(300):
            raise SystemExit(f"{self.name}: the turns hang")
        self.pipe.recv()
        super().finish()
        if self.interrupted:
            return
        # What a hand-over takes without a fault is not a delay by the holder. On a busy machine, that is seconds.
        undisturbed, *disturbed, _ = self.durations
        longest = max(disturbed) - undisturbed
        log(f"{self.name}: the longest delay by a dead holder was {longest:.1f} s")
        if longest > DELAY_SECONDS_MAX:
            self.problems.append(f"{self.name}: a dead holder delayed the other mount for {longest:.1f} s")
        if max(disturbed) < LEASE_SECONDS:
            self.problems.append(f"{self.name}: no holder had a lease when it failed")


def describe(data):
    return f"{len(data)} bytes that begin with {data[:8].hex()}"


def fails_with(codes, call):
    try:
        call()
        return False
    except OSError as error:
        if error.errno not in codes:
            raise
        return True
