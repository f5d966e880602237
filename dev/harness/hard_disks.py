"""Block devices with the timing of a 7,200 rpm drive, from `dev/lossyfs/src/bin/hard-disk`. They need root and xfsprogs."""

import json
import os
import subprocess
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

from harness.cluster import programs, run

MIB_PER_SECOND = 180
SIZE = 40 << 30
QUEUE_SETTINGS = {"rotational": "1", "scheduler": "mq-deadline", "read_ahead_kb": "128"}


class HardDisk:
    """A loop device whose content is in memory. `cleanup` is the `ExitStack` that removes it."""

    def __init__(self, path, slowdown, cleanup):
        self.path, self.cleanup = path, cleanup
        file = path.with_suffix(".image")
        file.touch()
        with open(os.memfd_create("image"), "wb") as image:
            image.truncate(SIZE)
            command = [programs() / "hard-disk", f"/proc/self/fd/{image.fileno()}", file, str(slowdown)]
            pipes = dict(stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
            self.model = subprocess.Popen(command, pass_fds=[image.fileno()], process_group=0, **pipes)
        cleanup.callback(self.pull)
        self.counts()
        self.device = Path(run(["losetup", "--find", "--show", "--direct-io=on", file]).strip())
        # Both last while they are in use, so a killed benchmark leaves neither behind.
        cleanup.enter_context(open(self.device, "rb"))
        run(["losetup", "--detach", self.device])
        run(["umount", "--lazy", file])
        for name, value in QUEUE_SETTINGS.items():
            Path(f"/sys/block/{self.device.name}/queue/{name}").write_text(value)

    def format(self):
        """Mounts a new XFS, and returns its path."""
        self.path.mkdir()
        run(["mkfs.xfs", "-q", "-K", self.device])
        run(["mount", "-o", "noatime", self.device, self.path])
        self.cleanup.callback(run, ["umount", "--lazy", self.path])
        return self.path

    def counts(self):
        """Returns the seeks, flushes, read_bytes and written_bytes so far."""
        print(file=self.model.stdin, flush=True)
        return Counter(json.loads(self.model.stdout.readline()))

    def pull(self):
        """Makes every request fail from now on."""
        self.model.kill()
        self.model.wait()


@contextmanager
def hard_disks(directory, count, slowdown):
    with ExitStack() as cleanup:
        yield [HardDisk(directory / f"disk{number}", slowdown, cleanup) for number in range(count)]


def total(disks):
    return sum((disk.counts() for disk in disks), Counter())


def by_node(disks, nodes=3):
    """Formats the disks, and returns the mount points of each node."""
    with ThreadPoolExecutor(len(disks) or 1) as pool:
        paths = list(pool.map(HardDisk.format, disks))
    return [paths[node::nodes] for node in range(nodes)]
