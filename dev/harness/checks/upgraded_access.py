"""`scripts/upgrade --access`: an upgrade and the raise of the format level change nothing that any user may do with any path."""

import errno
import json
import os
from contextlib import closing

from harness import file_clients, libnfs
from harness.checks import permissions, samba
from harness.checks.samba import ADDRESS, PASSWORD
from harness.cluster import programs, wait_until

GROUPS = dict(ann=["finance", "payroll"], bob=["finance"], carl=[], dora=["lab"])
# An NFS user who has a home, but no account.
GUEST = dict(uid=1500, gid=1500)
# The owner, group and mode of the directories that no export creates.
PLAIN = {
    "/home": ("root", "root", 0o755),
    "/home/ann": ("ann", "root", 0o700),
    "/home/dora": ("dora", "root", 0o755),
    "/home/guest": ("guest", "root", 0o700),
    "/lab": ("carl", "lab", 0o750),
    "/lab/results": ("dora", "lab", 0o770),
    "/drop": ("root", "payroll", 0o701),
    "/drop/box": ("root", "root", 0o777),
    "/finance/bob": ("bob", "finance", 0o700),
}
DIRECTORIES = [*PLAIN, "/finance", "/finance/payroll", "/finance/board", "/common"]
# A hard link, by which a file of a closed directory is open to everyone.
LINKED, LINK = "/lab/results/file", "/home/dora/link"
EXPORTS = dict(all="/", finance="/finance", board="/finance/board", home="/home", lab="/lab", drop="/drop", common="/common")
# Who must be allowed from the start. Without this, a cluster that refuses everything would pass.
EXPECTED = {
    ("finance", "read", "/finance/file"): ["ann", "bob", "carl"],
    ("finance", "write", "/finance/file"): ["ann", "bob"],
    ("finance", "read", "/finance/payroll/file"): ["ann"],
    ("home", "create", "/home/dora"): ["dora"],
}


class Libnfs:
    """A client like those of `file_clients`, for NFSv3. It mounts on first use, so that a refusal counts for the action."""

    def __init__(self, path, uid, gid):
        self.url = f"nfs://127.0.0.1{path}?nfsport=2049&mountport=2049&uid={uid}&gid={gid}&auto-traverse-mounts=0&dircache=0"
        self.client = None

    def mounted(self):
        self.client = self.client or libnfs.Client(self.url)
        return self.client

    def close(self):
        if self.client:
            self.client.close()

    def list(self, path):
        self.mounted().list(f"/{path}")

    def read(self, path):
        with self.mounted().open(f"/{path}") as file:
            self.client.read_into(file, bytearray(4))

    def write(self, path, data):
        try:
            with self.mounted().handle("nfs_open", f"/{path}".encode(), os.O_WRONLY) as file:
                self.client.write(file, data)
        except FileNotFoundError:
            with self.client.create(f"/{path}"):
                pass

    def delete(self, path):
        self.mounted().delete(f"/{path}")


def create_accounts(cluster):
    """Returns the IDs of each user, and the GID of each group."""
    groups = sorted({group for groups in GROUPS.values() for group in groups})
    for group in groups:
        cluster.cli("group", "create", group)
    for user, own in GROUPS.items():
        cluster.cli("user", "create", user, *(f"--group={group}" for group in own))
    users = {user: json.loads(cluster.cli("--json", "user", "show", user)) for user in GROUPS}
    return dict(users, guest=GUEST), {group: json.loads(cluster.cli("--json", "group", "show", group))["gid"] for group in groups}


def populate(cluster, users, gids):
    def export(name, *options):
        cluster.cli("export", "create", name, EXPORTS[name], "--smb", "--address", ADDRESS, "--nfs", "--clients", "0.0.0.0/0", *options)

    export("finance", "--allow=group:finance=write", "--allow=user:carl=read")
    export("board", "--allow=user:dora=write", "--allow=user:ann=read")
    export("common")
    with cluster.mounted(cluster.directory / "admin") as (mount, _):
        for path in DIRECTORIES:
            os.makedirs(f"{mount}{path}", exist_ok=True)
            (mount / path[1:] / "file").write_text("text")
        for path, (owner, group, mode) in PLAIN.items():
            for name in path, f"{path}/file":
                os.chown(f"{mount}{name}", 0 if owner == "root" else users[owner]["uid"], gids.get(group, 0))
            os.chmod(f"{mount}{path}", mode)
        os.link(f"{mount}{LINKED}", f"{mount}{LINK}")
    closing_payroll = ["--set=group:payroll=write", "--set=owning-group=none", "--remove=group:finance", "--remove=user:carl"]
    cluster.cli("fs", "acl", "/finance/payroll", *closing_payroll)
    cluster.cli("fs", "acl", "/common", "--set=user:bob=none")
    for name in "all", "home", "lab", "drop":
        export(name)
    for user in GROUPS:
        for name in EXPORTS:
            output = cluster.directory / f"{user}-{name}"
            cluster.cli("user", "create", output.name, "--role=client", "--run-as", user, "--export", name, "--output", output)


def is_allowed(action, *arguments):
    error = file_clients.attempt(action, *arguments).error
    # libnfs reports some refusals only in its message.
    if error and not isinstance(error, PermissionError) and not (error.errno == errno.EFAULT and "ERR_ACCES" in str(error)):
        raise SystemExit(f"upgrade: {action}{arguments} was neither allowed nor refused: {error}")
    return not error


def try_everything(client, root):
    """Yields each action and path below the root of an export, with whether it is allowed."""

    def create(path):
        client.write(path, b"text")
        client.delete(path)

    def relative(path):
        return path.removeprefix(root).lstrip("/")

    for path in [path for path in DIRECTORIES if path.startswith(root)]:
        yield "list", path, is_allowed(client.list, relative(path))
        yield "create", path, is_allowed(create, relative(f"{path}/new"))
    for path in [path for path in [LINK, *(f"{directory}/file" for directory in DIRECTORIES)] if path.startswith(root)]:
        yield "read", path, is_allowed(client.read, relative(path))
        yield "write", path, is_allowed(client.write, relative(path), b"text")


def connect(cluster, protocol, export, user, ids):
    if protocol == "mount":
        return file_clients.mounted(cluster.directory / f"{user}-{export}", cluster.environment)
    if protocol == "nfs":
        return closing(Libnfs(EXPORTS[export], ids["uid"], ids["gid"]))
    from harness.smb_client import Smbprotocol

    return closing(Smbprotocol(ADDRESS, export, user, PASSWORD))


def survey(cluster, users, protocols=("mount", "nfs", "smb")):
    """Returns whether each combination of protocol, user, export, action and path is allowed."""
    wait_until(lambda: samba.smbclient(f"ann%{PASSWORD}", "home", "ls"), "the SMB server", interval=1)
    verdicts = {}
    for protocol in protocols:
        for user in users if protocol == "nfs" else GROUPS:
            for export, root in EXPORTS.items():
                with connect(cluster, protocol, export, user, users[user]) as client:
                    verdicts |= {(protocol, user, export, action, path): verdict for action, path, verdict in try_everything(client, root)}
    return verdicts


def is_unchanged(stage, before, after):
    changed = [cell for cell in after if after[cell] != before[cell]]
    for cell in changed:
        print("GAINED" if after[cell] else "LOST", *cell)
    print(f"{stage}: {sum(after.values())} of {len(after)} actions are allowed, and {len(changed)} have changed", flush=True)
    return not changed


def check(earlier, level):
    """Upgrades one node from the programs in the directory `earlier`, and raises it to `level`. Prints every difference."""
    permissions.require_programs(["smbprotocol"], ["local"])
    current = programs()
    os.umask(0o022)
    os.environ["HOLDFAST_PROGRAMS"] = str(earlier)
    with samba.node() as cluster:
        users, gids = create_accounts(cluster)
        populate(cluster, users, gids)
        before = survey(cluster, users)
        expected = {cell: cell[1] in EXPECTED[cell[2:]] for cell in before if cell[2:] in EXPECTED}
        passed = is_unchanged("the previous release", before | expected, before)

        cluster.stop()
        os.environ["HOLDFAST_PROGRAMS"] = str(current)
        cluster.daemons[0] = cluster.launch(1)
        passed &= is_unchanged("after the upgrade", before, survey(cluster, users))
        cluster.cli("cluster", "upgrade", "--to", str(level))
        passed &= is_unchanged("after the raise", before, survey(cluster, users))
        os.environ["HOLDFAST_PROGRAMS"] = str(earlier)
        return is_unchanged("mounts of the previous release", before, survey(cluster, users, ["mount"])) and passed
