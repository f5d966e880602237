"""`benches/nas --applications`: what an image costs Holdfast as random writes age it. These parts count, and time nothing."""

import json
import math
import os
import random
import sys
import tempfile
import time
from collections import namedtuple
from contextlib import ExitStack, contextmanager
from pathlib import Path

from harness import systems
from harness.cluster import Cluster
from harness.nas.rows import MIB, check, table_header, table_row, verdict

PAGE = 4096
WRITES_PER_FLUSH = 256
# The writes for each MiB of an image. The targets are for the last.
AGES = 8, 32, 256
BACKUPS = 16
DAYS = 4
SPARSE_BYTES = 64 << 30
SPARSE_AGE = 32
NEVER_COLD_SECONDS = 3600
REPLICAS = 3
# Short ticks end the quarantine of freed blocks soon, and the conversion to shards is not rate limited.
SETTINGS = "[sessions]\nlease_seconds = 30\n[blocks]\nrepair_mib_per_second = 10000\n"
# Longer than that quarantine.
STEADY_SECONDS = 15
PATIENCE_SECONDS = 120

# `target` is the highest acceptable value, if there is one.
Figure = namedtuple("Figure", "title value target")


class Image:
    """A file on a mount of a cluster of its own, and the bytes that it should have."""

    def __init__(self, cluster, mounted, offsets, size):
        self.cluster = cluster
        self.path = mounted / "images/disk"
        self.rng = random.Random(1)
        self.pieces = {offset: bytearray(os.urandom(MIB)) for offset in offsets}
        self.offsets = list(self.pieces)
        self.path.parent.mkdir()
        with open(self.path, "wb", buffering=0) as file:
            file.truncate(size)
            for offset, piece in self.pieces.items():
                os.pwrite(file.fileno(), piece, offset)
            os.fsync(file)

    def overwrite(self, writes, per_second=math.inf):
        started = time.monotonic()
        with open(self.path, "r+b", buffering=0) as file:
            for number in range(1, writes + 1):
                offset, start, page = self.rng.choice(self.offsets), self.rng.randrange(0, MIB, PAGE), os.urandom(PAGE)
                self.pieces[offset][start : start + PAGE] = page
                os.pwrite(file.fileno(), page, offset + start)
                if number % WRITES_PER_FLUSH == 0 or number == writes:
                    os.fdatasync(file)
                    time.sleep(max(0, started + number / per_second - time.monotonic()))

    def verify(self, path):
        with open(path, "rb", buffering=0) as file:
            check(all(os.pread(file.fileno(), MIB, offset) == piece for offset, piece in self.pieces.items()), path)

    def query(self, *arguments):
        return json.loads(self.cluster.cli("--json", *arguments).splitlines()[-1])

    def extents_per_mib(self):
        return self.query("fs", "stat", "/images/disk")["extents"] / len(self.pieces)

    def raw_bytes_per_byte(self):
        return sum(node["block_bytes"] for node in self.query("cluster", "status")["nodes"]) / (len(self.pieces) * MIB)

    def device_bytes(self):
        """Returns what the nodes have written to their disks: blocks, logs and metadata."""
        counters = [Path(f"/proc/{daemon.pid}/io").read_text().split() for daemon in self.cluster.daemons]
        return sum(int(words[words.index("write_bytes:") + 1]) for words in counters)


class Repository:
    """A directory to which an image's cluster backs it up."""

    def __init__(self, image):
        self.image = image
        directory = image.cluster.directory
        self.site, self.kit, passphrase = directory / "site", str(directory / "kit"), directory / "passphrase"
        self.site.mkdir()
        passphrase.write_text("correct horse battery staple\n")
        image.cluster.cli("site", "add", "cloud", f"file://{self.site}", "--passphrase-file", str(passphrase))
        image.cluster.cli("repo", "kit", "cloud", "--output", self.kit, "--passphrase-file", str(passphrase))
        image.cluster.cli("policy", "create", "images", "--site", "cloud", "/images")

    def size(self):
        return sum(file.stat().st_size for file in self.site.rglob("*") if file.is_file())

    def back_up(self):
        """Returns the bytes by which the repository has grown."""
        before = self.size()
        self.image.cluster.cli("backup", "run", "images")
        return self.size() - before

    def restore(self):
        """Restores and verifies the newest backup, and returns the report."""
        with tempfile.TemporaryDirectory(dir=self.site.parent) as scratch:
            report = self.image.query("restore", "--kit", self.kit, f"{scratch}/restored")
            self.image.verify(f"{scratch}/restored/images/disk")
        return report


@contextmanager
def new_image(mib, cold_seconds, size=None):
    """Yields an image with this much data, which is spread at random if it is smaller than `size` bytes."""
    size = size or mib * MIB
    offsets = sorted(random.Random(0).sample(range(0, size, MIB), mib))
    with tempfile.TemporaryDirectory(prefix="holdfast-nas-") as directory:
        cluster = Cluster(Path(directory), f"{SETTINGS}defragment_after_seconds = {cold_seconds}\n")
        with systems.running(cluster, file_audit=True), cluster.mounted(Path(directory) / "mount") as (mounted, _):
            yield Image(cluster, mounted, offsets, size)


def steady_raw_bytes(images):
    """Returns each image's raw bytes for each byte, once none has changed for a while."""
    started = changed = time.monotonic()
    sizes = None
    while time.monotonic() < changed + STEADY_SECONDS:
        if (now := [image.raw_bytes_per_byte() for image in images]) != sizes:
            sizes, changed = now, time.monotonic()
        if time.monotonic() > started + PATIENCE_SECONDS:
            print("  the stored bytes are still changing", file=sys.stderr)
            break
        time.sleep(1)
    return sizes


def aging(arguments):
    def figure(age, title, value, target):
        return Figure(f"{age} writes for each MiB, {title}", value, target if age == AGES[-1] else None)

    with ExitStack() as stack:
        images = []
        for age in AGES:
            images.append(image := stack.enter_context(new_image(arguments.size_mib, arguments.cold_seconds)))
            writes, before = age * arguments.size_mib, image.device_bytes()
            started = time.monotonic()
            image.overwrite(writes, arguments.writes_per_second)
            yield figure(age, "meanwhile: writes per second", writes / (time.monotonic() - started), None)
            yield figure(age, "meanwhile: KiB to the devices for each", (image.device_bytes() - before) / writes / 1024, 45)
            yield figure(age, "meanwhile: extents for each MiB", image.extents_per_mib(), 128)
            yield figure(age, "meanwhile: block bytes for each byte", image.raw_bytes_per_byte() / REPLICAS, 1.8)
        time.sleep(arguments.idle_seconds)
        for age, image, raw in zip(AGES, images, steady_raw_bytes(images)):
            yield figure(age, "left alone: extents for each MiB", image.extents_per_mib(), 4)
            yield figure(age, "left alone: block bytes for each byte", raw / REPLICAS, 1.1)
        for image in images:
            image.cluster.cli("pool", "set", "default", "--erasure", "2+1", "--erasure-after", "0s", "--erasure-without-backup")
        for age, image, raw in zip(AGES, images, steady_raw_bytes(images)):
            yield figure(age, "left alone: raw bytes for each byte as 2+1", raw, 1.65)
            image.cluster.cli("fs", "get", "/images/disk", str(image.cluster.directory / "copy"))
            image.verify(image.cluster.directory / "copy")


def backups(arguments):
    with new_image(arguments.size_mib, arguments.cold_seconds) as image:
        repository = Repository(image)
        repository.back_up()
        new = repository.restore()["requests"]
        writes, uploaded = AGES[-1] * arguments.size_mib // BACKUPS, 0
        for _ in range(BACKUPS):
            image.overwrite(writes)
            time.sleep(arguments.pause_seconds)
            uploaded += repository.back_up()

        def figures(title):
            yield Figure(f"{title}: bytes uploaded, against those written", uploaded / (BACKUPS * writes * PAGE), 4)
            aged = repository.restore()["requests"]
            yield Figure(f"{title}: requests to restore ({aged}), against a new image's ({new})", aged / new, 4)

        yield from figures(f"{BACKUPS} incremental backups")
        time.sleep(arguments.idle_seconds)
        uploaded += repository.back_up()
        yield from figures("with one more after it was left alone")


def daily(arguments):
    # Each write has gone cold before its backup, as it would in a day.
    with new_image(arguments.large_mib, cold_seconds=1) as image:
        repository = Repository(image)
        repository.back_up()
        uploads = []
        for _ in range(DAYS):
            image.overwrite(1)
            time.sleep(arguments.pause_seconds)
            uploads.append(repository.back_up())
        yield Figure(f"MiB to back up one write of 4 KiB in {arguments.large_mib} MiB, at worst", max(uploads) / MIB, 1)


def sparse(arguments):
    with new_image(arguments.large_mib, NEVER_COLD_SECONDS, SPARSE_BYTES) as image:
        image.overwrite(SPARSE_AGE * arguments.large_mib)
        time.sleep(arguments.pause_seconds)
        repository = Repository(image)
        # A first backup uploads each of the image's blocks once.
        block_bytes = repository.back_up()
        title = f"bytes to restore an aged image of 64 GiB that holds {arguments.large_mib} MiB, against its blocks'"
        yield Figure(title, repository.restore()["total_bytes_fetched"] / block_bytes, 2)


PARTS = {part.__name__: part for part in (aging, backups, daily, sparse)}


def compare(arguments):
    figures = []
    for name in filter(PARTS.__contains__, arguments.parts):
        print(name, file=sys.stderr)
        for figure in PARTS[name](arguments):
            print(f"  {figure.title}: {figure.value:.2f}", file=sys.stderr)
            figures.append(figure)
    if figures:
        table_header("an image", "Holdfast", "target")
    for title, value, target in figures:
        table_row(title, f"{value:.2f}", f"at most {target}: {verdict(value <= target)}" if target else "")
