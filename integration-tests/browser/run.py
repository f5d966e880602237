"""Drives the console and share pages in headless Chromium: run.py HOLDFAST DIRECTORY

Started by tests/console/mod.rs, with a CLI context for a new one-node cluster. Runs `run(browser)` of each file in steps/,
in the order of their names. A step also fails if a page logs an error or requests anything from another origin,
if a page of which it takes a `shot` does not fit a phone, or if a page has words for the shell outside their fold.

HOLDFAST_STEPS=20,30 runs only those steps and the fixtures. HOLDFAST_SCREENSHOTS names a directory for screenshots.
"""

import base64
import contextlib
import http.client
import json
import os
import runpy
import subprocess
import sys
import time
import urllib.parse
from pathlib import Path

from devtools import ProtocolError, Tab

DEADLINE_SECONDS = 60
FIXTURE_STEP = "15"
PHONE_WIDTH = 390
# Lists what reaches beyond the right edge. A table that scrolls sideways would hide its buttons.
OVERFLOW = """[document.documentElement, ...document.querySelectorAll('main :is(.table, button, .button, input, select)')]
    .filter((box) => box.getBoundingClientRect().left + (box.matches('html, .table') ? box.scrollWidth : box.offsetWidth) > innerWidth + 1)
    .map((box) => box.outerHTML.slice(0, 200))"""
# Finds a command, an option, the path of a guide, or the number of a file. tests/console/wording.rs has the same check.
SHELL_WORDS = r"""(() => {
    const texts = document.createTreeWalker(document.body ?? document, NodeFilter.SHOW_TEXT), words = [];
    while (texts.nextNode()) if (!texts.currentNode.parentElement.closest('details.shell, article.guide')) words.push(texts.currentNode.data);
    return words.join(' ').match(/(^|[\s(`])(holdfast\s+[a-z]|--[a-z]|docs\/\S+\.md|(inode|directory|LIN)\s+\d).{0,60}/)?.[0];
})()"""


def origin_of(url):
    return "{0.scheme}://{0.netloc}".format(urllib.parse.urlsplit(url))


class Browser:
    """A browser, and the CLI of the cluster's first admin."""

    def __init__(self, program, directory):
        self.program, self.tmp = program, directory
        self.origin, self.origins, self.problems = None, set(), []
        # The HTTP status of the current page, and the number of pages loaded so far.
        self.status, self.loads = None, 0
        self.tab = Tab(directory, self.on_event)
        for domain in ["Page", "Network", "Runtime", "Log"]:
            self.tab.call(f"{domain}.enable")
        self.emulate()
        self.tab.call("Emulation.setTimezoneOverride", timezoneId="Asia/Tokyo")

    def on_event(self, method, event):
        if method == "Page.loadEventFired":
            self.loads += 1
        elif method == "Page.javascriptDialogOpening":
            if event["type"] != "confirm":
                self.problems.append(f"unexpected dialog: {event['message']}")
            self.tab.send("Page.handleJavaScriptDialog", accept=True)
        elif method == "Network.requestWillBeSent":
            url = event["request"]["url"]
            if origin_of(url) not in self.origins and not url.startswith("data:"):
                self.problems.append(f"request to another origin: {url}")
        elif method == "Network.responseReceived":
            response = event["response"]
            if event["type"] == "Document":
                self.status = response["status"]
            elif event["type"] != "Fetch" and response["status"] >= 400:
                self.problems.append(f"{response['url']}: status {response['status']}")
        elif method == "Runtime.exceptionThrown":
            self.problems.append(f"exception: {event['exceptionDetails']}")
        # Violations of the content security policy arrive here. Network errors repeat the statuses above.
        elif method == "Log.entryAdded" and event["entry"]["level"] == "error" and event["entry"]["source"] != "network":
            self.problems.append(event["entry"]["text"])

    # The command line

    def run(self, *arguments, input=b""):
        return subprocess.run([self.program, *map(os.fsencode, arguments)], input=input, capture_output=True)

    def cli(self, *arguments, input=b""):
        result = self.run(*arguments, input=input)
        assert result.returncode == 0, f"holdfast {arguments}: {result.stderr.decode()}"
        return result.stdout.decode(errors="surrogateescape")

    def json(self, *arguments):
        """Returns the object that a command prints, or a list unless there is exactly one."""
        values = [json.loads(line) for line in self.cli("--json", *arguments).splitlines()]
        return values[0] if len(values) == 1 else values

    # Navigation

    def login(self, role="admin"):
        """Signs in with a new link, and returns it."""
        url = self.json("console", "--role", role)["url"]
        self.origin = origin_of(url)
        self.allow(url)
        self.goto(url)
        return url

    def allow(self, url):
        self.origins.add(origin_of(url))

    def goto(self, url, status=200):
        url = self.origin + url if url.startswith("/") else url
        self.navigate(lambda: self.tab.call("Page.navigate", url=url))
        assert self.status == status, f"{url}: status {self.status} instead of {status}"

    def navigate(self, action):
        loads = self.loads
        action()
        self.wait(lambda: self.eval("true") and self.loads > loads, "the next page")
        self.check_wording()

    def check_wording(self):
        # A page may be replaced at any time by its own refresh.
        with contextlib.suppress(ProtocolError):
            if found := self.eval(SHELL_WORDS):
                self.problems.append(f"outside a fold for the shell: {found}")

    def wait(self, condition, what):
        deadline = time.monotonic() + DEADLINE_SECONDS
        while True:
            try:
                if result := condition():
                    return result
            except ProtocolError:
                pass
            assert time.monotonic() < deadline, f"timed out waiting for {what}"
            time.sleep(0.1)

    # The current page

    def eval(self, script):
        reply = self.tab.call("Runtime.evaluate", expression=script, returnByValue=True, awaitPromise=True)
        assert "exceptionDetails" not in reply, f"{script}: {reply['result'].get('description')}"
        return reply["result"].get("value")

    def text(self, css="body"):
        return self.eval(f"document.querySelector({json.dumps(css)})?.innerText ?? ''")

    def expect(self, text, css="body", reload=False):
        """Waits until an element contains `text`."""

        def is_shown():
            if text in self.text(css):
                return True
            if reload:
                time.sleep(0.4)
                self.navigate(lambda: self.tab.call("Page.reload"))

        self.wait(is_shown, repr(text))
        self.check_wording()

    def fill(self, css, value):
        """Sets the value of a control. A boolean checks or clears it."""
        field = "checked" if isinstance(value, bool) else "value"
        self.eval(f"""{{
            const control = document.querySelector({json.dumps(css)});
            control.{field} = {json.dumps(value)};
            for (const type of ['input', 'change']) control.dispatchEvent(new Event(type, {{ bubbles: true }}));
        }}""")

    def upload(self, css, path):
        """Chooses a file for a file input."""
        control = self.tab.call("Runtime.evaluate", expression=f"document.querySelector({json.dumps(css)})")
        self.tab.call("DOM.setFileInputFiles", files=[str(path)], objectId=control["result"]["objectId"])

    def click(self, css, navigates=True):
        self.activate(f"document.querySelector({json.dumps(css)})", navigates)

    def press(self, label, navigates=True):
        """Clicks the first button or link with this label, preferring the content to the navigation."""
        selectors = "['main :is(a, button, summary)', 'a, button']"
        candidates = f"{selectors}.flatMap((css) => [...document.querySelectorAll(css)])"
        self.activate(f"{candidates}.find((element) => element.innerText.trim() === {json.dumps(label)})", navigates)

    def activate(self, element, navigates):
        def click():
            try:
                self.eval(f"{element}.click()")
            except ProtocolError:
                assert navigates, "the page navigated"

        self.navigate(click) if navigates else click()

    def fetch(self, url, headers=None):
        """Requests a URL with the browser's cookies, and returns the status, headers and body."""
        url = self.origin + url if url.startswith("/") else url
        cookies = self.tab.call("Network.getCookies", urls=[url])["cookies"]
        cookie = "; ".join(f"{cookie['name']}={cookie['value']}" for cookie in cookies)
        connection = http.client.HTTPConnection(urllib.parse.urlsplit(url).netloc, timeout=DEADLINE_SECONDS)
        connection.request("GET", url.removeprefix(origin_of(url)), headers={"Cookie": cookie, **(headers or {})})
        response = connection.getresponse()
        return response.status, response.headers, response.read()

    def emulate(self, width=1280, height=800, scheme="light"):
        self.screen = (width, height, scheme)
        self.tab.call("Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=False)
        self.tab.call("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])

    def shot(self, name):
        """Checks that the page fits a phone, and saves both views of it."""
        screen = self.screen
        self.save(name)
        self.emulate(PHONE_WIDTH, *screen[1:])
        self.problems += [f"{name} is wider than a phone: {html}" for html in self.eval(OVERFLOW)]
        self.save(f"{name}-phone")
        self.emulate(*screen)

    def save(self, name):
        if directory := os.environ.get("HOLDFAST_SCREENSHOTS"):
            size = self.tab.call("Page.getLayoutMetrics")["cssContentSize"]
            image = self.tab.call("Page.captureScreenshot", captureBeyondViewport=True, clip={**size, "scale": 1})
            os.makedirs(directory, exist_ok=True)
            Path(directory, f"{name}.png").write_bytes(base64.b64decode(image["data"]))


def run_step(browser, path):
    print(f"step {path.stem}", flush=True)
    try:
        browser.login()
        runpy.run_path(path)["run"](browser)
        assert not browser.problems, browser.problems
    except Exception:
        print(f"{browser.eval('location.href')} (status {browser.status}) shows:\n{browser.text()}", browser.problems)
        browser.save("failure")
        raise


def main():
    browser = Browser(sys.argv[1], Path(sys.argv[2]))
    selected = os.environ.get("HOLDFAST_STEPS")
    try:
        for path in sorted(Path(__file__).parent.glob("steps/*.py")):
            if not selected or path.name.startswith((FIXTURE_STEP, *selected.split(","))):
                run_step(browser, path)
    finally:
        browser.tab.close()


if __name__ == "__main__":
    main()
