"""The rows of `scripts/conformance --permissions` for readers who try to write, and for users whose access is withdrawn."""

import itertools
import struct
import subprocess
from contextlib import ExitStack, closing

from harness.cluster import stop, wait_until
from harness.file_clients import EDITED, ORIGINAL, Smbclient, attempt

# MS-FSCC, section 2.4, and MS-SMB2, section 2.2.13.
BASIC, LINK, DISPOSITION, FULL_EA, END_OF_FILE = 4, 11, 13, 15, 20
SUPERSEDE, OPEN, OVERWRITE = 0, 1, 4
WRITE_DATA, APPEND_DATA, WRITE_EA, WRITE_ATTRIBUTES, DELETE, MAXIMUM_ALLOWED = 0x2, 0x4, 0x10, 0x100, 0x10000, 0x2000000
HIDDEN = 0x2
YEAR_2001 = 126_227_808_000_000_000
# Samba ignores the file system's refusal of these, so it reports success if the file's ACL allows them.
UNREPORTED = {("former-writer", "set-attributes"), ("former-writer", "delete-stream")}


def smb_changes(client, folder):
    """Returns the ways to change something in a folder over SMB, by name. They work on a file of that name, with a stream `old`."""

    def write(access, disposition=OPEN):
        def change(path):
            with client.opened(path, access, disposition) as file:
                file.write(EDITED, file.end_of_file)

        return change

    link = f"{folder}\\linked".encode("utf-16-le")
    return {
        "create": lambda path: client.write(f"{path}-new", EDITED),
        "mkdir": lambda path: client.mkdir(f"{path}-new"),
        "overwrite": write(WRITE_DATA, OVERWRITE),
        "supersede": write(WRITE_DATA, SUPERSEDE),
        "append": write(APPEND_DATA),
        "write-with-maximum-allowed": write(MAXIMUM_ALLOWED),
        "truncate": lambda path: client.set_information(path, WRITE_DATA, END_OF_FILE, bytes(8)),
        "rename": lambda path: client.rename(path, f"{path}-new"),
        "link": lambda path: client.set_information(path, MAXIMUM_ALLOWED, LINK, struct.pack("<16xI", len(link)) + link),
        "delete-on-close": client.delete,
        "delete": lambda path: client.set_information(path, DELETE, DISPOSITION, b"\1"),
        "set-attributes": lambda path: client.set_information(path, WRITE_ATTRIBUTES, BASIC, struct.pack("<32xI4x", HIDDEN)),
        "set-time": lambda path: client.set_information(path, WRITE_ATTRIBUTES, BASIC, struct.pack("<16xQ16x", YEAR_2001)),
        "set-extended-attribute": lambda path: client.set_information(path, WRITE_EA, FULL_EA, struct.pack("<5xBH", 1, 2) + b"a\0bc"),
        "set-acl": client.publish,
        "create-stream": lambda path: client.write(f"{path}:new", EDITED),
        "overwrite-stream": lambda path: client.write(f"{path}:old", EDITED),
        "delete-stream": lambda path: client.delete(f"{path}:old"),
    }


def prepare_smb_changes(trial, folder):
    owner = trial.clients["smbprotocol"]["owner"]
    owner.mkdir(folder)
    for name in smb_changes(owner, folder):
        owner.write(f"{folder}/{name}", ORIGINAL)
        owner.write(f"{folder}/{name}:old", ORIGINAL)


def check_smb_changes(trial, role, folder, is_allowed):
    """The listing has each file's change time, so it shows any change."""

    def listing():
        return trial.cluster.cli("--json", "fs", "ls", "-l", trial.absolute(folder))

    for name, change in smb_changes(trial.clients["smbprotocol"][role], folder).items():
        before = listing()
        error = attempt(change, f"{folder}/{name}").error
        if (folder, name) in UNREPORTED:
            error = error or PermissionError()
        effect = "no change" if listing() == before else "a change"
        trial.judge(f"{folder}, {name} over SMB", is_allowed, error, effect, "no change", "a change")


def check_nested_list(trial):
    """The owner of a folder still reaches it through the share above, after a list of its own has shut the owner out."""
    owner, colleague = trial.smb(Smbclient, "owner"), trial.department.users["colleague"]
    owner.mkdir("nested")
    trial.cluster.cli("export", "create", f"{trial.department.share}-nested", trial.absolute("nested"), f"--allow=user:{colleague}=write")
    before = trial.acl("nested")
    error = attempt(owner.publish, "nested").error
    trial.judge("an unlisted owner changes the ACL of a nested export", False, error, trial.acl("nested"), before, None)
    names = notifications(trial, owner, "nested/secret")
    trial.record("an unlisted user watches the share above", f"the user was told {names!r}" if "secret" in names else None)


def notifications(trial, watcher, path):
    """Returns what a client that watches the whole share is told while the colleague creates a file."""
    colleague, log, numbers = trial.smb(Smbclient, "colleague"), trial.cluster.directory / "notifications", itertools.count()

    def is_told_of(name):
        colleague.write(f"{name}-{next(numbers)}", ORIGINAL)
        return name in log.read_text()

    with open(log, "w") as file:
        process = subprocess.Popen(["stdbuf", "-oL", "smbclient", *watcher.arguments, "-c", "notify \\"], stdout=file)
    try:
        wait_until(lambda: is_told_of("earlier"), "a notification", interval=0.5)
        colleague.write(path, ORIGINAL)
        wait_until(lambda: is_told_of("later"), "a notification", interval=0.5)
    finally:
        stop([process])
    return log.read_text()


def check_closed_folder(trial):
    """`fs acl` must also end the access of a file that is open over SMB."""
    owner = trial.clients["smbprotocol"]["owner"]
    owner.mkdir("closed")
    owner.write("closed/file", ORIGINAL)
    with closing(trial.smb(type(owner), "colleague")) as colleague, colleague.held("closed/file", is_writing=True) as write:
        trial.cluster.cli("fs", "acl", trial.absolute("closed"), f"--only=user:{trial.department.users['owner']}=write")
        attempt(write)
    trial.record("an open file in a closed folder", None if trial.content("closed/file") == ORIGINAL else "it was written")


def hold_files(trial, stack, role, paths, is_writing):
    """Opens a file through each protocol that can keep it open. Returns a function for each, which writes or reads it."""
    clients = {protocol: clients[role] for protocol, clients in trial.clients.items() if protocol != "smbclient"}
    if "smbprotocol" in clients:
        # The server ends a connection that has an open file. The user's other one stays, and must be refused too.
        clients["smbprotocol"] = stack.enter_context(closing(trial.smb(type(clients["smbprotocol"]), role)))
    return {protocol: stack.enter_context(client.held(paths[protocol], is_writing)) for protocol, client in clients.items()}


def check_withdrawal(trial, role, remaining_role, option):
    """Narrows the access list with `option`, after which the user in `role` must have the table's row for `remaining_role`."""
    folder, is_writing = f"{role}-to-{remaining_role}", remaining_role == "reader"
    held = {protocol: f"{folder}/{protocol}-held" for protocol in trial.clients}
    with ExitStack() as stack:
        uses = hold_files(trial, stack, role, held, is_writing)
        trial.cluster.cli("export", "update", trial.department.share, option)
        for protocol, use in uses.items():
            result = attempt(use)
            has_effect = trial.content(held[protocol]) != ORIGINAL or result.value
            trial.record(f"{folder}, a file that is open through {protocol}", str(result) if has_effect or not result.error else None)
    for protocol, clients in trial.clients.items():
        path = f"{folder}/{protocol}"
        trial.check_row(f"{folder}, connected before through {protocol}", clients[role], remaining_role, path, trial.acl(path))


def check(trial):
    """The owner's files let the owner do everything, so only the access list refuses."""
    users, owner = trial.department.users, trial.smb(Smbclient, "owner")
    for folder in "owner-to-reader", "owner-to-outsider", "reader-to-outsider":
        owner.mkdir(folder)
        for protocol in trial.clients:
            owner.write(f"{folder}/{protocol}", ORIGINAL)
            owner.write(f"{folder}/{protocol}-held", ORIGINAL)
    check_nested_list(trial)
    has_smb = "smbprotocol" in trial.clients
    if has_smb:
        check_closed_folder(trial)
        for folder in "writer", "reader", "former-writer":
            prepare_smb_changes(trial, folder)
        check_smb_changes(trial, "owner", "writer", is_allowed=True)
        check_smb_changes(trial, "reader", "reader", is_allowed=False)
    check_withdrawal(trial, "owner", "reader", f"--allow=user:{users['owner']}=read")
    if has_smb:
        check_smb_changes(trial, "owner", "former-writer", is_allowed=False)
    check_withdrawal(trial, "owner", "outsider", f"--allow=user:{users['owner']}=none")
    check_withdrawal(trial, "reader", "outsider", f"--disallow=user:{users['reader']}")
