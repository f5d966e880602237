"""The checks of `scripts/conformance --smb`, on one node in network and mount namespaces of their own."""

import ctypes
import json
import re
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from contextlib import contextmanager
from pathlib import Path

from harness.cluster import Cluster, cache, run, wait_until

SUITES = ["create", "read", "rename", "lock", "streams", "dir", "acls", "lease", "durable-open", "durable-v2-open"]
KNOWN_DIFFERENCES = {
    # The cluster ignores a DACL without entries, for the sake of macOS. This case expects such a DACL to deny access.
    ("create", "nulldacl"),
    # It expects a file's allocated size to grow in steps of 4 KiB.
    ("durable-open", "alloc-size"),
}
ADDRESS = "192.0.2.51"
CONTROLLER = "192.0.2.10"
REALM = "AD.EXAMPLE.ORG"
PASSWORD = "Long pass word%1"
FIRST_DOMAIN_ID = 100_000_000
JOIN = ["smb", "join", REALM.lower(), "--user", "Administrator", "--computer", "nas"]


def isolate(work):
    clone_newnet, clone_newns = 0x40000000, 0x20000
    if ctypes.CDLL(None).unshare(clone_newnet | clone_newns) != 0:
        raise SystemExit("conformance: cannot create namespaces")
    (work / "resolv.conf").write_text(f"nameserver {CONTROLLER}\n")
    for line in [
        "mount --make-rprivate /",
        f"mount --bind {work}/resolv.conf /etc/resolv.conf",
        "ip link set lo up",
        "ip link add eth0 up type veth peer name far",
        "ip link set far up",
        "ip address add 192.0.2.1/24 dev eth0",
        f"ip address add {CONTROLLER}/24 dev eth0",
    ]:
        run(line.split())


def server_pid(cluster):
    """Returns a process in the namespaces of the node's SMB server."""
    return run(["pgrep", "--parent", str(cluster.daemons[0].pid), "--exact", "unshare"]).strip()


def torture(work, share, suite):
    """Returns the outcome of each case."""
    command = ["smbtorture", "--configfile=/dev/null", f"--basedir={work}", "-U", f"tester%{PASSWORD}", f"//{ADDRESS}/{share}"]
    output = subprocess.run([*command, f"smb2.{suite}"], capture_output=True, timeout=1800).stdout.decode(errors="replace")
    return {case: outcome for outcome, case in re.findall(r"^(success|failure|error|skip): (\S+)", output, re.MULTILINE)}


def compare_with_local_share(cluster, work, suites):
    """Every case that passes on a local directory, under the same smbd and settings, must pass on Holdfast, except `KNOWN_DIFFERENCES`."""
    cluster.cli("user", "create", "tester")
    for share in "cluster", "local":
        cluster.cli("fs", "mkdir", "-m", "777", f"/{share}")
        created = cluster.cli("--json", "export", "create", share, f"/{share}", "--smb", "--address", ADDRESS)
        wait_until(lambda share=share: smbclient(f"tester%{PASSWORD}", share, "ls"), "the share")
    (work / "local").mkdir()
    (work / "local").chmod(0o777)
    root = json.loads(cluster.cli("--json", "fs", "stat", "/local"))["lin"]
    mount_point = f"/run/samba/shares/{json.loads(created)['id']}-{root}"
    run(["nsenter", "--target", server_pid(cluster), "--mount", "mount", "--bind", work / "local", mount_point])
    passed = True
    for suite in suites:
        local = torture(work, "local", suite)
        ours = torture(work, "cluster", suite)
        expected = [case for case, outcome in local.items() if outcome == "success"]
        worse = [case for case in expected if ours.get(case) != "success"]
        count = list(ours.values()).count("success")
        print(f"smb2.{suite}: {count} of {len(ours)} pass, {len(expected)} on a local share", *worse, sep="\n  fails: ", flush=True)
        # A wrong setting harms both shares, so these are for comparison with another release.
        both = [case for case, outcome in local.items() if outcome in ("failure", "error") and ours.get(case) != "success"]
        print("  fails on both:", *both or ["none"], flush=True)
        passed &= bool(expected) and all((suite, case) in KNOWN_DIFFERENCES for case in worse)
    crashes = (cluster.node(1) / "log").read_text(errors="replace").count("Samba: PANIC")
    if crashes:
        print(f"smbd has crashed {crashes} times", flush=True)
    return passed and not crashes


def smbclient(login, share, commands, *options, host=ADDRESS, environment=None):
    command = ["smbclient", "--configfile=/dev/null", "-U", login, *options, f"//{host}/{share}", "-c", commands]
    result = subprocess.run(command, capture_output=True, text=True, env=environment)
    return result.returncode == 0 and "NT_STATUS_" not in result.stdout + result.stderr


@contextmanager
def controller(work):
    """Runs the controller of a new domain, and yields a function that runs `samba-tool` on it."""
    directory = work / "controller"
    directory.mkdir()
    settings = directory / "etc/smb.conf"
    configuration = f"--configfile={settings}"
    options = [f"interfaces={CONTROLLER}/24", "bind interfaces only=yes", f"log file={directory}/log", "disable netbios=yes"]
    provision = ["samba-tool", "domain", "provision", f"--targetdir={directory}", configuration, f"--realm={REALM}", "--domain=OFFICE"]
    settings.parent.mkdir()
    settings.touch()
    run([*provision, "--host-name=dc", f"--host-ip={CONTROLLER}", f"--adminpass={PASSWORD}", *(f"--option={text}" for text in options)])
    # Provisioning takes the forwarder from resolv.conf, so the controller would forward queries for foreign names to itself without end.
    settings.write_text(re.sub(r".*dns forwarder.*\n", "", settings.read_text()))
    script = "for path in /run /var/lib/samba /var/log/samba; do mount -t tmpfs tmpfs $path; done; mkdir /run/samba; exec \"$@\""
    samba = ["samba", configuration, "--foreground", "--model=single", "--option=server services=-dnsupdate -kcc -drepl -ntp_signd"]
    command = ["unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc", "sh", "-c", script, "sh", *samba]
    process = subprocess.Popen(command, stdin=subprocess.DEVNULL)
    try:
        admin = f"OFFICE\\Administrator%{PASSWORD}"
        wait_until(lambda: smbclient(admin, "netlogon", "ls", host=CONTROLLER), "the domain controller", interval=1)
        yield lambda *arguments: run(["samba-tool", *arguments, configuration])
    finally:
        process.kill()
        process.wait()


def serve_domain_user(cluster, work):
    with controller(work) as samba_tool:
        samba_tool("user", "create", "carol", PASSWORD)
        rid = int(re.search(r"objectSid: S-.*-(\d+)", samba_tool("user", "show", "carol"))[1])
        carol = f"OFFICE\\carol%{PASSWORD}"
        cluster.cli("user", "create", "ann")
        cluster.cli("fs", "mkdir", "-m", "777", "/office")
        cluster.cli("export", "create", "office", "/office", "--smb", "--address", ADDRESS, "--no-root-squash")
        wrong = subprocess.run(cluster.command(*JOIN), env=dict(cluster.environment, HOLDFAST_SMB_PASSWORD="wrong"))
        assert wrong.returncode != 0
        print(cluster.cli(*JOIN), end="", flush=True)

        cluster.cli("smb", "refresh")
        assert "carol" in cluster.cli("user", "list"), "the domain's accounts have not been copied"

        def creates(name, login, uid, *options, **keywords):
            wait_until(lambda: smbclient(login, "office", "ls", *options, **keywords), f"the login for {name}", 40, interval=1)
            assert smbclient(login, "office", f"mkdir {name}", *options, **keywords), name
            owner = json.loads(cluster.cli("--json", "fs", "stat", f"/office/{name}"))["uid"]
            assert uid in (None, owner), f"{name} belongs to {owner}, not to {uid}"
            print(f"domain: {name} belongs to {owner}", flush=True)

        creates("ntlm", carol, FIRST_DOMAIN_ID + rid)
        creates("local-user", f"NAS\\ann%{PASSWORD}", None)
        cluster.cli("fs", "mkdir", "/office/private")
        creates("private/domain-admin", f"OFFICE\\Administrator%{PASSWORD}", None)
        assert not smbclient(carol, "office", "mkdir private/carol")
        cluster.cli("fs", "mkdir", "-m", "777", "/squashed")
        cluster.cli("export", "create", "squashed", "/squashed", "--smb", "--address", ADDRESS)
        admin = f"OFFICE\\Administrator%{PASSWORD}"
        wait_until(lambda: smbclient(admin, "squashed", "ls"), "the share that squashes root", 40, interval=1)
        assert smbclient(carol, "squashed", "mkdir own")
        smbcacls = ["smbcacls", "--configfile=/dev/null", f"//{ADDRESS}/squashed", "own", "-U"]
        run([*smbcacls, carol, "--set", "ACL:OFFICE\\carol:ALLOWED/0/FULL"])
        subprocess.run([*smbcacls, admin, "--chown", "OFFICE\\Administrator"])
        owner = json.loads(cluster.cli("--json", "fs", "stat", "/squashed/own"))["uid"]
        assert owner == FIRST_DOMAIN_ID + rid, "a domain admin has taken a file in spite of root squashing"
        for group, login in ("S-1-5-32-544", admin), ("S-1-5-32-545", carol):
            assert smbclient(f"NAS\\ann%{PASSWORD}", "squashed", f"mkdir {group}")
            run([*smbcacls[:3], group, "-U", f"NAS\\ann%{PASSWORD}", "--set", f"ACL:{group}:ALLOWED/3/CHANGE"])
            assert smbclient(login, "squashed", f"mkdir {group}/inner"), f"a domain account is not in {group}"
        cluster.cli("export", "create", "home", "/home", "--smb", "--address", ADDRESS, "--homes", "--recycle-bin", "1d")
        for login in carol, f"office\\CAROL%{PASSWORD}":
            assert smbclient(login, "home", "put /etc/passwd letter; del letter"), "a domain account has no home"
        cluster.cli("fs", "stat", "/home/OFFICE\\carol/Recycle Bin/OFFICE\\carol/letter (2)")
        assert smbclient(carol, "home", "ls \"Recycle Bin/OFFICE\uf026carol/letter\"")
        assert not smbclient("OFFICE\\carol%wrong", "office", "ls")
        # The new server has nothing but the replicated state, like one on another node.
        cluster.daemons[0].kill()
        cluster.daemons[0].wait()
        cluster.daemons[0] = cluster.launch(1)
        creates("after-a-crash", carol, FIRST_DOMAIN_ID + rid)
        (work / "krb5.conf").write_text(f"[libdefaults]\ndefault_realm = {REALM}\n[realms]\n{REALM} = {{\nkdc = {CONTROLLER}\n}}\n")
        options = ["--use-kerberos=required", f"--ip-address={ADDRESS}"]
        environment = dict(cluster.environment, KRB5_CONFIG=str(work / "krb5.conf"))
        creates("kerberos", f"carol@{REALM}%{PASSWORD}", FIRST_DOMAIN_ID + rid, *options, host=f"nas.{REALM}", environment=environment)
        assert smbclient(f"carol@{REALM}%{PASSWORD}", "home", 'ls "Recycle Bin"', *options, host=f"nas.{REALM}", environment=environment)
        print(cluster.cli("smb", "leave"), end="", flush=True)
        creates("after-leaving", f"ann%{PASSWORD}", None)
        assert not smbclient(carol, "office", "ls")
        print(cluster.cli(*JOIN), end="", flush=True)
        creates("after-joining-again", carol, FIRST_DOMAIN_ID + rid)


def print_log(cluster):
    print(*(cluster.node(1) / "log").read_text(errors="replace").splitlines()[-30:], sep="\n")


@contextmanager
def node():
    """Moves this process into namespaces of its own, and yields a one-node cluster that has the floating address."""
    work = Path(tempfile.mkdtemp(prefix="holdfast-conformance-"))
    work.chmod(0o755)
    isolate(work)
    cluster = Cluster(work, settings='[nfs]\nlisten = "0.0.0.0:2049"\n')
    cluster.nodes = 1
    cluster.environment.update(HOLDFAST_PASSWORD=PASSWORD, HOLDFAST_SMB_PASSWORD=PASSWORD)
    try:
        cluster.bootstrap()
        cluster.cli("address", "create", f"{ADDRESS}/24", "--interface", "eth0")
        yield cluster
    except BaseException:
        print_log(cluster)
        raise
    finally:
        cluster.stop()
        shutil.rmtree(work)


def check(selection):
    """Runs the selected suites of smbtorture and the checks `caching` and `domain`. Returns whether they pass."""
    selection = selection or [*SUITES, "caching", "domain"]
    if not all(map(shutil.which, ["smbd", "smbtorture", "winbindd", "samba-tool"])):
        raise SystemExit("conformance: Samba is missing: run scripts/setup --smb")
    with node() as cluster:
        suites = [suite for suite in selection if suite not in ("caching", "domain")]
        passed = not suites or compare_with_local_share(cluster, cluster.directory, suites)
        if "caching" in selection:
            sys.path.append(sysconfig.get_path("purelib", "venv", dict(base=cache() / "python-smb")))
            from harness.checks import smb_caching

            smb_caching.check(cluster)
        if "domain" in selection:
            serve_domain_user(cluster, cluster.directory)
    if "caching" in selection:
        smb_caching.check_planned_move()
    return passed
