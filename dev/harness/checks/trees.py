"""Mounts that copy and move trees without `fsync`, while they are paused, cut off and slowed.

Meanwhile an admin takes snapshots and changes quotas and exports, and a third mount visits the same directories. Every file
whose `close` succeeded must end in the cluster, perhaps under a conflict name, or in a rescue directory.

The third mount also changes, replaces and removes what a paused mount has in its log, and both versions must be kept. A mount may
stop only after a rescue whose cause this experiment has brought about.

Only child processes use the mounts, because this process would block on one that it has paused. Nobody removes or
overwrites data that has no other copy, so a missing file is always a loss.
"""

import hashlib
import json
import math
import os
import random
import re
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections import Counter, deque
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from harness.checks import conflicts
from harness.checks.sharing import Client
from harness.workload import log, payload

SESSION_SECONDS = 30
TREES_SETTINGS = f"[sessions]\nlease_seconds = {SESSION_SECONDS}\n"
EXPORT = "trees"
WRITERS = 2
# The limit on any command.
PATIENCE_SECONDS = 300
CONFLICT_SUFFIX = re.compile(r"\.conflict-[^/]*")
# The log line of a mount that stops.
STOP = re.compile(r"the mount is read-only until it is mounted again.*?cause(.*)")
GONE = re.compile(r"does not exist|no such file|has been removed|stale file", re.IGNORECASE)


@dataclass(frozen=True)
class Fault:
    name: str
    # The context manager of a `Client` that causes it.
    method: str
    seconds: int


# The short ones outlast a lease and its recall.
FAULTS = [
    Fault("paused", "paused", 16),
    Fault("paused beyond the session", "paused", SESSION_SECONDS + 12),
    Fault("cut off", "partitioned", 16),
    Fault("cut off beyond the session", "partitioned", SESSION_SECONDS + 12),
    Fault("slowed", "slowed", 16),
]


@dataclass
class Tree:
    # The directories, relative to the export, to which the tree was copied or moved.
    places: list
    # The digest of each file whose `close` succeeded, by its path in the tree.
    closed: dict = field(default_factory=dict)


def digest(data):
    return hashlib.sha256(data).digest()


def make_tree(root, rng):
    """Fills a local directory with files that all differ. Returns their digests by path."""
    # Small files need no blocks, so a mount accepts them while it is cut off.
    is_small, digests = rng.random() < 0.6, {}
    for number in range(150 if is_small else 30):
        path = f"d{number % 4}/f{number}" if number % 3 else f"f{number}"
        data = rng.randbytes(16) + (rng.randbytes(rng.randrange(3000)) if is_small else payload(rng))
        (root / path).parent.mkdir(parents=True, exist_ok=True)
        (root / path).write_bytes(data)
        digests[path] = digest(data)
    return digests


def succeeded(paths, errors, roots):
    """Returns the paths that no error message of `cp` or `mv` concerns. `roots` are its source and its destination."""
    failed = set()
    for line in errors.splitlines():
        named = [Path(quoted) for quoted in re.findall(r"'(/[^']*)'", line)]
        # A message that names nothing in the tree may concern all of it.
        failed |= {path.relative_to(root) for path in named for root in roots if path.is_relative_to(root)} or {Path()}
    return [path for path in paths if failed.isdisjoint([Path(path), *Path(path).parents])]


def files_by_path(roots):
    """Returns the files below local directories, by their relative paths without conflict suffixes."""
    files = {}
    for root in roots:
        for file in filter(Path.is_file, root.rglob("*")):
            files.setdefault(CONFLICT_SUFFIX.sub("", str(file.relative_to(root))), []).append(file)
    return files


def combined(files):
    """Joins the parts of a file. Each has its bytes at their offsets, and zeros elsewhere."""
    bits, length = 0, 0
    for data in map(Path.read_bytes, files):
        bits, length = bits | int.from_bytes(data, "little"), max(length, len(data))
    return bits.to_bytes(length, "little")


def locate(trees, stored, rescues):
    """Returns the paths of the closed files, by where they are: in a copy of the export, or in one of the rescue directories."""
    in_cluster = files_by_path([stored])
    in_rescue = files_by_path(files for rescue in rescues for files in rescue.glob("*/files"))
    # A file whose path is taken is rescued under another name.
    rescued = {digest(file.read_bytes()) for rescue in rescues for file in rescue.rglob("*") if file.is_file()}
    # A file whose directory is gone is saved further up.
    saved = {digest(file.read_bytes()) for file in stored.glob("**/*.conflict-*/**/*") if file.is_file()}

    def outcome(paths, content):
        copies = [file for path in paths for file in in_cluster.get(path, [])]
        if intact := [file for file in copies if digest(file.read_bytes()) == content]:
            return "conflict copies" if all(CONFLICT_SUFFIX.search(str(file)) for file in intact) else "in the cluster"
        if content in saved:
            return "conflict copies"
        parts = copies + [file for path in paths for file in in_rescue.get(path, [])]
        return "rescued" if content in rescued or (parts != copies and digest(combined(parts)) == content) else "lost"

    found = {"in the cluster": [], "conflict copies": [], "rescued": [], "lost": []}
    for tree in trees:
        for path, content in tree.closed.items():
            paths = [f"{place}/{path}" for place in tree.places]
            found[outcome(paths, content)].append(paths[0])
    return found


def start(*command, stdin=None, stdout=subprocess.DEVNULL):
    return subprocess.Popen(command, env=dict(os.environ, LC_ALL="C"), stdin=stdin, stdout=stdout, stderr=subprocess.PIPE, text=True)


def start_side(*arguments):
    return start(sys.executable, conflicts.__file__, *arguments, stdin=subprocess.PIPE, stdout=subprocess.PIPE)


def errors_of(process):
    """Waits for a command. Returns its error messages, which are empty exactly if it succeeded."""
    _, errors = process.communicate(timeout=PATIENCE_SECONDS)
    return "" if process.returncode == 0 else errors or f"exit status {process.returncode}"


class Actor:
    """Runs `work` in a thread. An exception is a problem, and ends the thread."""

    def __init__(self, name, seed):
        self.name, self.rng = name, random.Random(f"{seed}/{name}")
        self.counts, self.problems = Counter(), []
        self.is_due = threading.Event()
        self.thread = threading.Thread(target=self.run, daemon=True)

    def run(self):
        try:
            self.work()
        except (Exception, SystemExit) as error:
            self.problems.append(f"{self.name} failed at {time.strftime('%T')}: {error!r}")
            log(self.problems[-1])

    def finish(self):
        self.is_due.set()
        self.thread.join(2 * PATIENCE_SECONDS)
        if self.thread.is_alive():
            raise SystemExit(f"{self.name} hangs")


class Admin(Actor):
    """Each method named in `KINDS` is an action. No mount may make one fail."""

    KINDS = ["snapshot", "list_quotas", "high_quota", "low_quota", "read_only_export"]

    def __init__(self, cluster, directories, seed):
        super().__init__("admin", seed)
        self.cli, self.directories = cluster.query, directories
        # When the latest restriction ended: that of the export, and the low quota of each directory.
        self.restricted_until = {}
        # Held while the export is read-only, and by those who need it to be writable.
        self.export_lock = threading.Lock()

    @contextmanager
    def restricting(self, subject):
        self.restricted_until[subject] = math.inf
        yield
        self.restricted_until[subject] = time.monotonic()

    def has_restricted(self, subject, since):
        return self.restricted_until.get(subject, -math.inf) >= since

    def work(self):
        while not self.is_due.is_set():
            for kind in self.rng.sample(self.KINDS, len(self.KINDS)):
                self.is_due.wait(self.rng.uniform(2, 6))
                getattr(self, kind)()
                self.counts[kind] += 1

    def snapshot(self):
        number = self.counts["snapshot"]
        self.cli("snapshot", "create", f"trees-{number}")
        if number >= 2:
            self.cli("snapshot", "delete", f"trees-{number - 2}")

    def list_quotas(self):
        self.cli("quota", "list")

    def high_quota(self):
        self.cli("quota", "set", self.rng.choice(self.directories), "--bytes", "100GiB")

    def low_quota(self):
        directory = self.rng.choice(self.directories)
        with self.restricting(directory):
            self.cli("quota", "set", directory, *self.rng.choice([("--bytes", "1MiB"), ("--inodes", "100")]))
            time.sleep(self.rng.uniform(1, 3))
            self.cli("quota", "delete", directory)

    def read_only_export(self):
        with self.read_only():
            time.sleep(self.rng.uniform(1, 3))

    @contextmanager
    def read_only(self):
        with self.export_lock, self.restricting(EXPORT):
            self.cli("export", "update", EXPORT, "--read-only")
            yield
            self.cli("export", "update", EXPORT, "--read-write")


class Visitor(Actor):
    """A mount without faults, which lists and changes the directories of the writers. Its commands may fail."""

    KINDS = ["listing", "touch"]

    def __init__(self, client, seed):
        super().__init__("visitor", seed)
        self.client = client
        # The directory that each writer fills, relative to the export.
        self.busy = {}
        # The directories that it has removed.
        self.removed = []

    def work(self):
        while not self.is_due.wait(self.rng.uniform(3, 10)):
            if busy := list(self.busy.values()):
                self.visit(self.rng.choice(busy), self.rng)

    def visit(self, place, rng):
        directory = self.client.root / place
        if rng.random() < 0.3:
            # This succeeds only if none of the writer's files has arrived, which then have no parent.
            if self.attempt("removal", "rmdir", directory):
                self.removed.append(place)
        self.attempt("listing", "ls", "-lR", directory)
        # An exclusive creation of an empty file takes one of the writer's names, and cannot replace its data.
        self.attempt("taken name", "dd", "if=/dev/null", f"of={directory}/f{rng.randrange(0, 30, 3)}", "conv=excl")
        self.attempt("touch", "touch", directory / "visitor")

    def attempt(self, kind, *command):
        is_done = not errors_of(start(*command))
        self.counts[kind] += is_done
        return is_done

    def contest(self, place, names):
        """Changes the files that a paused mount has changed too. Returns those of `names` that now conflict."""
        rival = start_side("rival", self.client.root / place, *names)
        output, errors = rival.communicate(timeout=PATIENCE_SECONDS)
        if rival.returncode != 0:
            raise SystemExit(f"the visitor cannot change {place}: {errors}")
        return json.loads(output)


class Writer(Actor):
    """A mount that receives trees. It causes its own faults, so that each begins around the start of a command."""

    def __init__(self, client, visitor, admin, seed):
        super().__init__(client.name, seed)
        self.client, self.visitor, self.admin = client, visitor, admin
        self.log = client.path.with_suffix(".log")
        self.source = client.path.with_suffix(".source")
        self.trees = []
        # This mount's and the visitor's versions of the files that both have changed.
        self.ours, self.theirs = [], []
        self.saw_read_only = False
        # When the last two steps began. What a step leaves in the log can fail during the next.
        self.starts = deque([time.monotonic()], maxlen=2)

    def work(self):
        self.mount()
        self.provoke(conflicts.CONFLICTS)
        self.provoke(conflicts.ORPHANS)
        self.provoke_rescue()
        for fault in self.faults():
            if self.rng.random() < 0.25:
                self.conflict(conflicts.CONFLICTS + self.rng.sample(conflicts.ORPHANS, self.rng.randint(0, 1)))
            for _ in range(self.rng.randint(1, 3)):
                self.step(None)
            # The admin's restrictions can end a step before its fault.
            if not any(self.step(fault) for _ in range(30)):
                raise SystemExit("30 steps in a row were refused")
        self.unmount()

    def faults(self):
        """Yields each kind once, and then more until the time is over."""
        yield from self.rng.sample(FAULTS, len(FAULTS))
        while not self.is_due.is_set():
            yield self.rng.choice(FAULTS)

    def provoke(self, names):
        """Causes conflicts until each of the files has had one.

        A mount may send its log before it is paused. It also gets no lease for a minute after it has kept another waiting.
        """
        deadline = time.monotonic() + PATIENCE_SECONDS
        while not all(self.counts[f"conflict: {name}"] for name in names) and time.monotonic() < deadline:
            self.conflict(names)

    def provoke_rescue(self):
        """Lets the mount resume on a read-only export, where it cannot make conflict copies, until it has stopped once more."""
        deadline, stops = time.monotonic() + PATIENCE_SECONDS, self.counts["mounted again"]
        while self.counts["mounted again"] == stops and time.monotonic() < deadline:
            self.conflict(conflicts.CONFLICTS, resumes_read_only=True)

    def conflict(self, names, resumes_read_only=False):
        """Changes files and pauses the mount, while the visitor changes them too. No quota applies to them."""
        place = f"{self.name}-conflicts/{self.counts['conflict attempts']}"
        self.counts["conflict attempts"] += 1
        with self.checked_step():
            with self.admin.export_lock:
                holder = start_side("holder", self.client.root / place, str(self.client.process.pid), *names)
                is_paused = holder.stdout.readline()
            try:
                if is_paused:
                    self.record_conflicts(place, names, self.visitor.contest(place, names))
            finally:
                with self.admin.read_only() if resumes_read_only else self.admin.export_lock:
                    self.client.process.send_signal(signal.SIGCONT)
                    self.wait(holder)

    def record_conflicts(self, place, names, contested):
        def version(side, names):
            return Tree([place], {name: digest(conflicts.content(Path(place), name, side)) for name in names})

        log(f"{self.name} is paused with conflicts in {place}: {contested}")
        self.ours.append(version("holder", set(names) - {"removed"}))
        self.theirs.append(version("rival", set(contested) - set(conflicts.GONE)))
        self.counts.update(f"conflict: {name}" for name in contested)
        if set(contested) & set(conflicts.ORPHANS):
            self.visitor.removed.append(place)

    @contextmanager
    def checked_step(self):
        """On exit, mounts again if the mount has stopped. Otherwise only a read-only export explains `EROFS`."""
        self.starts.append(time.monotonic())
        self.saw_read_only = False
        yield
        if self.stop_cause() is not None:
            self.unmount()
            self.mount()
            self.counts["mounted again"] += 1
        elif self.saw_read_only and not self.admin.has_restricted(EXPORT, self.starts[0]):
            self.report("returned EROFS, but has not stopped, and the export was writable")
        time.sleep(self.rng.uniform(0.2, 1.5))

    def step(self, fault):
        """Brings in a tree, and perhaps moves it on. Returns whether the fault occurred."""
        tree, before = Tree([f"{self.name}/{len(self.trees)}"]), self.counts.copy()
        self.trees.append(tree)
        is_copied_again = self.rng.random() < 0.4
        is_fault_late = is_copied_again and self.rng.random() < 0.7
        with self.checked_step():
            if self.bring_in(tree, None if is_fault_late else fault):
                if is_copied_again:
                    self.copy_and_remove(tree, fault if is_fault_late else None)
                elif self.rng.random() < 0.5:
                    tree.places.append(f"{tree.places[0]}-moved")
                    self.wait(start("mv", "-T", *(self.client.root / place for place in tree.places)))
        return fault is not None and self.counts[fault.name] > before[fault.name]

    def bring_in(self, tree, fault):
        """Copies or moves a new tree from the local disk, and removes the source. Returns whether that succeeded."""
        digests, target = make_tree(self.source, self.rng), self.client.root / tree.places[0]
        command = self.rng.choice([["cp", "-rT", self.source, target], ["mv", "-t", target, *self.source.iterdir()]])
        errors = self.fill(tree.places[0], command, fault)
        tree.closed = {path: digests[path] for path in succeeded(digests, errors, [self.source, target])}
        self.counts["refused"] += len(digests) - len(tree.closed)
        shutil.rmtree(self.source)
        return not errors

    def copy_and_remove(self, tree, fault):
        """Moves a tree within the mount as a script would: `cp -r old new && rm -r old`."""
        tree.places.append(f"{tree.places[0]}-copy")
        old, new = (self.client.root / place for place in tree.places)
        if not self.fill(tree.places[1], ["cp", "-rT", old, new], fault):
            self.wait(start("rm", "-r", old))

    def fill(self, place, command, fault):
        """Creates a directory, and runs a command that fills it. Returns the error messages."""
        if errors := self.wait(start("mkdir", self.client.root / place)):
            return errors
        self.visitor.busy[self.name] = place
        if fault is None:
            return self.wait(start(*command))
        # Lets the directory reach the cluster, where the visitor can find it.
        time.sleep(self.rng.choice([0, 0.7, 0.7]))
        is_fault_first = fault.method != "paused" and self.rng.random() < 0.6
        if not is_fault_first:
            process = start(*command)
            time.sleep(self.rng.uniform(0.01, 0.15))
        with self.disturbed(fault, place):
            if is_fault_first:
                process = start(*command)
        return self.wait(process)

    @contextmanager
    def disturbed(self, fault, place):
        """Begins a fault. On exit, sends the visitor to a directory, and ends the fault when its time is over."""
        log(f"{self.name} is {fault.name} while it fills {place}")
        with getattr(self.client, fault.method)():
            end = time.monotonic() + fault.seconds
            yield
            time.sleep(1)
            self.visitor.visit(place, self.rng)
            time.sleep(max(0, end - time.monotonic()))
        self.counts[fault.name] += 1

    def wait(self, process):
        errors = errors_of(process)
        self.saw_read_only |= "Read-only file system" in errors
        if errors:
            log(f"{self.name}: {len(errors.splitlines())} errors, last: {errors.splitlines()[-1]}")
        return errors

    def report(self, problem):
        self.problems.append(f"{self.name} at {time.strftime('%T')}: {problem}")
        log(self.problems[-1])

    def rescues(self):
        return set(self.client.rescue.glob("*/CHANGES.txt"))

    def mount(self):
        self.earlier_log_bytes = self.log.stat().st_size if self.log.exists() else 0
        self.earlier_rescues, self.earlier_removals = self.rescues(), len(self.visitor.removed)
        # A mount of a read-only export stays read-only when the export becomes writable.
        with self.admin.export_lock:
            self.client.mount()

    def stop_cause(self):
        """Returns why the mount has stopped, according to its log, or `None`. Programs see the same as on a read-only export."""
        stop = STOP.search(self.log.read_bytes()[self.earlier_log_bytes :].decode(errors="replace"))
        return stop and stop[1]

    def has_occurred(self, cause):
        """Returns whether the admin or the visitor has done what the mount gives as the cause of its stop."""
        if GONE.search(cause):
            return any(re.match(f"{self.name}[/-]", place) for place in self.visitor.removed[self.earlier_removals :])
        subjects = {"quota": f"/{EXPORT}/{self.name}", "read-only": EXPORT}
        return any(word in cause.lower() and self.admin.has_restricted(subject, self.starts[0]) for word, subject in subjects.items())

    def unmount(self):
        self.client.unmount()
        status, cause, has_rescued = self.client.process.returncode, self.stop_cause(), self.rescues() != self.earlier_rescues
        if status < 0 or (status > 0 and not has_rescued):
            self.report(f"exited with {status}, and not because of a rescue")
        if cause is not None:
            log(f"{self.name} has stopped: cause{cause}")
            if not (has_rescued and self.has_occurred(cause)):
                self.report(f"stopped without a rescue, or for a cause that has not occurred: cause{cause}")


def check_trees(cluster, seed, minutes):
    """Runs the experiment on a cluster with a client host for each writer and the visitor. Returns the problems found."""
    cluster.cli("fs", "mkdir", f"/{EXPORT}")
    cluster.cli("export", "create", EXPORT, f"/{EXPORT}", "--no-root-squash")
    user = cluster.directory / "user"
    cluster.cli("user", "create", "writer", "--role", "client", "--export", EXPORT, "--output", user)
    visitor_host, *writer_hosts = cluster.client_hosts
    visitor = Visitor(Client(cluster, visitor_host, EXPORT), seed)
    clients = [Client(cluster, host, "", ["--config", user / "config.toml"]) for host in writer_hosts]
    admin = Admin(cluster, [f"/{EXPORT}/{client.name}" for client in clients], seed)
    writers = [Writer(client, visitor, admin, seed) for client in clients]
    for directory in admin.directories:
        cluster.cli("fs", "mkdir", directory, f"{directory}-conflicts")
    actors = [*writers, visitor, admin]
    visitor.client.mount()
    for actor in actors:
        actor.thread.start()
    time.sleep(minutes * 60)
    for writer in writers:
        writer.is_due.set()
    for actor in actors:
        actor.finish()
    visitor.client.unmount()
    counts = sum((actor.counts for actor in actors), Counter())
    log(", ".join(f"{kind}: {count}" for kind, count in sorted(counts.items())))
    required = [*(fault.name for fault in FAULTS), *Admin.KINDS, *Visitor.KINDS, "mounted again"]
    required += [f"conflict: {name}" for name in conflicts.CONFLICTS + conflicts.ORPHANS]
    problems = [problem for actor in actors for problem in actor.problems]
    problems += [f"never occurred: {kind}" for kind in required if not counts[kind]]
    copy = cluster.directory / "stored"
    cluster.cli("fs", "get", "-r", f"/{EXPORT}", copy)
    return problems + check_closed_files(copy, writers, counts["refused"]) + check_conflicts(copy, writers)


def check_conflicts(copy, writers):
    """The visitor's version must have the name, and the writer's must be anywhere."""
    ours = locate([tree for writer in writers for tree in writer.ours], copy, [writer.client.rescue for writer in writers])
    theirs = locate([tree for writer in writers for tree in writer.theirs], copy, [])
    log("files of paused mounts: " + ", ".join(f"{where}: {len(paths)}" for where, paths in ours.items()))
    wrong = {"a paused mount's version is lost": ours["lost"], "the visitor's version is lost": theirs["lost"]}
    wrong["the visitor's version has lost its name"] = theirs["conflict copies"]
    problems = [f"{problem}: {paths[:10]}" for problem, paths in wrong.items() if paths]
    return problems + [f"never occurred: {where}" for where in ("conflict copies", "rescued") if not ours[where]]


def check_closed_files(copy, writers, refused):
    found = locate([tree for writer in writers for tree in writer.trees], copy, [writer.client.rescue for writer in writers])
    closed = sum(map(len, found.values()))
    log(f"files: closed: {closed}, " + "".join(f"{where}: {len(paths)}, " for where, paths in found.items()) + f"refused: {refused}")
    problems = [f"{len(found['lost'])} closed files are lost: {found['lost'][:10]}"] if found["lost"] else []
    if not found["in the cluster"]:
        problems.append("no file reached the cluster")
    return problems
