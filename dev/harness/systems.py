"""Clustered file systems with three replicas on this machine, in their default configurations.

Each system is a context manager that starts the servers in a directory, and yields the command of a FUSE client that stays in
the foreground, without its mount point. All but Holdfast need private network, mount and process namespaces.
Given hard disks, a system keeps its data on them, and any separate metadata store in the directory.
"""

import json
import signal
import subprocess
import uuid
from contextlib import contextmanager
from pathlib import Path

from harness.cluster import Cluster, programs, run, stop, wait_until
from harness.hard_disks import by_node

# GlusterFS rejects loopback addresses for bricks. This one exists only in the benchmark's own network namespace.
ADDRESS = "192.0.2.1"
INTERFACE = "eth0"
CEPH_SEPARATE_DATABASE = ["--bluestore-block-db-create=true", "--bluestore-block-db-size=2147483648"]
CEPH_CONFIG = """[global]
fsid = {fsid}
mon host = {address}
public addr = {address}
auth cluster required = none
auth service required = none
auth client required = none
osd pool default size = 3
osd crush chooseleaf type = 0
bluestore block size = 10G
run dir = {work}
crash dir = {work}
log file = {work}/$name.log
mon cluster log file = {work}/cluster.log
mon data = {work}/$name
osd data = {work}/$name
mds data = {work}/$name
"""


def prepare_namespaces():
    run(["ip", "link", "set", "lo", "up"])
    # A floating address needs an interface with a link.
    run(["ip", "link", "add", INTERFACE, "up", "type", "veth", "peer", "name", "far"])
    run(["ip", "link", "set", "far", "up"])
    run(["ip", "address", "add", f"{ADDRESS}/24", "dev", INTERFACE])
    run(["mount", "-t", "tmpfs", "tmpfs", "/run"])


def drop_page_cache():
    run(["sync"])
    Path("/proc/sys/vm/drop_caches").write_text("3")


def admin_command(cluster):
    return ["env", f"XDG_CONFIG_HOME={cluster.environment['XDG_CONFIG_HOME']}", programs() / "holdfast", "--quiet"]


@contextmanager
def running(cluster, file_audit):
    """Starts a Holdfast cluster, and yields the command of its admin's CLI."""
    try:
        cluster.bootstrap()
        if not cluster.volumes:
            # The benchmarks assume that the machine's own disk is an SSD. A virtual one reports that it rotates.
            for number in range(1, cluster.nodes + 1):
                cluster.cli("disk", "add", str(cluster.node(number) / "volume"), "--class", "ssd", node=number)
        if not file_audit:
            cluster.cli("audit", "--files", "--set-size", "0")
        wait_until(lambda: has_copied_metadata(cluster), "the copies of the metadata")
        yield admin_command(cluster)
    finally:
        cluster.stop()


def has_copied_metadata(cluster):
    """The first copies are written once, in a new cluster's first seconds. A baseline may not keep any."""
    survival = json.loads(cluster.cli("--json", "cluster", "status"))["survival"] or {"metadata_copies": 0}
    return survival.get("metadata_copies", 2) >= min(2, cluster.nodes)


@contextmanager
def holdfast(work, disks=(), role="admin", file_audit=True, nodes=3):
    cluster = Cluster(work, volumes=disks and by_node(disks, nodes))
    cluster.nodes = nodes
    with running(cluster, file_audit) as program:
        if role == "client":
            cluster.cli("export", "create", "bench", "/", "--no-root-squash")
            cluster.cli("user", "create", "bench", "--role", "client", "--export", "bench", "--output", str(work / "bench"))
            program += ["--config", work / "bench/config.toml"]
        yield [*program, "mount"]


def holdfast_client(work, disks=()):
    """Mounts in the client role, whose blocks and permissions the nodes verify."""
    return holdfast(work, disks, role="client")


@contextmanager
def glusterfs(work, disks=()):
    bricks = [disk.format() / "brick" for disk in disks] or [work / f"brick{number}" for number in range(3)]
    for private in "/var/lib/glusterd", "/var/log/glusterfs":
        run(["mount", "-t", "tmpfs", "tmpfs", private])
    daemon = subprocess.Popen(["glusterd", "--no-daemon"])
    gluster = ["gluster", "--mode=script", "volume"]
    try:
        wait_until(lambda: subprocess.run([*gluster, "list"], capture_output=True).returncode == 0, "glusterd")
        run([*gluster, "create", "bench", "replica", "3", *(f"{ADDRESS}:{brick}" for brick in bricks), "force"])
        run([*gluster, "start", "bench"])
        yield ["glusterfs", "--no-daemon", "--volfile-server", ADDRESS, "--volfile-id", "bench"]
    finally:
        subprocess.run([*gluster, "stop", "bench"], capture_output=True)
        stop([daemon])


@contextmanager
def cephfs(work, disks=()):
    config = work / "ceph.conf"
    config.write_text(CEPH_CONFIG.format(fsid=uuid.uuid4(), address=ADDRESS, work=work))
    daemons = []

    def ceph(*arguments):
        return run(["ceph", "-c", config, *arguments])

    def start(kind, name, *mkfs):
        (work / f"{kind}.{name}").mkdir()
        command = [f"ceph-{kind}", "-c", config, "-i", name]
        if mkfs:
            run([*command, *mkfs])
        daemons.append(subprocess.Popen([*command, "-f"], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))

    try:
        start("mon", "a", "--mkfs")
        for disk in disks or [None] * 3:
            identity = str(uuid.uuid4())
            devices = [f"--bluestore-block-path={disk.device}", *CEPH_SEPARATE_DATABASE] if disk else []
            start("osd", ceph("osd", "new", identity).strip(), "--mkfs", "--osd-uuid", identity, *devices)
        wait_until(lambda: f"{len(disks) or 3} up" in ceph("osd", "stat"), "the OSDs")
        for pool in "metadata", "data":
            ceph("osd", "pool", "create", pool, "32")
        ceph("fs", "new", "bench", "metadata", "data")
        start("mds", "a")
        wait_until(lambda: "up:active" in ceph("mds", "stat"), "the MDS")
        yield ["ceph-fuse", "-c", config, "-f"]
    finally:
        for daemon in daemons:
            daemon.kill()
            daemon.wait()


class LocalDisk:
    """Stands in for a `Mount`, to show what one disk does without a cluster."""

    peak_mib = 0
    drop_caches = staticmethod(drop_page_cache)

    def __init__(self, path):
        self.path = path


class Mount:
    """A FUSE client that can be restarted, which empties its caches."""

    def __init__(self, command, path):
        self.command = command
        self.path = path
        self.log = path.with_suffix(".log")
        self.peak_mib = 0
        path.mkdir()

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, error, *_):
        if error is None:
            self.unmount()
        else:
            self.client.kill()
            subprocess.run(["umount", "--lazy", self.path])

    def start(self):
        with open(self.log, "ab") as log:
            self.client = subprocess.Popen([*self.command, self.path], stdout=log, stderr=log)
        wait_until(lambda: self.check_client() and self.path.is_mount(), "the mount")

    def check_client(self):
        # GlusterFS reacts to an unmount by sending itself SIGTERM, and exits with that number.
        if self.client.poll() not in (None, 0, signal.SIGTERM):
            raise SystemExit(f"the client exited with {self.client.returncode}:\n{self.log.read_text()}")
        return True

    def unmount(self):
        status = Path(f"/proc/{self.client.pid}/status").read_text()
        self.peak_mib = max(self.peak_mib, int(status.split("VmHWM:")[1].split()[0]) / 1024)
        run(["umount", self.path])
        self.client.wait(timeout=120)
        self.check_client()

    def drop_caches(self):
        """Empties the caches of the client and the kernel. Servers keep their own."""
        self.unmount()
        drop_page_cache()
        self.start()
