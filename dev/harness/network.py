"""A cluster whose nodes each have a network namespace, with links that can be cut or slowed. Needs root.

The calling process moves into a namespace of its own, where it routes between the nodes and runs the clients.
"""

import collections
import ctypes
import fcntl
import json
import os
import random
import select
import shutil
import struct
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

from harness.cluster import Cluster, is_listening, programs, run, wait_until

CLONE_NEWNS, CLONE_NEWNET = 0x20000, 0x40000000
TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x1, 0x1000
# Stands for the router's own namespace where a host number is expected.
CLIENTS = 0


def isolate():
    """Moves this process into new network and mount namespaces. Returns the reason if that is impossible."""
    if os.geteuid() != 0:
        return "needs root"
    for device in ("/dev/fuse", "/dev/net/tun"):
        if not os.access(device, os.W_OK):
            return f"needs {device}"
    if not (shutil.which("ip") and shutil.which("nft")):
        return "needs iproute2 and nftables, which scripts/setup installs"
    if ctypes.CDLL(None).unshare(CLONE_NEWNS | CLONE_NEWNET) != 0:
        return "needs network and mount namespaces"
    run(["mount", "--make-rprivate", "/"])
    ip(["link set lo up", f"address add {address(CLIENTS)}/32 dev lo"])
    with open("/proc/sys/net/ipv4/ip_forward", "w") as setting:
        setting.write("1")
    return None


def address(host):
    return f"10.77.{host}.2"


def ip(commands, prefix=()):
    subprocess.run([*prefix, "ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)


class Network:
    """Hosts numbered from 1, each linked to the router."""

    def __init__(self, directory, hosts):
        self.directory = directory
        for host in range(1, hosts + 1):
            self.namespace(host).touch()
            run(["unshare", f"--net={self.namespace(host)}", "true"])
            ip([
                f"link add host{host} type veth peer name eth0 netns {self.namespace(host)}",
                f"address add 10.77.{host}.1/24 dev host{host}",
                f"link set host{host} up",
            ])
            ip(["link set lo up", f"address add {address(host)}/24 dev eth0", "link set eth0 up"], self.enter(host))
            ip([f"route add default via 10.77.{host}.1 metric 1"], self.enter(host))
            ip([f"route add {address(host)} dev host{host} src {address(CLIENTS)} metric 1"])

    def namespace(self, host):
        return self.directory / f"net{host}"

    def enter(self, host):
        """Returns the prefix that runs a command on a host."""
        return ["nsenter", f"--net={self.namespace(host)}"]

    def move_thread_to(self, host):
        with open(self.namespace(host)) as namespace:
            if ctypes.CDLL(None).setns(namespace.fileno(), CLONE_NEWNET) != 0:
                raise OSError(f"cannot enter the namespace of host {host}")

    def call_on(self, host, function):
        """Returns the result of `function`, whose sockets and child processes stay on a host."""
        with ThreadPoolExecutor(1, initializer=self.move_thread_to, initargs=[host]) as pool:
            return pool.submit(function).result()

    @contextmanager
    def throttled(self, host, kilobits_per_second):
        """Limits the rate at which a host sends. A kernel without a token bucket filter delays and drops its packets instead."""
        qdisc = [*self.enter(host), "tc", "qdisc"]
        bucket = ["tbf", "rate", f"{kilobits_per_second}kbit", "burst", "16k", "latency", "400ms"]
        if subprocess.run([*qdisc, "add", "dev", "eth0", "root", *bucket], capture_output=True).returncode != 0:
            with closing(SlowLink(self, host)):
                yield
            return
        try:
            yield
        finally:
            run([*qdisc, "delete", "dev", "eth0", "root"])

    def cut(self, links):
        """Silently drops the packets of exactly these (source, destination) pairs."""
        rules = "".join(f"ip saddr {address(source)} ip daddr {address(to)} drop\n" for source, to in links)
        chains = "".join(
            f"chain {hook} {{ type filter hook {hook} priority 0;\n{rules}}}\n" for hook in ("input", "forward", "output")
        )
        subprocess.run(["nft", "-f", "-"], input=f"flush ruleset\ntable ip faults {{\n{chains}}}\n", text=True, check=True)


class Lan:
    """A second network for floating addresses, which need their nodes on one link. `Network.cut` does not affect it."""

    INTERFACE = "eth1"
    NETWORKS = ["192.0.2.0/24", "2001:db8::/64"]

    # A limited link queues this much of its traffic, and may send this much at once to catch up with a late timer.
    QUEUE_SECONDS, BURST_SECONDS = 0.02, 0.002
    # A smaller bucket would have to split the packets of segmentation offload, which costs CPU time.
    BURST_BYTES_MIN = 80 << 10

    def __init__(self, network, hosts):
        self.network, self.hosts = network, hosts
        ip(["link add name lan up type bridge mcast_snooping 0", *self.configuration(CLIENTS, "lan")])
        for host in hosts:
            ip([f"link add port{host} master lan up type veth peer name {self.INTERFACE} netns {network.namespace(host)}"])
            ip([f"link set {self.INTERFACE} up", *self.configuration(host, self.INTERFACE)], network.enter(host))

    @staticmethod
    def address(host):
        return f"192.0.2.{host + 1}"

    @staticmethod
    def with_prefix(address):
        return f"{address}/{64 if ':' in address else 24}"

    @staticmethod
    def configuration(host, interface):
        return [f"address add {Lan.address(host)}/24 dev {interface}", f"address add 2001:db8::{host + 1}/64 dev {interface} nodad"]

    def carry_all_traffic(self):
        """Routes the traffic between the hosts over this network too, so that each has one link to the others."""
        for host in self.hosts:
            others = [other for other in self.hosts if other != host]
            ip([f"route add {address(other)} via {self.address(other)} src {address(host)}" for other in others], self.network.enter(host))

    @contextmanager
    def limited(self, bytes_per_second):
        """Limits what each host sends, and what the bridge sends to it. The rate includes the headers of the packets."""
        burst = max(int(bytes_per_second * self.BURST_SECONDS), self.BURST_BYTES_MIN)
        bucket = ["tbf", "rate", f"{bytes_per_second}bps", "burst", str(burst), "latency", f"{self.QUEUE_SECONDS}s"]
        ends = [end for host in self.hosts for end in [([], f"port{host}"), (self.network.enter(host), self.INTERFACE)]]
        for prefix, device in ends:
            run([*prefix, "tc", "qdisc", "add", "dev", device, "root", *bucket])
        yield
        for prefix, device in ends:
            run([*prefix, "tc", "qdisc", "delete", "dev", device, "root"])

    def sent_bytes(self):
        """Returns the bytes that each host has sent so far."""
        devices = {device["ifname"]: device for device in json.loads(run(["ip", "-json", "-statistics", "link"]))}
        return {host: devices[f"port{host}"]["stats64"]["rx"]["bytes"] for host in self.hosts}

    def add_tap(self):
        """Returns the name of a device for a virtual machine."""
        ip(["tuntap add tap0 mode tap", "link set tap0 master lan up"])
        return "tap0"

    @contextmanager
    def disconnected(self, host):
        """Drops all packets of a host, which still has a link."""
        ip([f"link set port{host} nomaster"])
        yield
        ip([f"link set port{host} master lan"])


class SlowLink:
    """Routes a host's packets through a pair of TUN devices that delay and drop them, as not every kernel has netem."""

    def __init__(self, network, host, round_trip=0.6, loss=0.01):
        self.delay, self.loss = round_trip / 2, loss
        self.ends = [self.open_tun(f"slow{host}"), self.open_tun(f"uplink{host}")]
        ip([
            f"link set uplink{host} netns {network.namespace(host)}",
            f"link set slow{host} txqueuelen 10000 up",
            f"route add {address(host)} dev slow{host} src {address(CLIENTS)}",
        ])
        commands = [f"link set uplink{host} txqueuelen 10000 up", f"route add default dev uplink{host} src {address(host)}"]
        ip(commands, network.enter(host))
        self.is_open = True
        self.thread = threading.Thread(target=self.forward, daemon=True)
        self.thread.start()

    @staticmethod
    def open_tun(name):
        descriptor = os.open("/dev/net/tun", os.O_RDWR)
        fcntl.ioctl(descriptor, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TUN | IFF_NO_PI))
        return descriptor

    def forward(self):
        queue = collections.deque()
        while self.is_open:
            wait = max(0, queue[0][0] - time.monotonic()) if queue else 0.1
            for end in select.select(self.ends, [], [], wait)[0]:
                packet = os.read(end, 2048)
                if random.random() >= self.loss:
                    queue.append((time.monotonic() + self.delay, self.ends[end == self.ends[0]], packet))
            while queue and queue[0][0] <= time.monotonic():
                os.write(*queue.popleft()[1:])

    def close(self):
        """Removes the devices, and with them their routes."""
        self.is_open = False
        self.thread.join()
        for end in self.ends:
            os.close(end)


class RoutedCluster(Cluster):
    """Nodes on the hosts of a `Network`. A node is addressed by its host's number, and named n1, n2, … as it is created."""

    def __init__(self, directory, nodes, hosts, settings="", in_memory=False, client_hosts=0):
        super().__init__(directory, settings)
        self.network = Network(directory, hosts + client_hosts)
        # Hosts for clients that need to be cut off one at a time.
        self.client_hosts = range(hosts + 1, hosts + client_hosts + 1)
        self.nodes, self.hosts, self.in_memory = nodes, range(1, hosts + 1), in_memory
        self.daemons, self.names, self.created = {}, {}, 0
        # The host of a node that is being removed, and may stop at any time.
        self.leaving = None

    def bootstrap(self):
        for host in range(1, self.nodes + 1):
            self.create(host)
        tokens = self.query("cluster", "init", "--bootstrap-expect", str(self.nodes), node=1)[0]["tokens"]
        for host, token in enumerate(tokens, 2):
            self.cli("cluster", "join", token, node=host)
        wait_until(lambda: self.status()["ready"], "the cluster to become ready")

    def node(self, host):
        return self.directory / self.names[host]

    def socket(self, host):
        return self.directory / f"host{host}.sock"

    def create(self, host):
        """Starts an empty node."""
        self.created += 1
        self.names[host] = f"n{self.created}"
        for disk in ("data", "volume"):
            (self.node(host) / disk).mkdir(parents=True)
            if self.in_memory:
                run(["mount", "-t", "tmpfs", "-o", "size=4g,mode=700", disk, self.node(host) / disk])
        (self.node(host) / "holdfastd.toml").write_text(
            f'name = "{self.names[host]}"\ndata_dir = "data"\nvolumes = ["volume"]\n'
            f'[network]\nlisten = "{address(host)}:7400"\nadvertise = "{address(host)}:7400"\n'
            f'[admin]\nsocket = "{self.socket(host)}"\n{self.settings}'
        )
        self.launch(host)

    def launch(self, *hosts):
        for host in hosts:
            command = [*self.network.enter(host), programs() / "holdfastd", "--config", self.node(host) / "holdfastd.toml"]
            with open(self.node(host) / "log", "ab") as log:
                self.daemons[host] = subprocess.Popen(command, stderr=log, env=self.environment, start_new_session=True)
        for host in hosts:
            wait_until(lambda: self.daemons[host].poll() is not None or is_listening(self.socket(host)), "the admin socket")

    def join(self):
        """Adds a node on a free host, and returns the host."""

        def issue():
            """Only voters issue tokens."""
            commands = [self.command("--json", "cluster", "token", node=host) for host in self.daemons if host != self.leaving]
            results = (subprocess.run(command, env=self.environment, capture_output=True) for command in commands)
            return next((json.loads(result.stdout)["tokens"][0] for result in results if result.returncode == 0), None)

        token = wait_until(issue, "a join token", interval=1)
        host = next(host for host in self.hosts if host not in self.names)
        self.create(host)
        self.cli("cluster", "join", token, node=host)
        return host

    def kill(self, *hosts):
        daemons = [self.daemons.pop(host) for host in hosts]
        for daemon in daemons:
            daemon.kill()
        for daemon in daemons:
            daemon.wait()

    def wipe(self, host):
        """Destroys the disks of a stopped node, and keeps its log."""
        for disk in ("data", "volume"):
            if self.in_memory:
                run(["umount", self.node(host) / disk])
            shutil.rmtree(self.node(host) / disk)

    def query(self, *arguments, node=None):
        """Runs a command, by default on any running node, and returns its JSON objects."""
        output = self.cli("--json", *arguments, node=node or next(host for host in self.daemons if host != self.leaving))
        return [json.loads(line) for line in output.splitlines()]

    def status(self):
        return self.query("cluster", "status")[0]

    def metric(self, host, name):
        output = run([*self.network.enter(host), "curl", "--silent", "--noproxy", "*", "http://127.0.0.1:7401/metrics"])
        return sum(float(line.split()[-1]) for line in output.splitlines() if line.startswith(name))

    def leader(self):
        """Waits for a leader and returns its host."""
        def leaders():
            names = [node["name"] for node in self.query("node", "list") if node["role"] == "leader"]
            return [host for host in self.daemons if self.names[host] in names]

        return wait_until(leaders, "a leader")[0]

    def is_settled(self):
        """Returns whether every block has all its replicas, and none is being moved."""
        status = self.status()
        return status["health"] == "healthy" and status["recovery"]["moving_groups"] == 0

    def wait_until_settled(self, seconds):
        """On a timeout, says what the cluster is waiting for."""
        try:
            wait_until(self.is_settled, "the cluster to heal", seconds, interval=1)
        except SystemExit as failure:
            status = self.status()
            alerts = "".join(f"\n  {json.dumps(alert)}" for alert in status["alerts"])
            raise SystemExit(f"{failure}; it is {status['health']}, with recovery {status['recovery']}{alerts}") from None

    def stop(self):
        self.kill(*self.daemons)

    def remove(self):
        """Deletes the directory of a stopped cluster."""
        with open("/proc/self/mounts") as mounts:
            points = [line.split()[1] for line in mounts]
        for point in points:
            if point.startswith(f"{self.directory}/"):
                run(["umount", "--lazy", point])
        shutil.rmtree(self.directory)
