"""Browses files, snapshots and backups; deletes files and restores them."""

import os
import re
from urllib.parse import quote

HOSTILE = [
    b"<img src=x onerror=alert(1)>",
    b"\"quotes' & `ticks`",
    b"100%41 +a?b=c#d",
    b"back\\x41slash",
    b"invalid \xff\xfe",
    "invoice\u202egpj.exe".encode(),
    b"two\r\nlines ",
]
# A directory whose own name is hostile, so that every link and form below it must preserve bytes.
ODD = b"/archive/odd <b>\xff\n%2F&path=x"
REPORT = os.urandom(100_000)
SPARSE = bytes(3 << 20) + b"end" + bytes(5000)


def names(b):
    return b.eval("[...document.querySelectorAll('td.entry a .name')].map(name => name.textContent)")


def link(b, css):
    return b.eval(f"document.querySelector({css!r}).getAttribute('href')")


def row(b, name):
    return f"tbody tr:nth-child({names(b).index(name) + 1})"


def destination(b):
    return b.eval("document.querySelector('[name=destination]').value")


def cat(b, path):
    status, _, content = b.fetch(f"/files/download?path={quote(path)}")
    assert status == 200, (path, status)
    return content


def populate(b):
    root = os.fsencode(b.tmp)
    for directory in (ODD, b"/archive/many", b"/archive/empty"):
        os.makedirs(root + directory)
    files = {ODD + b"/" + name: name for name in HOSTILE}
    files |= {b"/archive/many/%03d" % number: b"" for number in range(250)}
    files[b"/archive/report.pdf"] = REPORT
    for path, content in files.items():
        with open(root + path, "wb") as file:
            file.write(content)
    with open(root + b"/archive/disk.img", "wb") as file:
        file.seek(3 << 20)
        file.write(b"end")
        file.truncate(len(SPARSE))
    os.symlink("many", root + b"/archive/link")
    b.cli("fs", "put", "-r", str(b.tmp / "archive"), "/archive")
    b.cli("policy", "create", "archive", "--site", "vault", "/archive")
    b.cli("backup", "run", "archive")


def check_source(b, source):
    """Checks paging, hostile names and symbolic links under /archive. `source` is the start of a query string."""
    b.goto(f"/files?{source}path=/archive/many")
    pages = [names(b)]
    for _ in range(2):
        b.press("Next page")
        pages.append(names(b))
    assert [len(page) for page in pages] == [100, 100, 50], pages
    assert sum(pages, []) == [f"{number:03}" for number in range(250)]
    for typed, first in [("12", ["120"]), ("z", [])]:
        b.fill("[name=name]", typed)
        b.press("Jump to name")
        assert names(b)[:1] == first, (typed, names(b))

    b.goto(f"/files?{source}path=/archive")
    b.expect("link → many")
    assert b.fetch(f"/files?{source}path=/archive/link/000")[0] == 404
    b.click(row(b, r"odd <b>\xff\n%2F&path=x") + " td.entry a")
    shown = names(b)
    assert len(shown) == len(HOSTILE) and r"invoice\u{202e}gpj.exe" in shown and r"invalid \xff\xfe" in shown, shown
    assert b.eval("document.querySelectorAll('main img, main b').length") == 0


def downloads(b, source):
    b.goto(f"/files?{source}path={quote(ODD)}")
    urls = b.eval("[...document.querySelectorAll('a[href^=\"/files/download\"]')].map(a => a.getAttribute('href'))")
    assert [b.fetch(url)[2] for url in urls] == sorted(HOSTILE)
    url = f"/files/download?{source}path=/archive/disk.img"
    assert b.fetch(url)[2] == SPARSE
    status, headers, content = b.fetch(url, headers={"Range": f"bytes={(3 << 20) - 2}-{(3 << 20) + 4}"})
    assert (status, content) == (206, b"\0\0end\0\0")
    assert headers["content-disposition"].startswith("attachment")


def restore_from_backup(b):
    """Deletes a file and restores it, twice: the second job must not be mistaken for the first."""
    for attempt in range(2):
        b.goto("/files?path=/archive")
        b.click(row(b, "report.pdf") + " button.danger")
        b.expect("Deleted /archive/report.pdf")
        assert "report.pdf" not in names(b)
        b.shot("files-deleted")
        b.press("Earlier versions")
        b.shot("files-versions")
        b.click("a[href*='backup=']")
        assert "deleted since" in b.text(row(b, "report.pdf")) and b.text("tbody").count("deleted since") == 1
        b.shot("files-backup")
        b.click(row(b, "report.pdf") + " a.primary")
        assert destination(b) == "/archive/report.pdf"
        b.shot("restore-form")
        if attempt == 0:
            b.press("Start restore")
            b.expect("use the site's recovery kit")
            b.shot("restore-without-kit")
            b.upload("input[type=file]", b.kit)
        else:
            b.fill("textarea[name=kit]", b.kit.read_text())
        b.press("Start restore")
        b.expect("Restored /archive/report.pdf.")
        b.shot("restore-done")
        assert cat(b, "/archive/report.pdf") == REPORT


def restore_from_snapshot(b, snapshot):
    """Restores a hostile file to its own path, and a directory next to its original."""
    b.goto(f"/files?path={quote(ODD)}")
    b.click(row(b, r"two\r\nlines ") + " button.danger")
    b.goto(f"/files?{snapshot}path={quote(ODD)}")
    b.shot("files-snapshot")
    b.click("tbody a.primary")
    b.press("Start restore")
    b.expect("succeeded")
    assert cat(b, ODD + b"/two\r\nlines ") == b"two\r\nlines "

    b.goto(f"/restores/new?{snapshot}path=/archive")
    assert destination(b) == "/archive.restored"
    b.shot("restore-existing")
    b.fill("[name=destination]", "/archive")
    b.press("Start restore")
    b.expect("The destination exists")
    b.fill("[name=existing]", "skip")
    b.press("Start restore")
    b.expect("succeeded")
    b.goto(f"/restores/new?{snapshot}path=/archive")
    b.fill("[name=destination]", "/copies/archive")
    b.press("Start restore")
    b.expect("259 files, 4 folders, 1 symbolic link")
    b.expect("succeeded")
    assert cat(b, "/copies/archive/disk.img") == SPARSE

    b.cli("fs", "mkdir", "/limited")
    b.cli("quota", "set", "/limited", "--inodes", "5")
    b.goto(f"/restores/new?{snapshot}path={quote(ODD)}")
    b.fill("[name=destination]", "/limited/odd")
    b.press("Start restore")
    b.expect("paths could not be restored")
    b.shot("restore-partial")
    b.cli("quota", "delete", "/limited")


def failing_site(b, backup):
    """A site that is gone is an error, and so is a backup whose data is."""
    vault = b.tmp / "vault"
    vault.rename(b.tmp / "unmounted")
    b.goto("/backups")
    assert str(vault) in b.text("main .alert.bad")
    b.shot("backups-unreachable")
    (b.tmp / "unmounted").rename(vault)

    (vault / "objects").rename(b.tmp / "objects")
    b.goto(f"/restores/new?{backup}path=/archive/report.pdf")
    b.upload("input[type=file]", b.kit)
    b.press("Start restore")
    b.expect("1 path could not be restored")
    assert b.text("main .badge") == "failed" and "Show in Files" not in b.text("main")
    b.shot("restore-damaged")
    (b.tmp / "objects").rename(vault / "objects")


def restore_while_tiering(b, backup):
    b.cli("policy", "update", "archive", "--tier-after", "300d", "--kit", b.kit)
    b.goto(f"/restores/new?{backup}path={quote(ODD)}")
    b.press("Start restore")
    b.expect("do not hold the key")
    b.upload("input[type=file]", b.kit)
    b.press("Start restore")
    b.expect("succeeded")
    b.press("Show in Files")
    assert len(names(b)) == len(HOSTILE) and b.text(".crumbs").endswith("path=x.restored")


def upload_and_move(b):
    b.goto("/files?path=/copies")
    b.press("Upload")
    b.upload("input[type=file]", b.tmp / "archive/report.pdf")
    b.shot("files-upload")
    b.press("Upload files")
    b.click(row(b, "report.pdf") + " a[href^='/files/move']")
    b.fill("[name=path]", "/limited")
    b.shot("files-move")
    b.press("Continue")
    b.shot("files-move-preview")
    b.press("Move")
    assert cat(b, "/limited/report.pdf") == REPORT


def roles(b, backup):
    b.login("operator")
    b.goto(f"/files?{backup}path=/archive")
    assert "report.pdf" in names(b) and "Restore" not in b.text("main")
    for url in ("/files", "/files/download?path=/archive/report.pdf"):
        assert b.fetch(url)[0] == 403, url
    b.login("viewer")
    b.goto("/backups")
    assert "archive" in b.text("main") and "Browse" not in b.text("main")
    b.goto(f"/files?{backup}path=/archive", status=403)
    b.login()


def run(b):
    for page in ("files", "snapshots", "backups", "restores"):
        b.goto(f"/{page}")
        b.shot(f"{page}-before")
    populate(b)
    b.goto("/snapshots")
    b.fill("[name=name]", "monday <i>")
    b.press("Create snapshot")
    b.expect("Created snapshot monday <i>")
    b.shot("snapshots")
    snapshot = re.search(r"snapshot=\d+&", link(b, "tbody a.button"))[0]
    b.goto("/backups?path=/archive")
    b.shot("backups")
    backup = re.search(r"site=\d+&backup=\d+&", link(b, "tbody a.button"))[0]

    for source in (backup, snapshot, ""):
        check_source(b, source)
    b.shot("files-hostile")
    for source in (snapshot, ""):
        downloads(b, source)
    for name, path, status in [("file", "report.pdf", 200), ("empty", "empty", 200), ("paged", "many", 200), ("missing", "x", 404)]:
        b.goto(f"/files?path=/archive/{path}", status=status)
        b.shot(f"files-{name}")
    assert b.fetch("/files?path=/archive/../etc")[0] == 400

    restore_from_backup(b)
    restore_from_snapshot(b, snapshot)
    upload_and_move(b)
    failing_site(b, backup)
    restore_while_tiering(b, backup)
    b.goto("/restores")
    b.shot("restores")
    roles(b, backup)

    b.goto("/files?path=/archive/empty")
    b.press("Delete")
    b.shot("files-delete")
    b.fill("main [name=snapshot]", False)
    b.fill("main [name=confirm]", "confirm")
    b.press("Delete folder")
    b.expect("Deleted /archive/empty")
    b.goto("/files?path=/archive")
    assert "empty" not in names(b) and "many" in names(b)
    b.goto("/snapshots")
    b.click("tbody a.danger")
    b.fill("main [name=confirm]", "confirm")
    b.press("Delete snapshot")
    b.expect("Deleted the snapshot")
    b.goto(f"/files?{snapshot}path=/", status=404)
