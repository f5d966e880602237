"""The timing of a row, and what else the benchmarks of all protocols share."""

import math
import os
import statistics
import sys
import time
from collections import namedtuple
from contextlib import contextmanager
from pathlib import Path
from unittest import mock

MIB = 1 << 20
SMALL_FILE_BYTES = 1000
LOCAL = "local-disk"
UNAUDITED = "holdfast-unaudited"
AUDIT_TARGET = 0.95
# Holdfast with the programs of `--baseline`.
BASELINE = "holdfast-baseline"
BASELINE_TARGET = 0.9

# `after` names the row that leaves the files and caches that this one starts from. `target` is the lowest ratio to the better peer,
# or to Holdfast's own rate in the row `baseline`.
Row = namedtuple("Row", "title unit after target baseline", defaults=[None, None, None])


class Workloads:
    """A subclass has a method for each row, which runs one `timed` block, verifies what it read, and returns the amount of work."""

    def __init__(self, rows, arguments):
        self.rows = rows
        self.row_seconds = arguments.seconds
        self.size = arguments.size_mib * MIB
        self.files = arguments.files

    def measure(self, name):
        """Returns a row's rate per second."""
        self.sync_seconds = 0
        amount = getattr(self, name.replace("-", "_"))()
        progress = f"{amount:g} {self.rows[name].unit} in {self.seconds:.2f} s"
        if self.sync_seconds:
            progress += f", {self.sync_seconds:.2f} s of it in the final sync"
        print(f"  {name}: {amount / self.seconds:.0f}/s ({progress})", file=sys.stderr)
        return amount / self.seconds

    @contextmanager
    def timed(self):
        # The disk finishes the writes of earlier rows first.
        os.sync()
        self.started = time.monotonic()
        yield
        self.seconds = time.monotonic() - self.started

    def in_time(self, items, factor=1):
        for item in items:
            yield item
            if time.monotonic() - self.started > factor * self.row_seconds:
                return


def check(is_correct, what):
    if not is_correct:
        raise SystemExit(f"nas: {what} is wrong")


def walk(root):
    """Yields a directory and everything below it, without a `stat` of each entry."""
    yield root
    with os.scandir(root) as entries:
        for entry in entries:
            yield from walk(Path(entry)) if entry.is_dir(follow_symlinks=False) else [Path(entry)]


def with_prerequisites(rows, names):
    needed = set()
    for name in names:
        while name:
            needed.add(name)
            name = rows[name].after
    return [name for name in rows if name in needed]


def is_peer(system):
    return not system.startswith("holdfast") and system != LOCAL


@contextmanager
def started(known, system, arguments, *parameters):
    """Enters one of the `known` systems, or the baseline."""
    variables = {"HOLDFAST_PROGRAMS": str(arguments.baseline.resolve())} if system == BASELINE else {}
    with mock.patch.dict(os.environ, variables), known["holdfast" if system == BASELINE else system](*parameters) as server:
        yield server


def run_rounds(arguments, benchmark):
    """Returns the results of `benchmark` by system, for each round. Every second round reverses the order of the systems."""
    rounds = []
    for number in range(arguments.rounds):
        order = arguments.systems[::-1] if number % 2 else arguments.systems
        results = {system: benchmark(system) for system in order}
        rounds.append({system: results[system] for system in arguments.systems})
    return rounds


def report_baseline(rounds, rows, names):
    """Prints Holdfast's median rates as fractions of the baseline's, if `rounds` has both, by system and row."""
    if not {"holdfast", BASELINE} <= rounds[0].keys():
        return
    print()
    table_header("workload", "Holdfast / baseline", "target")
    for name in names:
        now, before = (statistics.median(rates[system][name] for rates in rounds) for system in ("holdfast", BASELINE))
        table_row(rows[name].title, *ratio_cells(now / before, BASELINE_TARGET))


def report_audit_cost(rounds, names):
    """Prints Holdfast's rate as a fraction of that without the file audit, if `rounds` has both, by system and row."""
    if not {"holdfast", UNAUDITED} <= rounds[0].keys():
        return
    means = [statistics.geometric_mean(rates["holdfast"][name] / rates[UNAUDITED][name] for name in names) for rates in rounds]
    mean = statistics.geometric_mean(means)
    error = f", standard error {statistics.stdev(means) / math.sqrt(len(means)):.3f}" if len(means) > 1 else ""
    print(f"\naudit on / off, geometric mean of all rows and rounds: {mean:.3f}{error}; target {AUDIT_TARGET}: {verdict(mean > AUDIT_TARGET)}")


def table_row(*cells):
    print(f"| {' | '.join(cells)} |")


def table_header(*columns):
    table_row(*columns)
    table_row(*["---"] * len(columns))


def verdict(holds):
    return "met" if holds else "**missed**"


def ratio_cells(ratio, target):
    return [f"{ratio:.2f}", f"{target}: {verdict(ratio >= target)}" if target else ""]
