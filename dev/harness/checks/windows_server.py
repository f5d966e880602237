"""The rows of `scripts/conformance --permissions` that need a domain: the ACLs of a Windows server, and hostile user names."""

import re
from pathlib import Path

from harness.checks import samba
from harness.checks.samba import ADDRESS, PASSWORD
from harness.cluster import wait_until
from harness.file_clients import EDITED, ORIGINAL, Smbclient, attempt

SHARE = "moved"
FOREIGN = "S-1-5-21-9-9-9-1000"
# Each DACL in SDDL, with the users who may then read, and those who may write. Erin is in `sales`, and Hugo is not.
ACLS = {
    "default": (
        "PAI(A;OICI;0x1f01ff;;;SY)(A;OICI;0x1f01ff;;;BA)(A;OICIIO;GA;;;CO)(A;OICI;0x1200a9;;;BU)(A;CI;0x4;;;BU)(A;CIIO;0x2;;;BU)",
        ["erin", "hugo"],
        [],
    ),
    "empty": ("", [], []),
    "empty-and-protected": ("P", [], []),
    "deleted-allowed": ("(A;OICI;0x1f01ff;;;{deleted})(A;OICI;0x1200a9;;;{sales})", ["erin"], []),
    "deleted-denied": ("(D;OICI;0x1f01ff;;;{deleted})(A;OICI;0x1301bf;;;{sales})", ["erin"], ["erin"]),
    "foreign-allowed": ("(A;OICI;0x1f01ff;;;{foreign})(A;OICI;0x1200a9;;;{sales})", ["erin"], []),
    "foreign-denied": ("(D;OICI;0x116;;;{foreign})(A;OICI;0x1301bf;;;{sales})", ["erin"], []),
}
HOSTILE_NAMES = ["a'&id&'", "b`id`", "c$(id)", "d'$(id)'", "e & id #", "-n %U%m"]


def client(user):
    return Smbclient(ADDRESS, SHARE, f"OFFICE\\{user}", PASSWORD)


def check_acls(trial, samba_tool):
    """Sets each ACL as robocopy does: as a Domain Admin, on a file that has inherited wider permissions. Its owner is deleted."""

    def sid(kind, name):
        return re.search(r"objectSid: (\S+)", samba_tool(kind, "show", name))[1]

    def set_acl(path, dacl):
        descriptor = f"O:{{owner}}G:{{sales}}D:{dacl}".format(**sids)
        return attempt(admin.run, "smbcacls", path, "--sddl", "--domain-sid", sids["sales"].rpartition("-")[0], "--set", descriptor).error

    samba_tool("group", "add", "recent")
    sids = dict(sales=sid("group", "sales"), recent=sid("group", "recent"), foreign=FOREIGN)
    for name in "deleted", "owner":
        samba_tool("user", "create", name, PASSWORD)
        sids[name] = sid("user", name)
        samba_tool("user", "delete", name)
    admin = client("Administrator")
    for name, (dacl, readers, writers) in ACLS.items():
        admin.mkdir(name)
        admin.write(f"{name}.txt", ORIGINAL)
        error = set_acl(name, dacl) or set_acl(f"{name}.txt", dacl) or attempt(admin.write, f"{name}/file", ORIGINAL).error
        trial.record(f"setting the ACL {name}", error and str(error))
        for path in f"{name}.txt", f"{name}/file":
            for user in "erin", "hugo":
                check_user(trial, path, user, dict(read=user in readers, edit=user in writers))
    admin.mkdir("nothing-inherited")
    set_acl("nothing-inherited", "(A;;0x1301bf;;;BU)")
    client("erin").write("nothing-inherited/file", ORIGINAL)
    check_user(trial, "nothing-inherited/file", "hugo", dict(read=False, edit=False))
    # The cluster does not know this group yet, but must not take it for a deleted account.
    error = set_acl("default.txt", "(D;;0x1f01ff;;;{recent})(A;;0x1301bf;;;{sales})")
    trial.record("denying a new group", None if "INVALID_PARAMETER" in str(error) else f"the client reported {error or 'success'}")


def check_user(trial, path, user, expected):
    """`fs access` stands for NFS and mounts, which do not see the Windows ACL."""
    over_smb = dict(read=not attempt(client(user).read, path).error, edit=not attempt(client(user).write, path, EDITED).error)
    verdicts = trial.verdicts(f"/{SHARE}/{path}", f"OFFICE\\{user}")
    for source, found in ("SMB", over_smb), ("fs access", {action: verdicts[action]["allowed"] for action in expected}):
        trial.record(f"{path}, {user}, by {source}", None if found == expected else f"found {found} instead of {expected}")


def check_hostile_names(trial, samba_tool):
    """The share's `root preexec` passes the user's name through a shell. It must arrive as text, but for what Samba replaces."""
    shares = Path(f"/proc/{samba.server_pid(trial.cluster)}/root/run/samba/shares")
    for name in HOSTILE_NAMES:
        samba_tool("user", "create", f"hostile{name[0]}", PASSWORD)
        samba_tool("user", "rename", f"hostile{name[0]}", f"--samaccountname={name}")
        # The principal name has stayed harmless, so nothing on the way to the server alters it.
        samba.smbclient(f"hostile{name[0]}@{samba.REALM}%{PASSWORD}", SHARE, "exit")
        lines = {line.lower() for file in shares.glob("*.*") for line in file.read_text().splitlines()}
        expected = "user office\\" + re.sub("['`$%]", "_", name.lower())
        trial.record(f"the user name {name}", None if expected in lines else f"the server has recorded {lines}")


def check(trial, samba_tool):
    allow = ["--allow=group:administrators=write", "--allow=group:OFFICE\\Domain Users=write"]
    trial.cluster.cli("export", "create", SHARE, f"/{SHARE}", "--smb", "--address", ADDRESS, "--no-root-squash", *allow)
    wait_until(lambda: samba.smbclient(f"OFFICE\\Administrator%{PASSWORD}", SHARE, "ls"), "the share", interval=1)
    check_acls(trial, samba_tool)
    check_hostile_names(trial, samba_tool)
