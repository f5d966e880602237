"""The rows and the table that SMB and NFS share.

A client has `put`, `get`, `list`, `mkdir`, `rmdir`, `delete` and `close`. Each row connects anew, before its time starts.
"""

import filecmp
import os
import shutil
import signal
import statistics
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from harness import systems
from harness.nas.rows import SMALL_FILE_BYTES, Workloads, check, is_peer, ratio_cells, started, table_header, table_row, walk

# The client's own files are on a tmpfs, so that they do not compete with the servers for the disk.
LOCAL = Path("/run/nas")
# A tree may take this many times as long as other rows.
TREE_TIME_FACTOR = 3
# The ratios leave these out, because they keep only one copy.
UNREPLICATED = {"samba-local", "ganesha-local"}


class RemoteWorkloads(Workloads):
    def __init__(self, rows, arguments, new_client, root):
        """Works in the new directory `root`."""
        super().__init__(rows, arguments)
        self.is_warm = arguments.warm
        self.new_client = new_client
        self.root = root
        self.tree = f"{root}/tree"
        self.source = LOCAL / "tree"
        # The size of each file, and None for each directory, by its path after that of the tree. Parents come first.
        self.entries = {str(path).removeprefix(str(self.source)): size_of(path) for path in walk(self.source)}
        # Waits until the system accepts writes.
        with self.client() as client:
            client.mkdir(root)
            client.put(LOCAL / "first", f"{root}/first")

    def client(self):
        return closing(self.new_client())

    def drop_caches(self):
        if not self.is_warm:
            systems.drop_page_cache()

    def copy_tree(self, client, target, factor=1):
        """Returns the entries that it had time for."""
        copied = {}
        for path, size in self.in_time(self.entries.items(), factor):
            if size is None:
                client.mkdir(target + path)
            else:
                client.put(f"{self.source}{path}", target + path)
            copied[path] = size
        return copied

    def copy_in(self):
        with self.client() as client, self.timed():
            self.copied = self.copy_tree(client, self.tree, TREE_TIME_FACTOR)
        return len(self.copied)

    def list(self):
        self.drop_caches()
        with self.client() as client, self.timed():
            found = list_tree(client, self.tree)
        check(found == self.copied, "the listing")
        return len(found)

    def copy_out(self):
        with tempfile.TemporaryDirectory(dir=LOCAL) as target:
            with self.client() as client, self.timed():
                for path, size in list_tree(client, self.tree).items():
                    if size is None:
                        os.makedirs(target + path, exist_ok=True)
                    else:
                        client.get(self.tree + path, target + path)
            for path, size in self.copied.items():
                check(size is None or filecmp.cmp(f"{self.source}{path}", target + path, shallow=False), f"the copy of {path}")
        return len(self.copied)

    def delete(self):
        with self.client() as client:
            with self.timed():
                for path, size in reversed(list_tree(client, self.tree).items()):
                    (client.rmdir if size is None else client.delete)(self.tree + path)
            check("tree" not in client.list(self.root), "the listing after the deletion")
        return len(self.copied)

    def create_files(self, client, directory):
        """Returns the paths of those that it had time for."""
        paths = []
        for number in self.in_time(range(self.files)):
            paths.append(f"{directory}/new-{number}")
            client.put(LOCAL / "small", paths[-1])
        return paths

    def create_in(self, directory):
        with self.client() as client, self.timed():
            paths = self.create_files(client, directory)
        self.verify(paths[-1], LOCAL / "small")
        return len(paths)

    def create(self):
        return self.create_in(self.new_directory("empty"))

    def new_directory(self, name):
        with self.client() as client:
            client.mkdir(f"{self.root}/{name}")
        return f"{self.root}/{name}"

    def verify(self, path, original):
        with self.client() as client:
            client.get(path, LOCAL / "copy")
        check_copy(original)

    def concurrently(self, work, directories):
        """Times `work` with a client of its own for each directory, and returns the results."""
        with ExitStack() as stack, ThreadPoolExecutor(len(directories)) as pool:
            clients = [stack.enter_context(self.client()) for _ in directories]
            with self.timed():
                return [*pool.map(work, clients, directories)]


def size_of(path):
    return None if path.is_dir() else path.stat().st_size


def check_copy(original):
    check(filecmp.cmp(original, LOCAL / "copy", shallow=False), f"the copy of {original}")
    (LOCAL / "copy").unlink()


def list_tree(client, root, path=""):
    entries = {path: None}
    for name, size in client.list(root + path).items():
        entries |= list_tree(client, root, f"{path}/{name}") if size is None else {f"{path}/{name}": size}
    return entries


def prepare_local_files(tree):
    """Leaves out what SMB cannot store: symbolic links, and names that differ from another only in case."""

    def unsupported(directory, names):
        kept = {name.lower(): name for name in sorted(names) if not Path(directory, name).is_symlink()}
        return set(names) - set(kept.values())

    shutil.copytree(tree, LOCAL / "tree", ignore=unsupported)
    (LOCAL / "small").write_bytes(os.urandom(SMALL_FILE_BYTES))
    (LOCAL / "first").write_bytes(os.urandom(1 << 20))


@contextmanager
def serving(known, system, arguments):
    print(system, file=sys.stderr)
    with tempfile.TemporaryDirectory(prefix="holdfast-nas-") as work, started(known, system, arguments, Path(work)) as server:
        yield server
        if arguments.keep:
            print(f"the cluster in {work} runs until it is interrupted; reach it with `nsenter --all --target PID`", file=sys.stderr)
            signal.pause()


def report(rows, names, rounds):
    """Prints the median of the rounds, each of which has rates by system and row. Returns the ratios to the better peer, by row."""

    def medians(name):
        measured = [system for system in rounds[0] if all(name in results[system] for results in rounds)]
        return {system: statistics.median(results[system][name] for results in rounds) for system in measured}

    table_header("workload", "per second", *rounds[0], "ratio", "target")
    ratios = {}
    for name in names:
        row = rows[name]
        rates = medians(name)
        peers = [rate for system, rate in rates.items() if is_peer(system) and system not in UNREPLICATED]
        comparison = ["", ""]
        if "holdfast" in rates and peers:
            ratios[name] = rates["holdfast"] / max(peers)
            comparison = ratio_cells(ratios[name], None if row.baseline else row.target)
        table_row(row.title, row.unit, *(f"{rates[system]:,.0f}" if system in rates else "" for system in rounds[0]), *comparison)
        if "holdfast" in rates and row.baseline:
            ratio = rates["holdfast"] / medians(row.baseline)["holdfast"]
            summary_row(f"the same, against Holdfast's own *{rows[row.baseline].title}*", rounds, ratio, row.target)
    return ratios


def summary_row(title, rounds, ratio, target):
    table_row(title, "", *[""] * len(rounds[0]), *ratio_cells(ratio, target))
