"""Headless Chromium, controlled with the DevTools protocol over a pair of pipes."""

import fcntl
import json
import os
import select
import signal
import subprocess

TIMEOUT_SECONDS = 120
# The sandbox does not work as root or in most containers. The resolver rule keeps Chromium's own services offline.
FLAGS = [
    "--headless", "--remote-debugging-pipe", "--no-sandbox", "--no-first-run", "--no-proxy-server", "--disable-gpu",
    "--disable-dev-shm-usage", "--disable-background-networking", "--disable-component-update", "--disable-extensions",
    "--disable-features=BackForwardCache,RenderDocument", "--hide-scrollbars",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost, EXCLUDE 192.0.2.*",
]


class ProtocolError(Exception):
    """Chromium rejected a command, for example because the page has navigated meanwhile."""


class Tab:
    """A browser with one tab. Events are passed to `on_event(method, parameters)` while commands are in progress."""

    def __init__(self, directory, on_event):
        commands, self.commands = os.pipe()
        self.replies, replies = os.pipe()

        def use_descriptors_3_and_4():
            for target, source in enumerate([fcntl.fcntl(end, fcntl.F_DUPFD_CLOEXEC, 5) for end in (commands, replies)], 3):
                os.dup2(source, target)

        with open(directory / "chromium.log", "w") as log:
            # The full browser takes twice the CPU time, because it draws its own interface even without a display.
            self.process = subprocess.Popen(
                ["chromium-headless-shell", *FLAGS, f"--user-data-dir={directory / 'profile'}", "about:blank"],
                stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                close_fds=False, preexec_fn=use_descriptors_3_and_4, start_new_session=True,
            )
        os.close(commands)
        os.close(replies)
        self.on_event, self.buffer, self.last_id, self.session = on_event, b"", 0, {}
        target = self.call("Target.createTarget", url="about:blank")["targetId"]
        self.session = {"sessionId": self.call("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]}

    def close(self):
        os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()

    def send(self, method, **parameters):
        """Sends a command without waiting for its result."""
        self.last_id += 1
        message = {"id": self.last_id, "method": method, "params": parameters, **self.session}
        os.write(self.commands, json.dumps(message).encode() + b"\0")
        return self.last_id

    def call(self, method, **parameters):
        number = self.send(method, **parameters)
        while (message := self.receive()).get("id") != number:
            pass
        if "error" in message:
            raise ProtocolError(f"{method}: {message['error']['message']}")
        return message["result"]

    def receive(self):
        while b"\0" not in self.buffer:
            assert select.select([self.replies], [], [], TIMEOUT_SECONDS)[0], "Chromium does not respond"
            chunk = os.read(self.replies, 1 << 20)
            assert chunk, "Chromium has exited"
            self.buffer += chunk
        text, self.buffer = self.buffer.split(b"\0", 1)
        message = json.loads(text)
        if "method" in message:
            self.on_event(message["method"], message["params"])
        return message
