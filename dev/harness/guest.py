"""A Linux guest in QEMU, for testing with the kernel's NFS client on hosts that lack it or must not use it."""

import lzma
import re
import shutil
import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path

from harness.cluster import cache, run

PACKAGES = {"qemu-system-x86_64": "qemu-system-x86", "busybox": "busybox-static", "cpio": "cpio", "depmod": "kmod"}
MODULES = ["virtio_pci", "virtio_net", "nfsv3", "nfsv4"]
# In QEMU's user-mode network, this address is the host's loopback interface.
HOST = "10.0.2.2"
INIT = """#!/bin/busybox sh
/bin/busybox --install -s /bin
export PATH=/sbin:/bin NO_COLOR=1
mount -t proc proc /proc; mount -t sysfs sys /sys; mount -t devtmpfs dev /dev
for module in /modules/*; do insmod $module; done
ip link set lo up; ip address add 10.0.2.15/24 dev eth0; ip link set eth0 up
sh -e /script
echo "guest exited with $?"
poweroff -f
"""
SUCCESS = "guest exited with 0"
KERNEL_OPTIONS = "console=ttyS0 quiet panic=-1 mitigations=off cryptomgr.notests"


def install_qemu():
    missing = [package for program, package in PACKAGES.items() if not shutil.which(program)]
    if missing:
        run(["apt-get", "update"])
        # Backported utilities conflict with the emulator of the release.
        utilities = subprocess.run(["dpkg-query", "--show", "qemu-utils"], capture_output=True, text=True).stdout
        release = ["--target-release", "bookworm-backports"] if "~bpo12" in utilities else []
        run(["apt-get", "install", "--yes", "--no-install-recommends", *release, *missing])


def prepare():
    """Installs QEMU, and returns a directory with Debian's kernel and `mount.nfs`. Needs the network the first time."""
    install_qemu()
    directory = cache() / "guest-3"
    if not directory.exists():
        run(["apt-get", "update"])
        run(["apt-get", "install", "--yes", "--no-install-recommends", "libtirpc3"])
        with tempfile.TemporaryDirectory(dir=cache()) as scratch:
            unpack(Path(scratch)).rename(directory)
    return directory


def unpack(scratch):
    kernel = re.search(r"Depends: linux-image-(\S+)", run(["apt-cache", "depends", "linux-image-amd64"]))[1]
    subprocess.run(["apt-get", "-qq", "download", f"linux-image-{kernel}", "nfs-common"], cwd=scratch, check=True)
    for package in scratch.glob("*.deb"):
        run(["dpkg-deb", "-x", package, scratch])
    run(["depmod", "-b", scratch, kernel])
    needed = run(["modprobe", "-d", scratch, "-S", kernel, "--show-depends", "--all", *MODULES])
    result = scratch / "result"
    (result / "modules").mkdir(parents=True)
    # The names sort in load order.
    for index, module in enumerate(dict.fromkeys(re.findall(r"insmod (\S+)", needed))):
        # This also drops the signature. The emulator would take seconds to verify both.
        run(["objcopy", "--remove-section=.BTF", module, result / f"modules/{index:02}.ko"])
    (result / "kernel").write_bytes(decompress_kernel((scratch / f"boot/vmlinuz-{kernel}").read_bytes()))
    shutil.copy(scratch / "sbin/mount.nfs", result)
    return result


def decompress_kernel(image):
    """Returns the ELF file in an image that is compressed with XZ, as Debian 12's is, which QEMU boots faster. Keeps other images."""
    header = b"\xfd7zXZ\0\0\x01"
    return lzma.LZMADecompressor().decompress(image[image.index(header) :]) if header in image else image


def build_initramfs(guest, work, script, programs, files):
    root = work / "initramfs"
    for name in "bin sbin dev proc sys tmp mnt run".split():
        (root / name).mkdir(parents=True)
    shutil.copytree(guest / "modules", root / "modules")
    shutil.copy(shutil.which("busybox"), root / "bin")
    host_files = {"/etc/passwd", "/etc/group"} | {path for path in ("/etc/netconfig", "/etc/protocols") if Path(path).exists()}
    for program in [guest / "mount.nfs", *programs]:
        run(["strip", "-o", root / "sbin" / program.name, program])
        host_files.update(re.findall(r"(/\S+) \(0x", run(["ldd", program])))
    for path in host_files:
        (root / path[1:]).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(path, root / path[1:])
    for name, text in {"init": INIT, "script": script, **files}.items():
        (root / name).write_text(text)
    (root / "init").chmod(0o755)
    subprocess.run("find . | cpio --quiet -o -H newc > ../initrd", shell=True, cwd=root, check=True)
    return work / "initrd"


def qemu_command(options, timeout, tap=None):
    network = f"tap,ifname={tap},script=no,downscript=no" if tap else "user"
    # Software emulation works everywhere, whereas nested KVM may hang at boot.
    machine = f"-accel tcg -nodefaults -display none -no-reboot -nic {network},model=virtio-net-pci"
    return ["timeout", str(timeout), "qemu-system-x86_64", *machine.split(), *options]


@contextmanager
def running(guest, work, script, programs, files, timeout, tap=None):
    """Runs a shell script in the guest, and yields QEMU, whose pipes are the console. `tap` replaces the user-mode network."""
    initrd = build_initramfs(guest, work, script, programs, files)
    kernel = ["-kernel", guest / "kernel", "-initrd", initrd, "-append", KERNEL_OPTIONS]
    command = qemu_command(["-m", "768", "-serial", "stdio", *kernel], timeout, tap)
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, errors="replace") as qemu:
        try:
            yield qemu
        finally:
            qemu.terminate()


def boot(guest, work, script, programs, files, on_line, timeout):
    """Runs a shell script in the guest, passing each line of output to `on_line`. Returns whether the script succeeded."""
    succeeded = False
    with running(guest, work, script, programs, files, timeout) as qemu:
        for line in qemu.stdout:
            succeeded |= line.strip() == SUCCESS
            on_line(line.rstrip())
    return succeeded
