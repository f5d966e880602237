"""Every page of a cluster without data, errors, and signing out."""


def links(b, css):
    return b.eval(f"[...document.querySelectorAll('{css}')].map((link) => link.pathname)")


def run(b):
    b.expect("Nothing is backed up", "#verdict.warn")
    b.expect("No backup policies")
    b.expect("The guide leads", "#invitation")
    assert b.eval("document.cookie") == "holdfast_zone=Asia/Tokyo", "scripts cannot read the session"
    b.press("Recover a cluster")
    b.expect("Recovery kit", "main form")
    b.shot("recover")
    entries = links(b, ".sidebar nav a")
    assert len(entries) <= 12
    for entry in entries:
        b.goto(entry)
        for path in links(b, ".content > .tabs a") or [entry]:
            b.goto(path)
            assert links(b, ".sidebar [aria-current]") == [entry]
            assert links(b, ".content > .tabs [aria-current]") in ([path], [])
            b.shot("empty" + path.replace("/", "-").rstrip("-"))
    b.expect(b.cli("--version").split()[1], ".release")

    b.goto("/nowhere", status=404)
    b.expect("Not found", "h1")
    b.shot("not-found")
    b.goto("/audit?before=yesterday", status=400)
    b.expect("Invalid request", "h1")

    link = b.login("viewer")
    assert "Files" not in b.text(".sidebar nav")
    b.press("Sign out")
    b.expect("You are not signed in")
    b.goto(link, status=401)
    b.expect("has already been used")
    b.shot("used-link")
