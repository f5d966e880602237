"""Share links: created from the file browser, visited, counted, sponsored and revoked."""

import time

HOSTILE = '<img src=x onerror=alert(1)> "&?#.html'


def run(b):
    b.cli("billing", "update", "--enable")
    b.goto("/shares")
    b.expect("No links")
    b.shot("shares-empty")
    b.fill("[name=path]", "/missing")
    b.press("Create link")
    b.expect("/missing: no such file or directory")
    b.shot("shares-error")
    b.press("Sponsor slots")
    b.expect("No sponsor slots")

    album = b.tmp / "festival"
    (album / "day 1").mkdir(parents=True)
    for name, size in [("programme.pdf", 48_000), ("day 1/stage.jpg", 310_000), (HOSTILE, 7)]:
        (album / name).write_bytes(b"x" * size)
    b.cli("fs", "put", "-r", str(album), "/")
    b.goto("/files?path=/festival")
    b.press("Publish by link")
    b.press("Create link")
    b.expect("is in no share")
    b.fill("[name=rights]", "admin")
    b.press("Create link")
    b.shot("shares-created")
    link = b.text("#link")
    b.allow(link)

    b.press("Figures and sponsor slot")
    details = b.eval("location.href")
    b.fill("[name=price]", "500")
    b.press("Offer slot")
    b.press("Bookings")
    booking = {"text": "Fresh bread <daily> at the corner bakery", "url": "https://bakery.example/", "days": "2"}
    for outcome in ["credited 1000", "already booked"]:
        for name, value in booking.items():
            b.fill(f"[name={name}]", value)
        b.press("Book")
        b.expect(outcome)
    b.shot("shares-slot")
    b.fill("[name=start]", time.strftime("%Y-%m-%dT%H:%M", time.gmtime(time.time() + 3 * 86_400)))
    b.press("Book")
    b.click("tr:nth-child(2) button")
    b.expect("keeps a credit of 0.")

    b.goto(link)
    b.expect(HOSTILE)
    b.expect(booking["text"], ".sponsor a")
    b.shot("share-page")
    assert b.fetch(b.eval("document.querySelector('td a').href"))[2] == b"x" * 7
    b.press("day 1/")
    b.expect("stage.jpg")
    b.goto(b.json("link", "create", "/festival/programme.pdf")["url"])
    b.shot("share-file")
    assert len(b.fetch(b.eval("document.querySelector('a.primary').href"))[2]) == 48_000

    b.goto(details)
    for text in ["/day 1", HOSTILE, "office"]:
        b.expect(text, "#figures")
    b.shot("shares-link")
    b.login("viewer")
    b.goto("/shares")
    b.expect("booked")
    b.shot("shares-slots")
    b.goto(details, status=403)

    b.login()
    b.goto(details)
    b.press("Revoke")
    b.expect("revoked", "#links")
    b.shot("shares")
    b.goto(link, status=404)
    b.shot("share-missing")
