"""A signed APT repository, from which the machines of a test install and upgrade the packages. Needs apt-utils."""

import functools
import http.server
import os
import threading

from harness.cluster import ROOT, run

PACKAGES = "holdfast holdfast-server holdfast-smb"
# The machines reach only this source.
UPDATE = "apt-get update -o Dir::Etc::sourcelist=sources.list.d/holdfast.list -o Dir::Etc::sourceparts=- -o APT::Get::List-Cleanup=0"
PORT = 8080
KEY = "test@example.org"
KEYRING = "holdfast-archive-keyring.gpg"


class QuietHandler(http.server.SimpleHTTPRequestHandler):
    def log_message(self, *_arguments):
        pass


class Repository:
    """Serves the packages in the directory `packages` at `address`, with a key that is made for it."""

    def __init__(self, cleanup, work, address, packages):
        self.root, self.url = work / "apt", f"http://{address}:{PORT}"
        keys = work / "gnupg"
        keys.mkdir(mode=0o700)
        os.environ["GNUPGHOME"] = str(keys)
        cleanup.callback(run, ["gpgconf", "--kill", "gpg-agent"])
        run(["gpg", "--batch", "--passphrase", "", "--quick-generate-key", KEY, "ed25519"])
        self.publish(packages)
        server = http.server.ThreadingHTTPServer((address, PORT), functools.partial(QuietHandler, directory=self.root))
        threading.Thread(target=cleanup.enter_context(server).serve_forever, daemon=True).start()

    def publish(self, packages):
        """Adds the packages of a directory. A machine sees them once it has run UPDATE."""
        run([ROOT / "scripts/apt-repository", packages, self.root, KEY])

    def add_to(self, machine):
        """Makes it one of the machine's sources, as docs/install.md does."""
        keyring = f"usr/share/keyrings/{KEYRING}"
        (machine.root / keyring).write_bytes((self.root / KEYRING).read_bytes())
        source = f"deb [signed-by=/{keyring}] {self.url} $VERSION_CODENAME main"
        machine.run(f'. /etc/os-release; echo "{source}" >/etc/apt/sources.list.d/holdfast.list; {UPDATE}')
