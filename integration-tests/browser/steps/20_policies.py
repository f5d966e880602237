"""Creates, edits, runs and deletes policies, and follows their jobs."""

import os
import re

HOSTILE = "<img src=x onerror=alert(1)> \"'&"


def fill(b, **values):
    for name, value in values.items():
        b.fill(f"[name={name}]", value)


def value(b, name):
    return b.eval(f"document.querySelector('[name={name}]').value")


def settings(b, name="nightly"):
    return b.json("policy", "show", name)


def buttons(b):
    return b.eval("[...document.querySelectorAll('main :is(button, .button)')].map((button) => button.innerText)")


def back_up(b, size):
    b.cli("fs", "put", "-", f"/projects/{size}.bin", input=os.urandom(size))
    b.cli("backup", "run", "nightly")


def create(b):
    b.cli("fs", "mkdir", "/projects")
    b.cli("fs", "put", "-", "/projects/plan.bin", input=os.urandom(1 << 20))
    b.goto("/policies")
    b.press("New policy")
    b.expect("Every day at 02:30 (Asia/Tokyo)", "#preview")
    rules = ["keep_last", "keep_daily", "keep_weekly", "keep_monthly"]
    assert [value(b, rule) for rule in rules] == ["7", "14", "8", "12"], "as `holdfast protect`"
    b.shot("policy-new")
    fill(b, **dict.fromkeys(rules, ""))
    b.expect("every backup is kept", "#preview")

    fill(b, schedule="61 2 * * *")
    b.expect("bad minute", "#preview")
    fill(b, schedule="* * * * * *", keep_last="4294967295", keep_yearly="4294967295")
    b.expect("at least", "#preview")
    fill(b, schedule="30 2 1 1 *", timezone="Asia/Tokyo", keep_last="", keep_yearly="3", keep_daily="2")
    b.expect("3 backups", "#preview")
    assert len(re.findall(r"\d{4}-01-01 02:30:00 JST", b.text("#next-runs"))) == 5

    fill(b, name="nightly", paths="/projects\n/typo", bandwidth_limit="fast", tier_after="90d")
    b.press("Create policy")
    assert b.status == 400
    for problem in ['"/typo" does not exist', "expected a size such as", "tiering key"]:
        assert problem in b.text(".editor form"), problem
    assert [value(b, name) for name in ["name", "paths", "bandwidth_limit"]] == ["nightly", "/projects\n/typo", "fast"]
    b.expect("Next runs", "#preview")
    b.shot("policy-invalid")

    # Only the API knows that there are too few sites.
    fill(b, paths="/projects/", bandwidth_limit="", tier_after="", copies="2")
    b.press("Create policy")
    b.expect("too few sites")
    fill(b, copies="", exclude="*.tmp\n\n*.bak", exclude_caches=True, keep_last="5")
    b.press("Create policy")
    b.expect("Created policy nightly")
    expected = {"paths": ["/projects"], "site": "vault", "timezone": "Asia/Tokyo", "exclude": ["*.tmp", "*.bak"],
                "exclude_caches": True, "keep_last": 5, "keep_yearly": 3, "bandwidth_limit": None}
    assert expected.items() <= settings(b).items(), settings(b)
    return b.eval("location.pathname")


def run_jobs(b, policy):
    b.press("Back up now")
    b.expect("succeeded", "#job")
    assert "1.00 MiB" in b.text("#job table") and "coordinator" in b.text("#job table")
    b.shot("job")
    back_up(b, 300_000)
    back_up(b, 2_000_000)
    b.goto(policy)
    assert b.eval("[...document.querySelectorAll('[role=img]')].map((svg) => svg.querySelectorAll('circle').length)") == [3] * 3
    b.shot("policy")


def edit(b, policy):
    b.goto(f"{policy}/edit")
    b.expect("None of 3 backups would expire", "#preview")
    (b.tmp / "vault").rename(b.tmp / "unmounted")
    fill(b, keep_last="1")
    b.expect("Cannot read the backups", "#preview")
    b.shot("policy-site-down")
    (b.tmp / "unmounted").rename(b.tmp / "vault")
    fill(b, keep_last="2", keep_daily="", keep_yearly="")
    b.expect("1 of 3 backups would expire", "#preview")
    b.shot("policy-editor")

    # Someone else changes one setting that the form changes too, and two that it does not.
    b.cli("policy", "update", "nightly", "--keep-last", "9", "--keep-monthly", "12")
    b.cli("policy", "pause", "nightly")
    before = settings(b)
    b.press("Save")
    b.expect('someone else changed this to "9"')
    assert settings(b) == before and value(b, "keep_last") == "2"
    b.press("Save")
    b.expect("Saved policy nightly")
    assert settings(b) == before | {"keep_last": 2, "keep_daily": None, "keep_yearly": None}

    b.press("Resume")
    assert not settings(b)["paused"]
    b.press("Pause")
    assert settings(b)["paused"]
    b.press("Resume")


def hold_and_release(b):
    b.goto("/backups")
    assert re.search(r"\d\d:\d\d:\d\d (GMT\+9|JST)", b.text("tbody time")), "times are local"
    b.press("Hold")
    b.expect("held", "tbody .badge")
    b.shot("backup-held")
    b.press("Release")
    b.expect("now expires like any other")
    assert not b.text("tbody .badge")


def cancel_and_fail(b):
    """Leaves a policy with a hostile name, whose last job has failed."""
    b.cli("fs", "mkdir", f"/{HOSTILE}")
    b.cli("fs", "put", "-", f"/{HOSTILE}/data", input=os.urandom(1 << 20))
    b.goto("/policies/new")
    fill(b, name=HOSTILE, paths=f"/{HOSTILE}", schedule="", bandwidth_limit="1KiB/s")
    b.press("Create policy")
    assert HOSTILE in b.text("h1")
    policy = b.eval("location.pathname")
    b.press("Back up now")
    b.expect("packing", "#job")
    job = b.eval("location.pathname")
    b.shot("job-running")

    b.login("viewer")
    for path in ["/policies", policy, "/jobs", job, "/sites"]:
        b.goto(path)
        assert buttons(b) == [] and HOSTILE in b.text("main"), path
    b.goto(f"{policy}/edit", status=403)
    b.login("operator")
    b.goto(policy)
    assert buttons(b) == ["Back up now", "Start backup"]
    b.goto(job)
    b.press("Cancel job")
    b.expect("cancelled", "#job")

    b.login()
    b.cli("fs", "rm", "-r", f"/{HOSTILE}")
    b.goto(policy)
    b.press("Back up now")
    b.expect("The job failed", "#job")
    b.shot("job-failed")
    return policy


def second_site(b, policy):
    (b.tmp / "spare").mkdir()
    b.cli("site", "add", "spare", f"file://{b.tmp / 'spare'}", "--passphrase-file", b.tmp / "passphrase")
    b.goto("/sites")
    b.expect("Save the recovery kit")
    assert "failed" in b.text("tbody tr")
    b.shot("sites")
    b.goto(f"{policy}/edit")
    b.fill("select + select", b.eval("document.querySelector('select').options[1].value"))
    b.press("Save")
    assert settings(b, HOSTILE)["site"] == ["vault", "spare"]


def run(b):
    nightly = create(b)
    run_jobs(b, nightly)
    edit(b, nightly)
    hold_and_release(b)
    hostile = cancel_and_fail(b)
    second_site(b, hostile)
    for path in ["/policies", "/jobs"]:
        b.goto(path)
        b.shot(path[1:])
    b.emulate(scheme="dark")
    b.shot("jobs-dark")
    b.emulate()

    b.goto(hostile)
    b.press("Delete")
    b.expect("Its backups are kept")
    assert b.json("policy", "list")["name"] == "nightly"
    b.cli("site", "remove", "spare")
    b.goto(hostile, status=404)
    b.goto("/jobs/999999", status=404)
