"""`scripts/conformance --permissions`: one table must hold for files that are created through any protocol and used through any other."""

import json
import os
import re
import shutil
import subprocess
import sys
import sysconfig
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, replace

from harness import file_clients, guest
from harness.checks import samba, windows_server, withdrawal
from harness.checks.samba import ADDRESS, FIRST_DOMAIN_ID, PASSWORD
from harness.cluster import cache, wait_until
from harness.file_clients import EDITED, ORIGINAL, attempt

ACTIONS = ["read", "edit", "create", "rename", "delete", "change-permissions"]
ROWS = {
    "owner": "    yes  yes  yes  yes  yes  yes",
    "colleague": "yes  yes  yes  yes  yes  no",
    "partner": "  yes  yes  yes  yes  yes  no",
    "reader": "   yes  no   no   no   no   no",
    "outsider": " no   no   no   no   no   no",
}
TABLE = {role: {action: word == "yes" for action, word in zip(ACTIONS, row.split(), strict=True)} for role, row in ROWS.items()}
PROTOCOLS = ["smbclient", "smbprotocol", "nfs3", "nfs4.2", "mount"]
ACCOUNTS = ["local", "domain"]
EXIT_NOT_FOUND = 3
LOCAL_SID = "S-1-5-21-1752132708-1717662580-1936548352"
# MS-DTYP, section 2.4.3, and MS-SMB2, section 2.2.13.1.
READ_DATA, WRITE_DATA, DELETE_CHILD, DELETE, WRITE_DAC, INHERIT_ONLY = 0x1, 0x2, 0x40, 0x10000, 0x40000, 0x8


@dataclass
class Department:
    """A share that its groups may write, and the reader may read. `users` and `groups` map roles to names."""

    accounts: str
    share: str
    users: dict
    groups: dict
    samba_tool: object = None


LOCAL = Department(
    "local", "finance", dict(owner="ann", colleague="bob", reader="carl", outsider="dora"), dict(owner="finance", colleague="finance")
)
DOMAIN = Department(
    "domain",
    "sales",
    dict(owner=r"OFFICE\erin", colleague=r"OFFICE\fred", partner=r"OFFICE\ivan", reader=r"OFFICE\gina", outsider=r"OFFICE\hugo"),
    dict(owner=r"OFFICE\sales", colleague=r"OFFICE\sales", partner="partners"),
)


def fault(is_allowed, error, found, before, after):
    """Returns what is wrong with an action that, if allowed, turns `before` into `after`. The effect counts first, then the report."""
    expected = after if is_allowed else before
    if found != expected:
        return f"found {found!r} instead of {expected!r}; the client reported {error or 'success'}"
    if is_allowed and error:
        return f"it took effect, but the client reported {error}"
    if not is_allowed and not isinstance(error, PermissionError):
        return f"it had no effect, but the client reported {error or 'success'} instead of a refusal"
    return None


def granted(descriptor, sids):
    """Returns the rights that the output of `smbcacls --numeric` gives to a token. The first entry that mentions a right decides it."""
    allowed = denied = 0
    for sid, kind, flags, mask in re.findall(r"^ACL:(S-[\d-]+):(\d)/(\w+)/(\w+)$", descriptor, re.MULTILINE):
        if sid not in sids or int(flags, 0) & INHERIT_ONLY:
            continue
        if kind == "0":
            allowed |= int(mask, 0) & ~denied
        else:
            denied |= int(mask, 0)
    return allowed


def displayed_row(file, folder):
    """Returns a row of the table from the rights on a file and on its folder."""
    removal = file & DELETE or folder & DELETE_CHILD
    return dict(zip(ACTIONS, map(bool, [file & READ_DATA, file & WRITE_DATA, folder & WRITE_DATA, removal, removal, file & WRITE_DAC])))


def sid(number, is_group, domain_sid):
    """Returns the SID for a UID or GID."""
    return f"{domain_sid}-{number - FIRST_DOMAIN_ID}" if number >= FIRST_DOMAIN_ID else f"{LOCAL_SID}-{1000 + 2 * number + is_group}"


class Trial:
    """Checks one department's share. Effects are observed as the admin, through none of the protocols under test."""

    def __init__(self, cluster, department, protocols):
        self.cluster = cluster
        self.department = department
        self.protocols = protocols
        self.accounts = {role: self.json("user", "show", name) for role, name in department.users.items()}
        self.clients = {}
        self.checked = self.wrong = 0

    def json(self, *arguments):
        return json.loads(self.cluster.cli("--json", *arguments))

    def absolute(self, path):
        return f"/{self.department.share}/{path}"

    def content(self, path):
        """Returns None for a missing file."""
        result = subprocess.run(self.cluster.command("fs", "cat", self.absolute(path)), env=self.cluster.environment, capture_output=True)
        if result.returncode not in (0, EXIT_NOT_FOUND):
            raise SystemExit(f"cannot read {path}: {result.stderr.decode()}")
        return result.stdout if result.returncode == 0 else None

    def acl(self, path):
        return {entry["who"]: entry["level"] for entry in self.json("fs", "acl", self.absolute(path))["entries"]}

    def record(self, subject, problem):
        self.checked += 1
        if problem:
            self.wrong += 1
            print(f"WRONG {self.department.accounts}, {subject}: {problem}", flush=True)

    def judge(self, subject, *outcome):
        self.record(subject, fault(*outcome))

    def verdicts(self, path, user):
        lines = self.cluster.cli("--json", "fs", "access", path, "--user", user).splitlines()
        return {verdict["action"]: verdict for verdict in map(json.loads, lines)}

    def smb(self, kind, role):
        return kind(ADDRESS, self.department.share, self.department.users[role], PASSWORD)

    def connect(self, stack, protocol, shell):
        """Returns a client for each role, which lasts as long as `stack`."""
        if protocol == "smbclient":
            return {role: self.smb(file_clients.Smbclient, role) for role in self.accounts}
        if protocol == "smbprotocol":
            from harness.smb_client import Smbprotocol

            return {role: stack.enter_context(closing(self.smb(Smbprotocol, role))) for role in self.accounts}
        if protocol == "mount":
            mounts = {role: file_clients.mounted(self.pinned_client(role), self.cluster.environment) for role in self.accounts}
            return {role: stack.enter_context(mount) for role, mount in mounts.items()}
        root = stack.enter_context(shell.mounted(self.department.share, protocol.removeprefix("nfs")))
        return {role: file_clients.Nfs(shell, root, account["uid"], account["gid"]) for role, account in self.accounts.items()}

    def pinned_client(self, role):
        """Returns the directory with the configuration of a new client."""
        user, directory = self.department.users[role], self.cluster.directory / f"{self.department.share}-{role}"
        who = [user] if self.department is LOCAL else [directory.name, "--run-as", user]
        self.cluster.cli("user", "create", *who, "--role", "client", "--export", self.department.share, "--output", directory)
        return directory

    def run(self, shell):
        with ExitStack() as stack:
            for protocol in self.protocols:
                try:
                    self.clients[protocol] = self.connect(stack, protocol, shell)
                except OSError as error:
                    self.record(f"connecting through {protocol}", str(error))
            for creator in self.clients:
                self.check_files_of(creator)
                print(f"{self.department.accounts}, created through {creator}: {self.wrong} of {self.checked} wrong so far", flush=True)
            if "smbprotocol" in self.clients:
                self.check_previous_versions()
            withdrawal.check(self)
        if self.department.samba_tool:
            windows_server.check(self, self.department.samba_tool)
        print(f"{self.department.accounts}: {self.wrong} of {self.checked} checks are wrong", flush=True)
        return self.wrong == 0

    def check_files_of(self, creator):
        """The owner creates a folder, with one file for each protocol and role. So a wrong row does not affect another."""
        owner, folder = self.clients[creator]["owner"], f"by-{creator}"
        rows = {f"{folder}/{protocol}-{role}": (protocol, role) for protocol in self.clients for role in self.accounts}
        sample = f"{folder}/sample"
        try:
            owner.mkdir(folder)
            for path in [sample, *rows]:
                owner.write(path, ORIGINAL)
        except OSError as error:
            return self.record(f"creating files through {creator}", str(error))
        self.check_fs_access(f"created through {creator}, shown by fs access", sample)
        self.check_smbcacls(f"created through {creator}, shown by smbcacls", sample, folder)
        acl = self.acl(sample)
        for path, (protocol, role) in rows.items():
            self.check_row(f"created through {creator}, used through {protocol}", self.clients[protocol][role], role, path, acl)

    def check_row(self, subject, client, role, path, acl):
        def judge(action, error, found, before, after):
            is_allowed = TABLE[role][action]
            self.record(cell(subject, role, action), fault(is_allowed, error, found, before, after))
            return found

        read = attempt(client.read, path)
        judge("read", read.error, read.value, None, ORIGINAL)
        data = judge("edit", attempt(client.write, path, EDITED).error, self.content(path), ORIGINAL, EDITED)
        judge("create", attempt(client.write, f"{path}-new", EDITED).error, self.content(f"{path}-new"), None, EDITED)
        moved = f"{path}-moved"
        error = attempt(client.rename, path, moved).error
        old, new = judge("rename", error, [self.content(path), self.content(moved)], [data, None], [None, data])
        if old is None and new is None:
            return self.record(f"{subject}, {role}", "the file is lost, so the remaining actions were not tried")
        path = moved if old is None else path
        error, found = attempt(client.publish, path).error, self.acl(path)
        # Windows ACLs accumulate, so an allowed change may also raise other entries.
        judge("change-permissions", error, found, acl, {**found, "everyone": "read"})
        judge("delete", attempt(client.delete, path).error, self.content(path), data, None)

    def compare_row(self, subject, role, row, evidence):
        for action in ACTIONS:
            is_right = row.get(action) == TABLE[role][action]
            self.record(cell(subject, role, action), None if is_right else f"it shows otherwise: {evidence(action)}")

    def check_fs_access(self, subject, path):
        for role, name in self.department.users.items():
            verdicts = self.verdicts(self.absolute(path), name)
            self.compare_row(subject, role, {action: verdict["allowed"] for action, verdict in verdicts.items()}, verdicts.get)

    def check_smbcacls(self, subject, path, folder):
        client = self.smb(file_clients.Smbclient, "owner")
        try:
            descriptors = [client.run("smbcacls", name, "--numeric") for name in (path, folder)]
        except OSError as error:
            return self.record(subject, str(error))
        owner, prefix = re.search(r"^OWNER:((\S+)-\d+)$", descriptors[0], re.MULTILINE).groups()
        self.record(subject, None if owner == sid(self.accounts["owner"]["uid"], False, prefix) else f"the owner is {owner}")
        groups = {role: [sid(self.json("group", "show", name)["gid"], True, prefix)] for role, name in self.department.groups.items()}
        evidence = " and, for the folder, ".join(" ".join(text.split()) for text in descriptors)
        for role, account in self.accounts.items():
            # 513 is `users` or Domain Users.
            sids = {"S-1-1-0", "S-1-5-11", "S-1-5-32-545", f"{prefix}-513", sid(account["uid"], False, prefix), *groups.get(role, [])}
            self.compare_row(subject, role, displayed_row(*(granted(text, sids) for text in descriptors)), lambda _: evidence)

    def check_previous_versions(self):
        warning = self.json("export", "show", self.department.share)["smb_warning"]
        error = attempt(self.restore_deleted_folder).error
        if error and warning:
            print(f"NOT CHECKED {self.department.accounts}, Previous Versions: {warning} ({error})", flush=True)
        else:
            self.record("restoring a deleted folder", error and str(error))

    def restore_deleted_folder(self):
        """The colleague deletes a folder, and its owner brings it back. The table holds for the restored files."""
        clients = self.clients["smbprotocol"]
        files = {f"project/{path}": ORIGINAL for path in [*clients, "drafts/plan"]} | {"project/drafts/empty": b"", "project/notes": EDITED}
        folders = ["project", "project/drafts"]
        for folder in folders:
            clients["owner"].mkdir(folder)
        for path, data in files.items():
            clients["owner"].write(path, data)
        earlier = clients["colleague"].versions()
        self.cluster.cli("snapshot", "create", f"{self.department.share}-monday")
        for path in [*files, *reversed(folders)]:
            clients["colleague"].delete(path)
        if "project" in clients["colleague"].list(""):
            raise OSError("the folder was not deleted")
        version = new_version(clients["colleague"], earlier)
        if "project" not in clients["colleague"].list("", version):
            raise OSError(f"{version} does not list the folder")
        # Users look into the folder before they restore it. Samba 4.17 can open its files only once it exists again.
        clients["colleague"].read("project/drafts/plan", version)
        for role, client in clients.items():
            read = attempt(client.read, "project/drafts/plan", version)
            self.record(cell("a previous version", role, "read"), fault(TABLE[role]["read"], read.error, read.value, None, ORIGINAL))
        clients["owner"].restore("project", version)
        for path, data in files.items():
            found = self.content(path)
            self.record(f"restored {path}", None if found == data else f"found {found!r} instead of {data!r}")
        for role, client in clients.items():
            self.check_row("restored, used through smbprotocol", client, role, f"project/{role}", self.acl(f"project/{role}"))


def new_version(client, earlier):
    try:
        return wait_until(lambda: set(client.versions()) - set(earlier), "the previous version", 30, 0.5).pop()
    except SystemExit as timeout:
        # A signal gives a number.
        raise OSError(timeout.code) if isinstance(timeout.code, str) else timeout from None


def cell(subject, role, action):
    return f"{subject}, {role}, {action} (must be {'yes' if TABLE[role][action] else 'no'})"


@contextmanager
def local_accounts(cluster):
    password = cluster.directory / "password"
    password.write_text(PASSWORD)
    cluster.cli("group", "create", LOCAL.groups["owner"])
    for role, name in LOCAL.users.items():
        groups = ["--group", LOCAL.groups[role]] if role in LOCAL.groups else []
        cluster.cli("user", "create", name, *groups, "--password-file", password)
    yield LOCAL


@contextmanager
def domain_accounts(cluster):
    """The colleague belongs to the department only through a nested group, and the partner only through a local one."""
    with samba.controller(cluster.directory) as samba_tool:
        names = {role: name.removeprefix("OFFICE\\") for role, name in DOMAIN.users.items()}
        for name in names.values():
            samba_tool("user", "create", name, PASSWORD)
        for group, members in [("field-sales", names["colleague"]), ("sales", f"{names['owner']},field-sales")]:
            samba_tool("group", "add", group)
            samba_tool("group", "addmembers", group, members)
        cluster.cli(*samba.JOIN)
        cluster.cli("smb", "refresh")
        cluster.cli("group", "create", DOMAIN.groups["partner"])
        cluster.cli("group", "add", DOMAIN.groups["partner"], DOMAIN.users["partner"])
        yield replace(DOMAIN, samba_tool=samba_tool)


def share(cluster, department):
    # QEMU relays the guest's connections from unprivileged ports on loopback.
    nfs = ["--nfs", "--insecure", "--clients", "127.0.0.0/8,192.0.2.0/24"]
    writers = [f"--allow=group:{name}=write" for name in dict.fromkeys(department.groups.values())]
    allow = [*writers, f"--allow=user:{department.users['reader']}=read"]
    cluster.cli("export", "create", department.share, f"/{department.share}", "--smb", "--address", ADDRESS, *nfs, *allow)
    # IPC$ admits every account, so a share that refuses its owner shows as wrong cells instead of a timeout.
    login = f"{department.users['owner']}%{PASSWORD}"
    wait_until(lambda: samba.smbclient(login, "IPC$", "exit"), "the owner's login", interval=1)


def require_programs(protocols, accounts):
    needed = ["smbd", "smbclient", "smbcacls"] + ["samba", "samba-tool", "winbindd"] * ("domain" in accounts)
    missing = [name for name in needed if not shutil.which(name)]
    if "smbprotocol" in protocols:
        environment = cache() / "python-smb"
        sys.path.append(sysconfig.get_path("purelib", "venv", dict(base=environment)))
        missing += ["smbprotocol"] * (not (environment / "whole").exists())
    if missing:
        raise SystemExit(f"conformance: missing {', '.join(missing)}: run scripts/setup --smb")


def check(protocols, accounts):
    """Prints every wrong cell. Returns whether there is none."""
    protocols = [protocol for protocol in PROTOCOLS if protocol in protocols]
    require_programs(protocols, accounts)
    prepared = guest.prepare() if any(protocol.startswith("nfs") for protocol in protocols) else None
    os.umask(0o022)
    passed = True
    with samba.node() as cluster, ExitStack() as stack:
        shell = prepared and stack.enter_context(file_clients.booted(prepared, cluster.directory))
        # Local accounts come first, because joining a domain changes their logins.
        for kind, create in zip(ACCOUNTS, [local_accounts, domain_accounts]):
            if kind in accounts:
                with create(cluster) as department:
                    share(cluster, department)
                    passed &= Trial(cluster, department, protocols).run(shell)
        if not passed:
            samba.print_log(cluster)
    return passed
