"""Every page of a cluster without data, errors, and signing out."""


def run(b):
    b.expect("Nothing is backed up", "#verdict.warn")
    b.expect("No backup policies")
    b.expect("Add a site", "#checklist")
    assert b.eval("document.cookie") == "", "scripts cannot read the session"
    b.press("Recover a cluster")
    b.expect("Recovery kit", "main form")
    b.shot("recover")
    for path in b.eval("[...document.querySelectorAll('.sidebar nav a')].map((link) => link.pathname)"):
        b.goto(path)
        assert b.eval("document.querySelector('.sidebar [aria-current]').pathname") == path
        b.shot("empty" + path.replace("/", "-").rstrip("-"))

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
    b.expect("expired or has already been used")
    b.shot("used-link")
