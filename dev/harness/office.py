"""An office with a desktop, a bucket and a mail server, and the steps in the browser that scripts/test-first-run and test-week share."""

import os
import re
import socket
import socketserver
import subprocess
import sys
import threading
from contextlib import suppress
from pathlib import Path
from urllib.parse import urlsplit

from harness.cluster import S3, run, wait_until
from harness.machines import Machine
from harness.workload import log

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "integration-tests/browser"))
from run import Browser, origin_of

FORMS_MAX = 12
# What the loss of the system disk may cost.
LAST_SECONDS = 5
DESKTOP, SERVER, REPLACEMENT = "192.0.2.1", "192.0.2.11", "192.0.2.12"
S3_PORT, SMTP_PORT = 9000, 25
ADMIN_PASSWORD = "correct horse battery staple"
PASSWORDS = {"ann": "Planning-Board-2027", "bob": "purple monkey dishwasher"}
# Makes the shared file too large to be stored with its metadata, so that it needs the data disk.
PREAMBLE = os.urandom(1 << 20).hex()
FULL_NAMES = {"ann": "Ann Müller", "bob": "Bob Smith"}


class Admin(Browser):
    """A browser that accepts the server's certificate, and counts the forms that it submits."""

    def __init__(self, directory, guide):
        """It saves only the pictures of `guide`."""
        self.forms, self.guide = 0, guide
        super().__init__(None, directory)
        self.tab.call("Security.setIgnoreCertificateErrors", ignore=True)
        self.tab.call("Emulation.setTimezoneOverride", timezoneId="Europe/Berlin")
        self.tab.call("Browser.setDownloadBehavior", behavior="allow", downloadPath=str(directory))
        self.emulate(width=1200, height=640)

    def on_event(self, method, event):
        self.forms += method == "Network.requestWillBeSent" and event["request"]["method"] == "POST"
        super().on_event(method, event)

    def save(self, name):
        if name.startswith(self.guide) and not name.endswith("-phone"):
            super().save(name)

    def expect(self, text, css="body", reload=False):
        try:
            super().expect(text, css, reload)
        except AssertionError:
            log(self.text("main"))
            raise

    def open(self, link):
        self.origin, self.forms = origin_of(link), 0
        self.allow(link)
        self.goto(link)

    def submit(self, button, picture=None, **values):
        for name, value in values.items():
            self.fill(f"main [name='{name}']", value)
        if picture:
            self.shot(picture)
        self.press(button)
        assert self.status == 200 and not self.problems, f"{button}: {self.problems}\n{self.text()}"

    def report(self, goal):
        log(f"{goal}: {self.forms} forms")
        assert self.forms <= FORMS_MAX


def serve(cleanup, port, handle):
    """Calls `handle` with each connection to a port of the desktop."""
    handler = type("Handler", (socketserver.BaseRequestHandler,), {"handle": lambda self: handle(self.request)})
    server = cleanup.enter_context(socketserver.ThreadingTCPServer((DESKTOP, port), handler))
    server.daemon_threads, server.block_on_close = True, False
    threading.Thread(target=server.serve_forever, daemon=True).start()


def forward(client, port):
    def copy(source, target):
        with suppress(OSError):
            while data := source.recv(1 << 16):
                target.sendall(data)
            target.shutdown(socket.SHUT_WR)

    with socket.create_connection(("127.0.0.1", port)) as server:
        threading.Thread(target=copy, args=(client, server), daemon=True).start()
        copy(server, client)


def receive_mail(client, mailbox):
    """Accepts every command of RFC 5321."""
    lines = client.makefile("rb")
    client.sendall(b"220 ready\r\n")
    for line in lines:
        if line == b"DATA\r\n":
            client.sendall(b"354 go on\r\n")
            mailbox.append(b"".join(iter(lines.readline, b".\r\n")))
        client.sendall(b"250 ok\r\n")


def start_bucket(cleanup, work):
    """Returns the values of the form that adds the bucket."""
    s3 = S3(work, 0)
    cleanup.callback(s3.stop)
    serve(cleanup, S3_PORT, lambda client: forward(client, urlsplit(s3.endpoint).port))
    credentials = {"key_id": os.environ["AWS_ACCESS_KEY_ID"], "secret": os.environ["AWS_SECRET_ACCESS_KEY"]}
    return {"provider": "other", "url": s3.url.split("?")[0], "endpoint": f"http://{DESKTOP}:{S3_PORT}", "allow_http": True, **credentials}


def mount_disk(cleanup, work, name):
    """Returns the mount point of an empty disk, which belongs to root."""
    disk = work / f"{name}-disk"
    disk.mkdir()
    run(["sh", "-ec", 'truncate -s 20G "$0.img"; mkfs.ext4 -q "$0.img"; mount -o loop "$0.img" "$0"', disk])
    cleanup.callback(run, ["umount", disk])
    return disk


def boot(cleanup, work, name, address, interface, *disks):
    """Returns a machine that has the disks at /srv/disk1 and so on."""
    machine = Machine(name, work, address, {f"/srv/disk{number}": disk for number, disk in enumerate(disks, 1)}, interface)
    cleanup.callback(machine.discard)
    machine.boot()
    return machine


def install(machine, packages="./holdfast*.deb"):
    """Returns the setup link, after it has checked that nothing else is open."""
    printed = machine.run(f"cd /tmp; apt install --yes {packages}")
    log("\n".join(printed.splitlines()[-10:]))
    [link] = re.findall(r"https://\S+/login\?token=\w+", printed)
    sockets = [line.split() for line in machine.run("cat /proc/net/tcp /proc/net/tcp6").splitlines()]
    listening = [local.split(":") for _, local, _, state, *_ in sockets if state == "0A"]
    ports = {int(port, 16) for address, port in listening if not address.endswith("7F")}
    assert ports == {urlsplit(link).port}, ports
    return link


def smb(host, user, commands):
    login = f"{user}%{PASSWORDS[user]}"
    return subprocess.run(["smbclient", f"//{host}/Büro", "-U", login, "-c", commands], capture_output=True, text=True)


def edit(host, user, work, expected):
    """Checks the text of the shared file, and appends the user's name."""
    local = work / "plan.txt"
    local.write_text("")
    if expected:
        wait_until(lambda: smb(host, user, f"get plan.txt {local}").returncode == 0, f"the share on {host}", interval=1)
        assert local.read_text() == PREAMBLE + expected, local.read_text()[-100:]
    local.write_text(f"{PREAMBLE}{expected}{user} ")
    stored = smb(host, user, f"put {local} plan.txt")
    assert stored.returncode == 0, stored


def first_form(admin, link, purpose, picture):
    admin.open(link)
    admin.fill(f"[name=purpose][value={purpose}]", True)
    admin.submit("Continue", picture, password=ADMIN_PASSWORD, password_again=ADMIN_PASSWORD)
    admin.submit("Add disks", picture and "first-day-disks", **{"disk./srv/disk1": True})


def set_up(admin, link, bucket, work):
    first_form(admin, link, "new", "first-day-start")
    for row, name in enumerate(PASSWORDS):
        for field, value in {"name": name, "full_name": FULL_NAMES[name], "password": PASSWORDS[name]}.items():
            admin.fill(f"[name={field}{row}]", value)
    admin.submit("Create accounts", "first-day-people")
    admin.submit("Create share", "first-day-share", name="Büro")
    edit(SERVER, "ann", work, "")
    edit(SERVER, "bob", work, "ann ")
    admin.submit("Add bucket", "first-day-bucket", **bucket, passphrase=ADMIN_PASSWORD, passphrase_again=ADMIN_PASSWORD)
    admin.press("Download recovery kit", navigates=False)
    admin.wait((work / "cloud.kit").exists, "the download")
    admin.upload("[name=kit]", work / "cloud.kit")
    admin.submit("Back up every night", "first-day-kit")
    admin.submit("Send a test message", "first-day-email", server=DESKTOP, scheme="smtp+plain", recipients="it@example.com")
    admin.expect(rf"\\{SERVER}\Büro", "#shares")
    admin.expect(" ago", "#shares")
    admin.shot("first-day-connect")
    admin.report("a protected share")
    admin.press("Open the overview")
    admin.shot("console")
    admin.goto(link, status=401)


def import_disk(admin, link, work):
    admin.open(link)
    admin.upload("[name=kit]", work / "cloud.kit")
    admin.submit("Import the disks")
    admin.expect("The server is back")
    admin.report("the import")
    admin.goto("/", status=401)
    admin.submit("Sign in", user="admin", password=ADMIN_PASSWORD)


def replace_disk(admin, work):
    admin.forms = 0
    admin.goto("/")
    admin.expect("Replace and refill the disk", "main", reload=True)
    admin.press("Replace and refill the disk")
    admin.fill("form[action$=replacement] [name=dir][value='/srv/disk2']", True)
    admin.upload("[name=kit]", work / "cloud.kit")
    admin.submit("Replace disk")
    admin.expect("No file lacks data", "main")
    admin.report("the replacement of the data disk")
