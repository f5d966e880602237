"""A three-node loopback cluster, builds and process helpers."""

import json
import os
import random
import signal
import socket
import subprocess
import sys
import time
import urllib.request
from contextlib import contextmanager
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
# The ports that `free_ports` has not tried yet. They are below the ephemeral range.
UNTRIED_PORTS = random.sample(range(20_000, 32_000), 12_000)


class Cluster:
    """Holdfast daemons on loopback, each with a subdirectory of `directory`."""

    nodes = 3

    def __init__(self, directory, settings="", nfs=False, first_settings="", volumes=None):
        """`volumes` has a list of directories for each node."""
        self.directory = directory
        self.volumes = volumes
        self.settings = settings
        self.first_settings = first_settings
        self.nfs = nfs
        self.environment = dict(os.environ, HOME=str(directory), XDG_CONFIG_HOME=str(directory / "config"))
        self.metrics_ports = []
        self.daemons = []

    def bootstrap(self):
        """Starts the daemons and waits until the cluster is ready."""
        for number in range(1, self.nodes + 1):
            port, metrics_port = free_ports(2)
            self.metrics_ports.append(metrics_port)
            self.daemons.append(self.start(number, port, metrics_port))
        for number in range(1, self.nodes + 1):
            wait_until(lambda: self.has_started(number), f"the admin socket of node {number}")
        founders = max(count for count in (1, 3, 5) if count <= self.nodes)
        response = json.loads(self.cli("--json", "cluster", "init", "--bootstrap-expect", str(founders)))
        for number, token in zip(range(2, founders + 1), response["tokens"]):
            self.cli("cluster", "join", token, node=number)
        wait_until(lambda: json.loads(self.cli("--json", "cluster", "status"))["ready"], "the cluster to become ready")
        for number in range(founders + 1, self.nodes + 1):
            self.cli("cluster", "join", self.cli("cluster", "token").strip(), node=number)

    def snapshot_unrelated_directory(self):
        """Leaves a snapshot of a directory that is gone. It covers none of a suite's files, and so must change no result."""
        self.cli("fs", "mkdir", "/unrelated")
        self.cli("snapshot", "create", "unrelated", "--path", "/unrelated")
        self.cli("fs", "rm", "-r", "/unrelated")

    def has_started(self, number):
        """Exits with the daemon's log if the daemon has exited, because callers delete its directory."""
        if (status := self.daemons[number - 1].poll()) is not None:
            raise SystemExit(f"node {number} exited with {status}:\n{(self.node(number) / 'log').read_text()}")
        return is_listening(self.socket(number))

    def node(self, number):
        return self.directory / f"n{number}"

    def socket(self, number):
        return self.node(number) / "admin.sock"

    def start(self, number, port, metrics_port):
        directory = self.node(number)
        directory.mkdir(exist_ok=True)
        nfs = f'[nfs]\nlisten = "127.0.0.1:{free_ports(1)[0]}"\n' if self.nfs else ""
        volumes = [str(path) for path in self.volumes[number - 1]] if self.volumes else ["volume"]
        (directory / "holdfastd.toml").write_text(
            f'data_dir = "data"\nvolumes = {json.dumps(volumes)}\n'
            f'[network]\nlisten = "127.0.0.1:{port}"\nadvertise = "127.0.0.1:{port}"\n'
            f'[admin]\nsocket = "admin.sock"\n[metrics]\nlisten = "127.0.0.1:{metrics_port}"\n{nfs}{self.settings}'
            + (self.first_settings if number == 1 else "")
        )
        return self.launch(number)

    def launch(self, number):
        """Starts the daemon of an already configured node."""
        directory = self.node(number)
        with open(directory / "log", "ab") as log:
            return subprocess.Popen(
                [programs() / "holdfastd", "--config", directory / "holdfastd.toml"], stderr=log, process_group=0
            )

    def command(self, *arguments, node=1):
        return [str(programs() / "holdfast"), "--socket", str(self.socket(node)), *arguments]

    def cli(self, *arguments, node=1):
        return run(self.command(*arguments, node=node), self.environment)

    @contextmanager
    def mounted(self, path, *options):
        """Mounts the cluster over TLS, and yields the path and the mount's process id."""
        path.mkdir()
        command = [programs() / "holdfast", "--quiet", "mount", *options, path]
        process = subprocess.Popen(command, env=self.environment)
        try:
            wait_until(path.is_mount, "the mount")
            yield path, process.pid
        finally:
            stop([process])

    def stop(self):
        stop(self.daemons)


class S3:
    """A local S3 server behind a proxy that delays and counts requests."""

    def __init__(self, directory, latency_ms):
        command = [programs() / "holdfast-testkit", "s3", "--latency-ms", str(latency_ms)]
        environment = dict(os.environ, TMPDIR=str(directory))
        self.process = subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        server = json.loads(self.process.stdout.readline() or sys.exit("the S3 server did not start"))
        self.endpoint, self.url = server["endpoint"], server["url"]
        for name in [name for name in os.environ if name.startswith("AWS_")]:
            del os.environ[name]
        os.environ.update(server["variables"], AWS_DEFAULT_REGION="us-east-1", AWS_EC2_METADATA_DISABLED="true")

    def counters(self):
        """Returns requests by method since the last call, and total bytes uploaded."""
        print(file=self.process.stdin, flush=True)
        return json.loads(self.process.stdout.readline())

    def stop(self):
        self.process.communicate()


def holdfast(cluster, *arguments):
    """Runs the CLI as a remote administrator, who fails over between nodes."""
    return subprocess.run([programs() / "holdfast", *arguments], env=cluster.environment, capture_output=True)


def scrape(port):
    """Returns the samples of a Prometheus endpoint, by name."""
    samples = {}
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=10) as response:
        for line in response.read().decode().splitlines():
            if line and not line.startswith("#"):
                name, value = line.rsplit(" ", 1)
                samples[name] = samples.get(name, 0.0) + float(value)
    return samples


def stop(processes):
    """Terminates child processes and waits for them."""
    for process in processes:
        process.terminate()
    for process in processes:
        process.wait()


def free_ports(count):
    """Returns unused ports. None is returned twice, because a daemon may not have bound an earlier one yet."""
    found = []
    while len(found) < count:
        port = UNTRIED_PORTS.pop()
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", port))
                found.append(port)
            except OSError:
                continue
    return found


def is_listening(path):
    with socket.socket(socket.AF_UNIX) as probe:
        try:
            probe.connect(str(path))
            return True
        except OSError:
            return False


def wait_until(condition, what, seconds=120, interval=0.05):
    """Returns the first true result of `condition`."""
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        if time.monotonic() > deadline:
            raise SystemExit(f"timed out waiting for {what}")
        time.sleep(interval)
    return result


def run(command, environment=None):
    result = subprocess.run(command, env=environment, capture_output=True, text=True)
    if result.returncode != 0:
        raise SystemExit(f"{command} exited with {result.returncode}:\n{result.stdout}{result.stderr}")
    return result.stdout


def cache():
    return Path(os.environ["HOLDFAST_CACHE"])


def programs():
    return Path(os.environ.get("HOLDFAST_PROGRAMS") or Path(os.environ["CARGO_TARGET_DIR"]) / "release")


def build(*packages):
    """Builds release binaries, unless HOLDFAST_PROGRAMS names a directory of prebuilt ones."""
    if os.environ.get("HOLDFAST_PROGRAMS"):
        return
    chosen = [argument for package in packages for argument in ("-p", package)]
    subprocess.run(["cargo", "build", "--quiet", "--locked", "--release", "--bins", *chosen], cwd=ROOT, check=True)


def init_environment(script):
    """Re-executes the script under scripts/env if necessary, and installs a SIGTERM handler."""
    if os.environ.get("HOLDFAST_CHECKOUT") != str(ROOT):
        command = f'. "{ROOT}/scripts/env" && exec "$0" "$@"'
        os.execvp("bash", ["bash", "-c", command, sys.executable, script, *sys.argv[1:]])
    signal.signal(signal.SIGTERM, exit_on_signal)


def exit_on_signal(number, _frame):
    """Exits through an exception, so that daemons and temporary directories are cleaned up."""
    raise SystemExit(128 + number)
