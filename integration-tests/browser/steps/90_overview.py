"""The overview follows the cluster without a reload; nodes; the pages of the audit log."""

HOSTILE = "<img src=x onerror=alert(1)>"


def run(b):
    b.cli("fs", "mkdir", "/watched")
    b.cli("policy", "create", "watched", "--site", "vault", "/watched")
    b.goto("/")
    b.expect("watched", "main table")
    assert not b.text("#verdict.good"), "a policy has no backup"
    b.cli("backup", "run", "watched")
    b.cli("fs", "append", "/watched/new", input=b"x" * 2048)
    b.expect("1 file, 2.00 KiB")
    b.cli("fs", "append", "/watched/large", input=bytes(range(256)) * 4096)
    b.cli("snapshot", "create", "holds")
    b.cli("fs", "rm", "/watched/large")
    b.expect("by backup bases")
    b.shot("overview")
    b.goto("/snapshots")
    b.expect("1.00 MiB", "tbody tr")

    b.press("Nodes")
    b.expect("up")
    assert not any(word in b.text("main") for word in ("Rank", "Role", "Placement groups"))
    b.shot("nodes")

    b.run("snapshot", "create", HOSTILE)
    for number in range(50):
        b.cli("quota", "set", "--user", str(70000 + number), "--inodes", "1")
    b.press("Audit log")
    assert b.eval("document.querySelectorAll('tbody tr').length") == 50
    b.expect("70049")
    b.press("Older")
    b.expect(HOSTILE, "tbody")
    assert "70049" not in b.text() and not b.eval("document.querySelectorAll('main img').length")
    b.shot("audit")

    b.emulate(scheme="dark")
    b.goto("/")
    b.shot("overview-dark")
    b.emulate()
