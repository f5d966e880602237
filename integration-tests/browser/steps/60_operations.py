"""Addresses, notifications, the modes of a node, join tokens, activity and space, with their errors and roles."""

import http.server
import os
import threading


class Webhook(http.server.BaseHTTPRequestHandler):
    received = 0

    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        Webhook.received += 1
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_):
        pass


def run(b):
    addresses(b)
    notifications(b)
    nodes(b)
    activity_and_space(b)

    b.login("viewer")
    for path in ["/addresses", "/notifications", "/nodes", "/activity", "/space"]:
        b.goto(path)
        assert not b.eval("document.querySelectorAll('main form').length"), f"a viewer has a form on {path}"
    assert b.eval("location.pathname") == "/space/snapshots", "a viewer sees no file names"


def value(b, name):
    return b.eval(f"document.querySelector('[name={name}]').value")


def addresses(b):
    b.goto("/addresses")
    b.expect("No floating addresses")
    b.goto("/addresses/192.0.2.50")
    b.fill("[name=address]", "nonsense")
    b.press("Change address")
    assert b.status == 400 and b.text("form .alert") and value(b, "address") == "nonsense"
    b.shot("addresses-error")


def notifications(b):
    server = http.server.HTTPServer(("127.0.0.1", 0), Webhook)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    url = f"http://127.0.0.1:{server.server_port}/secret"
    b.goto("/notifications")
    b.expect("No notifications")
    for name, text in {"name": "not a name", "kind": "webhook", "url": url}.items():
        b.fill(f"[name={name}]", text)
    b.press("Test and add")
    b.expect("invalid notification name", "form .alert")
    assert (value(b, "kind"), value(b, "url")) == ("webhook", url)
    b.shot("notifications-error")
    b.fill("[name=name]", "chat")
    b.press("Test and add")
    b.expect("accepted a test message")
    assert Webhook.received > 0 and "/secret" not in b.text()
    b.shot("notifications")
    b.press("Test")
    b.expect("Sent a test message to chat")
    server.shutdown()
    server.server_close()
    b.press("Test")
    b.expect("cannot deliver")
    b.press("Remove")
    b.expect("No notifications")


def nodes(b):
    b.goto("/nodes")
    b.press("Add a node")
    b.press("In a shell", navigates=False)
    b.expect("holdfastd --data-dir DIR --join ", "#command")
    assert b.text("#command").endswith(" " + b.text("#token"))
    b.shot("nodes-token")
    b.press("Done")
    b.press("Manage")
    b.shot("node")
    b.fill("[name=name]", "another")
    b.press("Remove node")
    b.expect("enter its name", "form .alert")
    b.fill("[name=name]", b.json("node", "list")["name"])
    b.press("Remove node")
    assert b.status >= 400 and "enter its name" not in b.text(), "the cluster refuses to remove its only node"
    b.shot("node-error")
    b.fill("[name=force]", True)
    b.fill("form:has([name=force]) [name=confirm]", "confirm")
    b.press("Change mode")
    assert b.json("node", "list")["mode"] == "maintenance"
    b.press("Manage")
    b.press("Change mode")
    assert b.json("node", "list")["mode"] == "in-service"


def activity_and_space(b):
    b.cli("fs", "mkdir", "/sized")
    b.cli("fs", "mkdir", "/sized/large")
    b.cli("fs", "append", "/sized/large/data", input=os.urandom(3 << 20))
    b.cli("fs", "append", "/sized/a-small-file", input=b"x")
    b.goto("/activity")
    b.expect("MiB in the last", ".stat:nth-child(2)")
    b.shot("activity")

    b.goto("/space/capacity")
    b.expect("The forecast needs a week")
    b.shot("capacity")
    b.goto("/space")
    b.press("sized/")
    assert "large/" in b.text("tbody tr") and "3.00 MiB" in b.text("tbody tr"), "the largest entry is first"
    b.shot("space")
    b.goto("/space?path=/sized/a-small-file", status=400)
    b.goto("/space/snapshots")
    b.expect("Held by snapshots")
    b.shot("space-snapshots")
    b.press("Sites")
    b.expect("vault", "tbody")
    b.shot("space-sites")
    b.cli("fs", "rm", "-r", "/sized")
