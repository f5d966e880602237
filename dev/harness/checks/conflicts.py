"""The two sides of a conflict. Each runs as a program: `conflicts.py holder|rival DIRECTORY ...`.

The holder makes changes without `fsync`, and pauses its mount at once. The rival, on another mount, then changes the same
files. It touches only those whose change has not reached the cluster, so neither side overwrites what it could have seen, and
both versions must be kept.
"""

import json
import os
import random
import signal
import sys
from contextlib import suppress
from pathlib import Path

# The files, each named after what the holder does to it. The first two stay open, and `large` bypasses the change log.
OPEN = ["large", "buffered"]
CONFLICTS = [*OPEN, "created", "changed", "replaced", "removed", "deleted"]
ORPHANS = ["gone/created"]
# The rival has no version of these. It removes the first, and the directory of the second.
GONE = ["deleted", "gone/created"]
OLD = b"old"


def content(directory, name, side):
    """Returns data that no other file has. The holder's covers the rival's, so a conflict copy equals it."""
    length = 3 << 19 if (name, side) == ("large", "holder") else 2000
    return random.Random(f"{directory.parts[-2:]}/{name}/{side}").randbytes(length)


def sync(path):
    file = os.open(path, os.O_RDONLY)
    os.fsync(file)
    os.close(file)


def change(path, data):
    """Makes the holder's change of a file that does not stay open."""
    if path.name == "removed":
        path.unlink()
    elif path.name == "replaced":
        path.with_suffix(".part").write_bytes(data)
        path.with_suffix(".part").replace(path)
    else:
        with open(path, "xb" if path.name == "created" else "r+b") as file:
            file.write(data)


def holder(directory, mount_pid, *names):
    """Prints a line once the mount is paused. Continues at the end of its input, and exits when the log has been replayed."""
    data = {name: content(directory, name, "holder") for name in names}
    (directory / "gone").mkdir(parents=True)
    for name in names:
        if Path(name).name != "created":
            (directory / name).write_bytes(OLD)
    files = {name: os.open(directory / name, os.O_WRONLY) for name in names if name in OPEN}
    sync(directory)
    for name in names:
        if name not in files:
            change(directory / name, data[name])
        elif os.write(files[name], data[name]) < len(data[name]):
            raise SystemExit(f"short write to {name}")
    os.kill(int(mount_pid), signal.SIGSTOP)
    print("paused", flush=True)
    sys.stdin.read()
    # These calls report conflicts and rescues.
    for file in files.values():
        with suppress(OSError):
            os.close(file)
    with suppress(OSError):
        sync(directory)


def has_arrived(path):
    """Returns whether the cluster has any part of the holder's change."""
    before = None if path.name == "created" else OLD
    return (path.read_bytes() if path.exists() else None) != before


def rival(directory, *names):
    """Prints the names for which it has caused a conflict."""
    contested = [name for name in names if not has_arrived(directory / name)]
    # Only an unsent record shows that the holder had a lease. Without one, a buffered write may overwrite ours.
    if set(contested) <= set(OPEN):
        contested = []
    for name in contested:
        path, data = directory / name, content(directory, name, "rival")
        if name == "deleted":
            path.unlink()
        elif name == "gone/created":
            path.parent.rmdir()
        elif name == "replaced":
            path.with_suffix(".rival").write_bytes(data)
            path.with_suffix(".rival").replace(path)
        else:
            path.write_bytes(data)
    sync(directory)
    print(json.dumps(contested))


if __name__ == "__main__":
    {"holder": holder, "rival": rival}[sys.argv[1]](Path(sys.argv[2]), *sys.argv[3:])
