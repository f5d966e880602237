"""SMB and NFS servers over the file systems of `systems`, in the namespaces that it has prepared.

Each is a context manager that starts the servers in a directory. The NFS servers yield a URL for libnfs, and the SMB servers a Share.
"""

import os
import signal
import socket
import subprocess
import tempfile
from collections import namedtuple
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path

from harness import systems
from harness.cluster import Cluster, run, wait_until
from harness.systems import ADDRESS

NAME = "bench"
NFS_PORT = 2049
NFS_SETTINGS = f'[nfs]\nlisten = "0.0.0.0:{NFS_PORT}"\n'
SMB_PORT = 445
FLOATING_ADDRESS = "192.0.2.51"
PASSWORD = "Long pass word 1"
GANESHA_CONFIG = """
NFS_CORE_PARAM {{ Protocols = 3, 4; Enable_NLM = false; Enable_RQUOTA = false; Mount_Path_Pseudo = true; }}
NFSv4 {{ Graceless = true; RecoveryRoot = "{work}"; Only_Numeric_Owners = true; }}
EXPORT {{ Export_Id = 1; Path = "{path}"; Pseudo = /{name}; Protocols = 3, 4; Access_Type = RW; Squash = None; FSAL {{ {backend} }} }}
"""
# Like Holdfast's server, it keeps its state in memory, requires signing, and stores streams and Windows ACLs.
SAMBA_CONFIG = """[global]
private dir = {state}
state directory = {state}
cache directory = {state}
lock directory = {state}
pid directory = {state}
ncalrpc dir = {state}/ncalrpc
log file = {state}/log
disable netbios = yes
load printers = no
server signing = mandatory
map archive = no
vfs objects = fruit streams_xattr acl_xattr
fruit:metadata = stream
acl_xattr:ignore system acls = yes
[{name}]
path = {path}
read only = no
"""

# `mounted` returns a context manager that yields the share's directory in a new mount, which bypasses Samba.
Share = namedtuple("Share", "host user mounted")


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex((ADDRESS, port)) == 0


def serving_cluster(work):
    """The nodes share one network namespace, so only the first serves clients."""
    return Cluster(work, first_settings=NFS_SETTINGS)


def create_nfs_export(cluster, name, server, clients):
    """Returns its URL on the node whose address is `server`."""
    cluster.cli("fs", "mkdir", f"/{name}")
    cluster.cli("export", "create", name, f"/{name}", "--nfs", "--clients", clients, "--no-root-squash")
    return f"nfs://{server}/{name}?nfsport={NFS_PORT}&mountport={NFS_PORT}"


@contextmanager
def holdfast_nfs(work, file_audit=True):
    cluster = serving_cluster(work)
    with systems.running(cluster, file_audit):
        yield create_nfs_export(cluster, NAME, ADDRESS, f"{ADDRESS}/32")


@contextmanager
def ganesha(work, path, backend):
    config = work / "ganesha.conf"
    config.write_text(GANESHA_CONFIG.format(work=work, path=path, backend=backend, name=NAME))
    log = work / "ganesha.log"
    log.touch()
    # Ganesha serves version 3 only if it can register.
    daemons = [subprocess.Popen(["rpcbind", "-f"])]
    try:
        wait_until(lambda: is_listening(111), "rpcbind")
        daemons.append(subprocess.Popen(["ganesha.nfsd", "-F", "-f", config, "-L", log, "-p", work / "ganesha.pid"]))
        wait_until(lambda: "NFS SERVER INITIALIZED" in log.read_text() or daemons[-1].poll() is not None, "Ganesha")
        if not is_listening(NFS_PORT):
            raise SystemExit(f"Ganesha did not start:\n{log.read_text()}")
        yield f"nfs://{ADDRESS}/{NAME}"
    finally:
        for daemon in daemons:
            daemon.kill()
            daemon.wait()


@contextmanager
def ganesha_glusterfs(work):
    run(["mount", "-t", "tmpfs", "tmpfs", "/var/log/ganesha"])
    with systems.glusterfs(work), ganesha(work, "/", f'Name = GLUSTER; Hostname = "{ADDRESS}"; Volume = bench;') as url:
        yield url


def ganesha_local(work):
    """Exports a local directory, which has no replicas."""
    (work / "export").mkdir()
    return ganesha(work, work / "export", "Name = VFS;")


@contextmanager
def share_directory(command, work):
    with systems.Mount(command, work / f"mnt-{os.urandom(4).hex()}") as mount:
        yield mount.path / NAME


def create_share(cluster, interface):
    """Follows docs/smb.md, and returns the name of the share's user."""
    Path("/run/samba").mkdir(exist_ok=True)
    password = cluster.directory / "password"
    password.touch(0o600)
    password.write_text(PASSWORD)
    cluster.cli("address", "create", f"{FLOATING_ADDRESS}/24", "--interface", interface)
    cluster.cli("group", "create", "finance")
    cluster.cli("user", "create", "ann", "--group", "finance", "--password-file", password)
    cluster.cli("export", "create", NAME, f"/{NAME}", "--smb", "--address", FLOATING_ADDRESS, "--allow", "group:finance=write")
    return "ann"


@contextmanager
def holdfast_smb(work, file_audit=True):
    cluster = serving_cluster(work)
    with systems.running(cluster, file_audit) as program:
        yield Share(FLOATING_ADDRESS, create_share(cluster, systems.INTERFACE), lambda: share_directory([*program, "mount"], work))


@contextmanager
def samba(work, path, mounted):
    # An unprivileged account that every Debian system has.
    user = "daemon"
    work.chmod(0o755)
    path.mkdir()
    path.chmod(0o777)
    config = work / "smb.conf"
    config.write_text(SAMBA_CONFIG.format(state=tempfile.mkdtemp(dir="/run"), name=NAME, path=path))
    subprocess.run(["smbpasswd", "-c", config, "-sa", user], input=f"{PASSWORD}\n" * 2, text=True, stdout=subprocess.DEVNULL, check=True)
    daemon = subprocess.Popen(["smbd", "--foreground", "--no-process-group", "-s", config], stdin=subprocess.DEVNULL, process_group=0)
    try:
        wait_until(lambda: is_listening(SMB_PORT), "Samba")
        yield Share(ADDRESS, user, mounted)
    finally:
        kill_group(daemon)


def kill_group(leader):
    """Also waits for the leader's children, which keep a mount busy. As the first process of its namespace, this one inherits them."""
    os.killpg(leader.pid, signal.SIGKILL)
    leader.wait()
    with suppress(ChildProcessError):
        while True:
            os.waitpid(-leader.pid, 0)


@contextmanager
def samba_over(system, work):
    with system(work) as command, share_directory(command, work) as path:
        with samba(work, path, lambda: share_directory(command, work)) as share:
            yield share


def samba_glusterfs(work):
    return samba_over(systems.glusterfs, work)


def samba_cephfs(work):
    return samba_over(systems.cephfs, work)


def samba_local(work):
    """Shares a local directory, which has no replicas."""
    return samba(work, work / NAME, lambda: nullcontext(work / NAME))
