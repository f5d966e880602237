"""Paced file operations on a mount, with a record of every acknowledged byte.

Each workload runs in a process of its own: a child that inherits open files of an unavailable mount blocks when it
closes them, which would stall the script that is about to make the mount available again.
"""

import faulthandler
import multiprocessing
import os
import random
import time
import traceback

# Sizes that are stored inline, as one block, and as several.
SIZES = [(4096, 30), (64 << 10, 50), (300 << 10, 19), (3 << 20, 1)]
# Small files are placed by directory.
DIRECTORIES = 16
EXIT_UNAVAILABLE = 6
# A step that takes this long prints where it waits. It is less than any limit after which a workload is killed.
STUCK_SECONDS = 150


def log(message):
    # One write, so that the lines of several threads and processes do not mix.
    print(f"{time.strftime('%T')} {message}\n", end="", flush=True)


def payload(rng):
    limits, weights = zip(*SIZES)
    return rng.randbytes(rng.randint(1, rng.choices(limits, weights)[0]))


def write(path, data, offset=0, flags=0):
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | flags, 0o644)
    try:
        assert os.pwrite(descriptor, data, offset) == len(data)
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def fsync(path):
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


class Workload:
    """Repeats `step` in the directory `name` of a mount. An error of the mount is a problem, and ends the workload."""

    pause = 0.3
    # The attributes that the workload's process hands back.
    record = ["steps", "slowest", "problems"]

    def __init__(self, mount, name, seed):
        self.root, self.name, self.seed = mount / name, name, seed
        self.steps, self.slowest, self.problems = 0, 0, []

    def prepare(self):
        for number in range(DIRECTORIES):
            (self.root / str(number)).mkdir(parents=True)
        fsync(self.root)

    def start(self):
        self.prepare()
        context = multiprocessing.get_context("fork")
        # Held during each step. Another process takes it to suspend the workload.
        self.stepping = context.Lock()
        pipe, child_pipe = context.Pipe()
        process = context.Process(target=self.run, args=[child_pipe], daemon=True)
        process.start()
        child_pipe.close()
        self.pipe, self.process = pipe, process

    def run(self, pipe):
        try:
            while not pipe.poll(self.pause):
                with self.stepping:
                    started = time.monotonic()
                    faulthandler.dump_traceback_later(STUCK_SECONDS)
                    self.step(random.Random(f"{self.seed}/{self.name}/{self.steps}"))
                    faulthandler.cancel_dump_traceback_later()
                took = time.monotonic() - started
                if took > 10:
                    log(f"{self.name}: step {self.steps} took {took:.0f} s")
                self.slowest = max(self.slowest, took)
                self.steps += 1
        except OSError as error:
            faulthandler.cancel_dump_traceback_later()
            self.problems.append(f"{self.name}: step {self.steps} failed at {time.strftime('%T')}: {error}")
            log(f"{self.problems[-1]}\n{traceback.format_exc()}")
            pipe.recv()
        pipe.send({name: getattr(self, name) for name in self.record})

    def finish(self):
        """Stops the workload and takes over its record."""
        self.pipe.send("stop")
        if not self.pipe.poll(180):
            raise SystemExit(f"{self.name}: a system call hangs")
        vars(self).update(self.pipe.recv())
        self.process.join()

    def differences(self, found):
        return differences(self.expected(), found)


class Archive(Workload):
    """Adds files that never change, in order, and reads old ones back through a new client."""

    def __init__(self, mount, name, seed, cat):
        super().__init__(mount, name, seed)
        self.cat = cat

    def file(self, number):
        return f"{number % DIRECTORIES}/{number}", payload(random.Random(f"{self.seed}/{number}"))

    def step(self, rng):
        path, data = self.file(self.steps)
        write(self.root / "new", data)
        os.rename(self.root / "new", self.root / path)
        fsync((self.root / path).parent)
        if self.steps % 10 == 9:
            path, data = self.file(rng.randrange(self.steps))
            result = self.cat(f"/{self.name}/{path}")
            if result.returncode != EXIT_UNAVAILABLE and (result.returncode, result.stdout) != (0, data):
                self.problems.append(f"{self.name}: read of {path} failed at {time.strftime('%T')}: {result.stderr}")

    def expected(self, count=None):
        return dict(map(self.file, range(self.steps if count is None else count)))


class Edits(Workload):
    """Creates, overwrites, appends to, truncates, renames and removes a few files."""

    record = [*Workload.record, "files"]

    def __init__(self, mount, name, seed):
        super().__init__(mount, name, seed)
        self.files = {}

    def step(self, rng):
        path, other = (f"{rng.randrange(DIRECTORIES)}/{rng.randrange(2)}" for _ in range(2))
        old, data = self.files.get(path), payload(rng)
        action = rng.choice(["replace", "overwrite", "overwrite", "append", "append", "truncate", "rename", "remove"])
        if old is None or action == "replace":
            write(self.root / path, data, flags=os.O_TRUNC)
            self.files[path] = data
        elif action in ("overwrite", "append"):
            offset = len(old) if action == "append" else rng.randint(0, len(old))
            write(self.root / path, data, offset, os.O_APPEND if action == "append" else 0)
            self.files[path] = old[:offset] + data + old[offset + len(data) :]
        elif action == "truncate":
            length = rng.randint(0, len(old) * 5 // 4)
            os.truncate(self.root / path, length)
            self.files[path] = old[:length].ljust(length, b"\0")
        elif action == "rename":
            os.rename(self.root / path, self.root / other)
            self.files[other] = self.files.pop(path)
        else:
            os.remove(self.root / path)
            del self.files[path]
        fsync((self.root / path).parent)

    def expected(self):
        return self.files


def read_tree(root):
    return {str(path.relative_to(root)): path.read_bytes() for path in root.rglob("*") if path.is_file()}


def differences(expected, found):
    """Describes how two trees differ."""
    missing = [f"{path} is missing" for path in expected.keys() - found.keys()]
    extra = [f"{path} should not exist" for path in found.keys() - expected.keys()]
    return sorted(missing + extra + [f"{path} differs" for path in expected if found.get(path, expected[path]) != expected[path]])
