"""An export, a user, a quota, a snapshot schedule, a lock, a rollback and a site, all made in the browser."""

import urllib.parse

PASSPHRASE = "another long passphrase"


def fill(b, **values):
    for name, value in values.items():
        b.fill(f"main [name='{name}']", value)


def rejected(b, button, message, status=400):
    b.press(button)
    b.expect(message, "form .rejection")
    assert b.status == status, b.status


def value(b, name):
    return b.eval(f"document.querySelector('main [name={name}]').value")


def download(b):
    name, url = b.eval("[...document.querySelectorAll('a[download]')].flatMap((link) => [link.download, link.href])")
    path = b.tmp / name
    path.write_bytes(urllib.parse.unquote_to_bytes(url.split(",", 1)[1]))
    return path


def people(b):
    b.goto("/users/groups")
    fill(b, name="staff")
    b.shot("groups")
    b.press("Create group")
    b.goto("/users")
    fill(b, name="ann", password=PASSPHRASE, password_again=PASSPHRASE, **{"group.staff": True})
    b.press("Create user")
    b.expect("staff", "main table")
    b.shot("users")
    for path in ["accounts/ann", "groups/staff", "domain", "sign-in"]:
        b.goto(f"/users/{path}")
        b.shot(f"users-{path.replace('/', '-')}")


def import_users(b):
    table = b.tmp / "staff.csv"
    rows = 'Name;Full name;Groups\r\njo;"Müller; Jo";"staff, Legal Team"\r\n'
    table.write_text(rows + "ann;Ann Lee;\r\n", encoding="utf-8-sig")
    b.goto("/users")
    b.press("Import from CSV")
    b.upload("input[type=file]", table)
    rejected(b, "Preview", 'Row 3: user "ann" already exists')
    b.shot("users-import")
    table.write_text(rows, encoding="cp1252")
    b.upload("input[type=file]", table)
    rejected(b, "Preview", "not in UTF-8")
    table.write_text(rows, encoding="utf-8-sig")
    b.upload("input[type=file]", table)
    b.press("Preview")
    b.expect("legal-team new", "main table")
    assert b.run("user", "show", "jo").returncode != 0
    b.shot("users-import-preview")
    b.press("Create these users")
    b.expect("Müller; Jo", "main table")
    b.cli("user", "update", "jo", "--full-name", "Jo Lee")
    b.press("jo")
    assert value(b, "full_name") == "Jo Lee"
    fill(b, full_name="Jo Li")
    b.press("Save full name")
    fill(b, role="operator")
    b.press("Change role")
    b.shot("user")
    assert {"full_name": "Jo Li", "role": "operator"}.items() <= b.json("user", "show", "jo").items()


def folder(b):
    b.goto("/files?path=/team")
    b.press("New folder")
    fill(b, name="a/b")
    rejected(b, "Create folder", "name")
    b.shot("folder")
    fill(b, name="Büro")
    b.press("Create folder")
    b.press("Permissions")
    b.expect("Group staff", "main")
    fill(b, owner="nemo")
    b.press("Change owner")
    b.expect("nemo", "form .rejection")
    fill(b, owner="jo", owning_group="legal-team")
    b.press("Change owner")
    b.goto("/files?path=/team")
    b.expect("jo:legal-team", "main table")
    b.cli("fs", "rm", "-r", "/team/Büro")


def export(b):
    b.goto("/exports")
    fill(b, name="team", path="/team", address="", clients="127.0.0.0/33", nfs=True)
    rejected(b, "Create share", "invalid network")
    assert value(b, "path") == "/team"
    b.shot("exports-error")
    fill(b, name="a/b", clients="127.0.0.0/8, ::1", who0="staff")
    rejected(b, "Create share", "invalid export name")
    assert b.run("fs", "stat", "/team").returncode != 0, "a refused export leaves no directory"
    fill(b, name="team")
    b.press("Create share")
    b.click("#export dd:last-child summary", navigates=False)
    b.expect("holdfast mount /mnt/team --export team", "#export")
    b.expect("Group staff", "#export")
    b.shot("export")
    created = b.json("export", "show", "team")
    assert created["nfs"] and len(created["clients"]) == 2, created
    b.goto("/exports")
    b.click("details.more summary", navigates=False)
    b.expect("team", "#directories")
    b.click("#directories button[value='/team']", navigates=False)
    assert value(b, "path") == "/team"
    b.shot("exports")
    b.emulate(width=390)
    b.goto("/exports")
    for css in [".sidebar [aria-current]", ".account a"]:
        box = b.eval(f"document.querySelector('{css}').getBoundingClientRect().toJSON()")
        assert 0 <= box["left"] < box["right"] <= 390, f"a phone does not show {css}"
    b.emulate()
    b.goto("/files/permissions?path=/team")
    fill(b, user="ann")
    b.press("Check access")
    b.expect("allowed", "main table")
    b.shot("permissions")


def user(b):
    """Returns the options with which the CLI acts as the new user."""
    b.goto("/users/certificates")
    fill(b, name="ann")
    rejected(b, "Create certificate", "at least one share")
    fill(b, **{"export.team": True})
    b.press("Create certificate")
    b.expect("holdfast context import ann.holdfast")
    b.shot("user-created")
    ann = ["--config", b.tmp / "ann" / "config.toml"]
    b.cli(*ann, "context", "import", download(b))
    b.cli(*ann, "fs", "append", "/notes", input=b"x" * 2048)
    assert b.cli("fs", "cat", "/team/notes") == "x" * 2048
    return ann


def quota(b, ann):
    b.goto("/quotas")
    fill(b, target="/team", bytes="lots")
    rejected(b, "Set quota", "Size limit")
    fill(b, bytes="4KiB")
    b.press("Set quota")
    b.expect("2.00 KiB of 4.00 KiB", "#quotas")
    b.expect("enforced", "#quotas")
    b.shot("quotas")
    assert b.run(*ann, "fs", "append", "/notes", input=b"x" * 3000).returncode != 0
    b.press("Change")
    assert (value(b, "target"), value(b, "bytes")) == ("/team", "4KiB")
    b.press("Remove")
    b.expect("No quotas")


def schedule(b):
    b.goto("/")
    b.expect("hourly snapshots", "#invitation")
    b.goto("/schedules")
    fill(b, name="yearly", schedule="sometimes")
    rejected(b, "Create schedule", "invalid schedule")
    fill(b, schedule="@yearly")
    b.press("Create schedule")
    b.expect("last 24, daily 7", "#schedules")
    b.shot("schedules")
    b.press("Edit")
    fill(b, keep_daily="9")
    b.shot("schedule-edit")
    b.press("Save schedule")
    b.expect("last 24, daily 9", "#schedules")
    b.cli("policy", "create", "team", "--site", "vault", "/team")
    b.cli("backup", "run", "team")
    b.goto("/")
    assert not b.text("#invitation"), "there is a backup and a schedule"
    b.goto("/schedules")
    b.press("Delete")
    b.expect("No snapshot schedules")


def snapshot(b):
    page = f"/snapshots/{b.json('snapshot', 'create', 'before')['id']}"
    b.cli("fs", "rm", "/team/notes")
    b.goto(page)
    fill(b, period="soon")
    rejected(b, "Lock snapshot", "expected a duration")
    fill(b, period="1h")
    b.press("Lock snapshot")
    assert b.json("snapshot", "show", "before")["locked_until"]
    fill(b, path="/team")
    b.press("Preview rollback")
    b.expect("1 added")
    b.shot("rollback-preview")
    assert b.run("fs", "cat", "/team/notes").returncode != 0, "a preview changes nothing"
    fill(b, confirm="confirm")
    b.press("Roll back")
    b.expect("The state before the rollback is in snapshot")
    assert b.cli("fs", "cat", "/team/notes") == "x" * 2048


def site(b):
    (b.tmp / "offsite").mkdir()
    b.goto("/sites")
    fill(b, name="offsite", url=f"file://{b.tmp / 'offsite'}", passphrase=PASSPHRASE, passphrase_again="a typo")
    rejected(b, "Add site", "differ")
    assert (value(b, "name"), value(b, "passphrase")) == ("offsite", "")
    fill(b, passphrase=PASSPHRASE, passphrase_again=PASSPHRASE)
    b.press("Add site")
    b.shot("site-kit")
    first = download(b).read_text()

    b.upload("input[type=file]", b.kit)
    rejected(b, "Check kit", "belongs to another site")
    assert not b.json("site", "show", "offsite")["kit_exported"]
    fill(b, passphrase="not the passphrase")
    rejected(b, "Unlock kit", "passphrase")
    fill(b, passphrase=PASSPHRASE)
    b.press("Unlock kit")
    kit = download(b)
    assert kit.read_text() == first, "the passphrase yields a lost kit again"
    b.upload("input[type=file]", kit)
    b.press("Check kit")
    assert b.json("site", "show", "offsite")["kit_exported"]
    b.cli("repo", "kit", "--verify", kit)
    b.goto(f"/sites/{b.json('site', 'show', 'offsite')['id']}/edit")
    fill(b, location="Bergen")
    b.shot("site-edit")
    b.press("Save site")
    b.expect("Bergen", "#sites")


def withdraw(b):
    b.goto("/users/certificates")
    b.click("form[action$='/ann/revoke'] button")
    assert b.json("user", "show", "ann")["revoked"]
    b.shot("certificates")
    b.goto("/exports/team")
    b.click("form[action$='/team/delete'] button")
    assert b.run("export", "show", "team").returncode != 0


def run(b):
    people(b)
    import_users(b)
    export(b)
    folder(b)
    quota(b, user(b))
    schedule(b)
    snapshot(b)
    site(b)
    withdraw(b)
    b.goto("/help/runbooks")
    b.expect("Lost quorum", "#lost-quorum")
    b.shot("runbooks")
