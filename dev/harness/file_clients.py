"""One user's access to one export, through each protocol.

Every client has `mkdir`, `write`, `read`, `rename`, `delete` and `publish`, which lets everyone read a file. Paths are relative to the
export. A refusal raises PermissionError, and any other failure another OSError. All but Smbclient also have `held`, which opens a
file and yields a function that writes or reads it once.
"""

import os
import shlex
import subprocess
import tempfile
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from harness import guest
from harness.cluster import programs, stop, wait_until

ORIGINAL, EDITED = b"the original text", b"edited"
PUBLISHED_MODE = 0o664
EXIT_DENIED = 5
GUEST_SCRIPT = """
stty -echo; umask 022
echo "status 0"
while read -r line; do (eval "$line") </dev/null 2>&1 && status=0 || status=$?; echo; echo "status $status"; done
"""


@dataclass
class Attempt:
    """What a client reported."""

    value: object = None
    error: OSError | None = None


def attempt(action, *arguments):
    try:
        return Attempt(value=action(*arguments))
    except OSError as error:
        return Attempt(error=error)


class Smbclient:
    """Samba's `smbclient` and `smbcacls`."""

    def __init__(self, host, share, login, password):
        self.arguments = ["--configfile=/dev/null", "-U", f"{login}%{password}", f"//{host}/{share}"]

    def run(self, program, *arguments):
        result = subprocess.run([program, *self.arguments, *arguments], capture_output=True, text=True, timeout=120)
        output = result.stdout + result.stderr
        if result.returncode != 0 or "NT_STATUS_" in output:
            raise (PermissionError if "NT_STATUS_ACCESS_DENIED" in output else OSError)(" ".join(output.split()))
        return result.stdout

    def mkdir(self, path):
        self.run("smbclient", "-c", f"mkdir {path}")

    def write(self, path, data):
        with tempfile.NamedTemporaryFile(buffering=0) as file:
            file.write(data)
            self.run("smbclient", "-c", f"put {file.name} {path}")

    def read(self, path):
        with tempfile.NamedTemporaryFile() as file:
            self.run("smbclient", "-c", f"get {path} {file.name}")
            return file.read()

    def rename(self, path, target):
        self.run("smbclient", "-c", f"rename {path} {target}")

    def delete(self, path):
        self.run("smbclient", "-c", f"del {path}")

    def publish(self, path):
        self.run("smbcacls", path, "--numeric", "--add", "ACL:S-1-1-0:0/0/0x001200a9")


class Guest:
    """A shell in a Linux guest."""

    def __init__(self, qemu):
        self.qemu = qemu
        self.answer()

    def run(self, command):
        print(command, file=self.qemu.stdin, flush=True)
        return self.answer()

    def answer(self):
        output = ""
        for line in self.qemu.stdout:
            if line == "status 0\n":
                return output.removesuffix("\n")
            if line.startswith("status "):
                is_refusal = "Permission denied" in output or "Operation not permitted" in output
                raise (PermissionError if is_refusal else OSError)(" ".join(output.split()))
            output += line
        raise SystemExit(f"the guest has stopped:\n{output}")

    @contextmanager
    def mounted(self, export, version):
        """Yields the mount point of an export of the node that listens on the host's port 2049."""
        path = f"/mnt/{export}-{version}"
        options = "vers=3,nolock,proto=tcp,port=2049,mountproto=tcp,mountport=2049" if version == "3" else f"vers={version}"
        self.run(f"mkdir {path} && mount.nfs {guest.HOST}:/{export} {path} -o {options},retry=0")
        yield path
        self.run(f"umount {path}")


@contextmanager
def booted(prepared, work):
    """Yields a running guest. `prepared` is the result of `guest.prepare`."""
    # BusyBox's setpriv cannot change the user.
    with guest.running(prepared, work, GUEST_SCRIPT, [Path("/usr/bin/setpriv")], {}, timeout=3600) as qemu:
        yield Guest(qemu)


class Nfs:
    """Linux's NFS client. It asserts no supplementary groups, so the cluster must add those of the account."""

    def __init__(self, shell, root, uid, gid):
        self.shell = shell
        self.root = root
        self.prefix = f"/sbin/setpriv --reuid {uid} --regid {gid} --clear-groups"

    def run(self, command):
        return self.shell.run(f"{self.prefix} {command}")

    def mkdir(self, path):
        self.run(f"mkdir {self.root}/{path}")

    def write(self, path, data):
        self.run("sh -c " + shlex.quote(f"printf %s {shlex.quote(data.decode())} > {self.root}/{path}"))

    def read(self, path):
        return self.run(f"cat {self.root}/{path}").encode()

    def rename(self, path, target):
        self.run(f"mv {self.root}/{path} {self.root}/{target}")

    def delete(self, path):
        self.run(f"unlink {self.root}/{path}")

    def publish(self, path):
        self.run(f"chmod {PUBLISHED_MODE:o} {self.root}/{path}")

    @contextmanager
    def held(self, path, is_writing):
        fifo = f"/fifo-{os.urandom(4).hex()}"
        mode, use = ("<>", f"printf {EDITED.decode()} | dd conv=fsync >&3") if is_writing else ("<", "cat <&3")
        script = f"exec 3{mode}{self.root}/{path}; echo >{fifo}-open; read go <{fifo}-use; {use}; s=$?; exec 3<&-; echo $s >{fifo}-status"
        self.shell.run(f"mkfifo -m 666 {fifo}-open {fifo}-use {fifo}-status")
        self.run(f"sh -c {shlex.quote(script)} >{fifo}-output 2>&1 & timeout 60 cat {fifo}-open")
        yield lambda: self.shell.run(f"echo >{fifo}-use; read s <{fifo}-status; cat {fifo}-output; exit $s").encode()


class Mount:
    """`holdfast mount` by a client that is pinned to an account. If it could not mount, each action fails with that error."""

    def __init__(self, root, error):
        self.root = root
        self.error = error

    def path(self, path):
        if self.error:
            raise self.error
        return self.root / path

    def mkdir(self, path):
        self.path(path).mkdir()

    def write(self, path, data):
        self.path(path).write_bytes(data)

    def read(self, path):
        return self.path(path).read_bytes()

    def list(self, path):
        return os.listdir(self.path(path))

    def rename(self, path, target):
        self.path(path).rename(self.path(target))

    def delete(self, path):
        self.path(path).unlink()

    def publish(self, path):
        os.chmod(self.path(path), PUBLISHED_MODE)

    @contextmanager
    def held(self, path, is_writing):
        file = os.open(self.path(path), os.O_WRONLY | os.O_SYNC if is_writing else os.O_RDONLY)
        try:
            yield lambda: os.write(file, EDITED) if is_writing else os.read(file, len(ORIGINAL))
        finally:
            with suppress(OSError):
                os.close(file)


@contextmanager
def mounted(directory, environment):
    """Yields the Mount of the client whose configuration `user create --output` has saved in `directory`."""
    root, log = directory / "mnt", directory / "log"
    root.mkdir(exist_ok=True)
    command = [programs() / "holdfast", "--config", directory / "config.toml", "mount", "--rescue-dir", directory / "rescue", root]
    with open(log, "w") as file:
        process = subprocess.Popen(command, env=environment, stdout=file, stderr=file)
    try:
        wait_until(lambda: process.poll() is not None or root.is_mount(), "the mount")
        kind = PermissionError if process.returncode == EXIT_DENIED else OSError
        yield Mount(root, None if process.returncode is None else kind(f"cannot mount: {log.read_text().strip()}"))
    finally:
        stop([process])
