"""Empty Debian machines on a private network: containers that boot systemd from a debootstrap directory.

Needs root, and the Debian packages debootstrap and systemd-container.
"""

import os
import re
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path

from harness.cluster import ROOT, run, wait_until
from harness.debian import base_system
from harness.network import ip, isolate

ENVIRONMENT = {
    "DEBIAN_FRONTEND": "noninteractive",
    "HOLDFAST_PASSPHRASE": "correct horse battery staple",
    "HOME": "/root",
    "PATH": "/usr/sbin:/usr/bin",
}
# The limit on any script in a machine.
PATIENCE_SECONDS = 600


def install_libraries(image, programs):
    """A development build loads RocksDB and its dependencies from the cache, which the machines do not have."""
    for library in re.findall(r"=> (?!/lib|/usr/lib)(/\S+)", run(["ldd", programs / "holdfast", programs / "holdfastd"])):
        shutil.copy(library, image / "usr/local/lib")
    run(["chroot", image, "ldconfig"])


def prepare_image(work, packages, extras, hosts, release):
    """Copies the base system, and fills apt's cache with what the machines will install without internet access."""
    image = work / "image"
    run(["cp", "--archive", "--reflink=auto", base_system(release).resolve(), image])
    names = [f"/tmp/{Path(shutil.copy(package, image / 'tmp')).name}" for package in packages]
    shutil.copy("/etc/resolv.conf", image / "etc")
    apt = ["chroot", image, "apt-get", "--yes", "-o", "APT::Sandbox::User=root"]
    run([*apt, "update"])
    run([*apt, "install", "--download-only", *names])
    run([*apt, "install", "--download-only", "--no-install-recommends", *extras])
    if programs := os.environ.get("HOLDFAST_PROGRAMS"):
        install_libraries(image, Path(programs))
    hosts = {"localhost": "127.0.0.1", **hosts}
    (image / "etc/hosts").write_text("".join(f"{address} {name}\n" for name, address in hosts.items()))
    (image / "etc/machine-id").write_text("")
    (image / "etc/tmpfiles.d/tmp.conf").write_text("# Keep the packages in /tmp at boot.\n")
    (image / "srv/disk2").mkdir()


class Machine:
    """A container whose root is an overlay of the image. `binds` maps its directories to those of the host."""

    def __init__(self, name, work, address, binds, interface="eth0"):
        image, self.interface, self.binds = work / "image", interface, binds
        self.name, self.directory = name, work / name
        self.root, upper, scratch = (self.directory / part for part in ("root", "upper", "scratch"))
        for path in (self.root, upper, scratch):
            path.mkdir(parents=True)
        run(["mount", "-t", "overlay", "-o", f"lowerdir={image},upperdir={upper},workdir={scratch}", "overlay", self.root])
        (self.root / "etc/hostname").write_text(name)
        network = f"[Match]\nName={interface}\n[Network]\nAddress={address}/24\nLinkLocalAddressing=no\n"
        (self.root / "etc/systemd/network/10-lan.network").write_text(network)
        run(["chroot", self.root, "systemctl", "enable", "systemd-networkd"])
        # Each instance of systemd needs a control group of its own, and the host may have no systemd to provide it.
        hierarchies = [Path("/sys/fs/cgroup", part) for part in ("", "systemd", "unified")]
        self.groups = [path / f"{work.name}-{name}" for path in hierarchies if (path / "cgroup.procs").exists()]
        self.container = self.init = None

    def boot(self):
        def enter_groups():
            for group in self.groups:
                group.mkdir()
                (group / "cgroup.procs").write_text("0")

        command = ["systemd-nspawn", "--boot", "--register=no", "--keep-unit", "--link-journal=no", "--console=pipe"]
        command += ["--directory", self.root, "--machine", self.name, f"--network-veth-extra=to-{self.name}:{self.interface}"]
        command += ["--bind=/dev/fuse"]
        command += [f"--bind={source}:{target}" for target, source in self.binds.items()]
        with open(self.directory / "console", "a") as console:
            self.container = subprocess.Popen(
                command,
                env={**os.environ, "SYSTEMD_NSPAWN_TMPFS_TMP": "0"},
                stdin=subprocess.DEVNULL,
                stdout=console,
                stderr=console,
                preexec_fn=enter_groups,
            )
        self.init = wait_until(self.find_init, f"systemd on {self.name}")
        ip([f"link set to-{self.name} master lan up"])
        self.wait_for("systemctl is-system-running | grep -E 'running|degraded'")

    def find_init(self):
        pid = self.container.pid
        if self.container.poll() is not None:
            raise SystemExit(f"{self.name} did not boot:\n{(self.directory / 'console').read_text()}")
        children = run(["ps", "-o", "pid=,comm=", "--pid", str(pid), "--ppid", str(pid)])
        return next(iter(re.findall(r"(\d+) systemd$", children, re.MULTILINE)), None)

    def power_off(self, is_clean=True):
        if self.container:
            if is_clean:
                self.container.send_signal(signal.SIGTERM)
            else:
                os.kill(int(self.init), signal.SIGKILL)
            self.container.wait()
            # The kernel removes the interfaces of a network namespace only some time after its last process.
            subprocess.run(["ip", "link", "delete", f"to-{self.name}"], capture_output=True)
            self.container = None
        for group in self.groups:
            for path, _, _ in os.walk(group, topdown=False):
                os.rmdir(path)

    def discard(self):
        self.power_off()
        run(["umount", self.root])

    def attempt(self, script):
        command = ["nsenter", "--all", "--target", self.init, "bash", "-ec", f"cd\n{script}"]
        streams = dict(stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        return subprocess.run(command, env=ENVIRONMENT, text=True, timeout=PATIENCE_SECONDS, **streams)

    def run(self, script):
        """Runs a script as root, stops the test if any of its commands fails, and returns its output."""
        result = self.attempt(f"trap 'echo \"failed: $BASH_COMMAND\"' ERR\n{script}")
        if result.returncode != 0:
            journal = self.attempt("journalctl --no-pager --lines 40").stdout
            raise SystemExit(f"{journal}\non {self.name}:\n{script}\n\n{result.stdout}")
        return result.stdout

    def wait_for(self, script):
        wait_until(lambda: self.attempt(script).returncode == 0, f"`{script}` on {self.name}", interval=0.5)


def prepare(cleanup, directory, patterns, extras=(), hosts=None, release=None):
    """Returns a work directory with an image, and moves this process onto the machines' network.

    The image has in /tmp the packages of `directory` that match `patterns`; scripts/package builds them if that is None. The
    machines can also install the Debian packages `extras`, and resolve the names in `hosts`. They run the Debian `release`, by default the host's.
    """
    if os.geteuid() != 0 or not (shutil.which("debootstrap") and shutil.which("systemd-nspawn")):
        raise SystemExit("needs root, and `apt-get install debootstrap systemd-container`")
    work = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="holdfast-packages-")))
    if directory is None:
        subprocess.run([ROOT / "scripts/package", directory := work / "packages"], check=True)
    prepare_image(work, [package for pattern in patterns for package in directory.glob(pattern)], extras, hosts or {}, release)
    if reason := isolate():
        raise SystemExit(reason)
    ip(["link add lan type bridge", "link set lan up"])
    return work
