"""`benches/nas --smb`."""

import os
import re
import statistics
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from harness import file_servers
from harness.nas import remote
from harness.nas.remote import LOCAL
from harness.nas.rows import MIB, UNAUDITED, Row, check, is_peer, report_audit_cost, report_baseline, run_rounds, with_prerequisites
from harness.workload import fsync

CONCURRENT_CLIENTS = 8
HUGE_FOLDER_FACTOR = 10
SYSTEMS = {
    "holdfast": file_servers.holdfast_smb,
    UNAUDITED: partial(file_servers.holdfast_smb, file_audit=False),
    "samba-glusterfs": file_servers.samba_glusterfs,
    "samba-cephfs": file_servers.samba_cephfs,
    "samba-local": file_servers.samba_local,
}
DEFAULT_SYSTEMS = ["holdfast", "samba-glusterfs", "samba-cephfs"]
ROW_TARGET = 0.9
MEAN_TARGET = 2.2
MEAN_ROWS = {
    "write": Row("sequential write", "MiB", None, ROW_TARGET),
    "read": Row("sequential read, cold", "MiB", "write", ROW_TARGET),
    "copy-in": Row("copy a tree in", "entries", target=3),
    "list": Row("list it, cold", "entries", "copy-in", ROW_TARGET),
    "copy-out": Row("copy it out", "entries", "list", ROW_TARGET),
    "delete": Row("delete it", "entries", "copy-in", ROW_TARGET),
    "list-large": Row("list a large folder, cold", "entries", None, ROW_TARGET),
    "create-large": Row("create files in that folder", "files", "list-large", ROW_TARGET),
}
ROWS = MEAN_ROWS | {
    "parallel-copy": Row(f"copy trees in from {CONCURRENT_CLIENTS} clients", "entries"),
    "create": Row("create files in an empty folder", "files"),
    "create-huge": Row("create files in a huge folder", "files", "create", target=0.8, baseline="create"),
}
# The peers would take minutes to fill the huge folder.
OWN_ROWS = {"create", "create-huge"}


class Client:
    """One `smbclient`, which stays connected and takes commands from a pipe."""

    ENTRY = re.compile(r"^  (.+?) +([A-Za-z]*) +(\d+)  \w{3} \w{3} .{16}$", re.MULTILINE)

    def __init__(self, share):
        login = f"{share.user}%{file_servers.PASSWORD}"
        command = ["smbclient", "--configfile=/dev/null", "--client-protection=sign", "-U", login, f"//{share.host}/{file_servers.NAME}"]
        pipes = dict(stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        # It polls its input before each line, and so would overlook one that it had buffered.
        self.process = subprocess.Popen(["stdbuf", "-i0", "-oL", *command], text=True, **pipes)
        self.run("")

    def close(self):
        self.process.communicate("quit\n")

    def run(self, command, *paths):
        """Returns the output. `pwd`, which sends no request, marks its end."""
        print(command, *(f'"{path}"' for path in paths), "\npwd", file=self.process.stdin, flush=True)
        lines = []
        for line in self.process.stdout:
            if line.startswith("Current directory is"):
                return "".join(lines)
            lines.append(line)
            if "NT_STATUS_" in line:
                break
        raise SystemExit(f"nas: smbclient failed at {command} {paths}:\n{''.join(lines)}")

    def put(self, source, path):
        self.run("put", source, path)

    def get(self, path, target):
        self.run("get", path, target)

    def mkdir(self, path):
        self.run("mkdir", path)

    def rmdir(self, path):
        self.run("rmdir", path)

    def delete(self, path):
        self.run("del", path)

    def list(self, path):
        entries = self.ENTRY.findall(self.run("ls", f"{path}/*"))
        return {name: None if "D" in attributes else int(size) for name, attributes, size in entries if name not in (".", "..")}


class SmbWorkloads(remote.RemoteWorkloads):
    def __init__(self, share, arguments):
        super().__init__(ROWS, arguments, lambda: Client(share), "work")
        self.share = share
        self.folder_files = arguments.folder_files

    def write(self):
        with self.client() as client, self.timed():
            client.put(LOCAL / "large", f"{self.root}/file")
        return self.size / MIB

    def read(self):
        self.drop_caches()
        with self.client() as client, self.timed():
            client.get(f"{self.root}/file", LOCAL / "copy")
        remote.check_copy(LOCAL / "large")
        return self.size / MIB

    def fill(self, folder, count):
        """Creates empty files through a mount, which is much faster than SMB. Returns their names."""
        names = [f"document-{number}.txt" for number in range(count)]
        with self.share.mounted() as top, ThreadPoolExecutor(4) as pool:
            for _ in pool.map(lambda name: os.close(os.open(top / folder / name, os.O_CREAT | os.O_WRONLY, 0o666)), names):
                pass
            fsync(top / folder)
        return names

    def list_large(self):
        self.large_folder = self.new_directory("large")
        names = self.fill(self.large_folder, self.folder_files)
        self.drop_caches()
        with self.client() as client, self.timed():
            found = client.list(self.large_folder)
        check(found == dict.fromkeys(names, 0), "the listing")
        return len(found)

    def create_large(self):
        return self.create_in(self.large_folder)

    def create_huge(self):
        folder = self.new_directory("huge")
        self.fill(folder, self.folder_files * HUGE_FOLDER_FACTOR)
        return self.create_in(folder)

    def parallel_copy(self):
        targets = [f"{self.tree}-{number}" for number in range(CONCURRENT_CLIENTS)]
        copies = self.concurrently(self.copy_tree, targets)
        with self.client() as client:
            check([remote.list_tree(client, target) for target in targets] == copies, "the listing")
        return sum(map(len, copies))


def benchmark(system, arguments):
    """Returns the rate of each row."""
    names = [name for name in with_prerequisites(ROWS, arguments.rows) if not (is_peer(system) and name in OWN_ROWS)]
    with remote.serving(SYSTEMS, system, arguments) as share:
        workloads = SmbWorkloads(share, arguments)
        rates = {}
        for name in names:
            try:
                rates[name] = workloads.measure(name)
            except SystemExit as failure:
                # Samba over CephFS sometimes fails a concurrent `mkdir`. That row is the peers' last, and has no target.
                if not is_peer(system) or name != "parallel-copy":
                    raise
                print(failure, file=sys.stderr)
        return rates


def compare(arguments):
    remote.prepare_local_files(arguments.tree)
    if "write" in with_prerequisites(ROWS, arguments.rows):
        with open(LOCAL / "large", "wb") as file:
            file.writelines(os.urandom(MIB) for _ in range(arguments.size_mib))
    rounds = run_rounds(arguments, lambda system: benchmark(system, arguments))
    ratios = remote.report(ROWS, arguments.rows, rounds)
    if MEAN_ROWS.keys() <= ratios.keys():
        first = [ratios[name] for name in MEAN_ROWS]
        remote.summary_row(f"geometric mean of the first {len(first)} rows", rounds, statistics.geometric_mean(first), MEAN_TARGET)
        remote.summary_row("the worst of them", rounds, min(first), ROW_TARGET)
    report_baseline(rounds, ROWS, arguments.rows)
    report_audit_cost(rounds, arguments.rows)
