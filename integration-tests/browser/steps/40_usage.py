"""The usage page: absent while billing is off, with an invoice, as CSV, and with errors."""

import re


def run(b):
    for path in ["/shares/slots", "/usage"]:
        b.goto(path, status=404)
        b.expect("Billing is off")
    assert "Usage" not in b.text(".sidebar nav") + b.text(".tabs")
    b.shot("usage-off")
    b.cli("billing", "update", "--enable")
    b.goto("/space/capacity")
    b.press("Usage")
    b.expect("billing was enabled")

    source = b.tmp / "sparse"
    with open(source, "wb") as file:
        file.truncate(10 * 10**9)
    b.cli("fs", "put", str(source), "/billed")
    owner = b.json("billing", "invoice")["invoices"][0]["owner"]
    b.cli("billing", "update", "--name", f"{owner}=<b>ada</b>", "--price", "A=550")
    b.goto("/usage")
    b.expect("<b>ada</b>", "tr.total")
    b.expect("A 500 to 550, B 300, C 200")
    # 10 GB at 200, and a few megabytes of the earlier steps.
    assert re.search(r"\s20[01]\d\b", b.text("tr.total")), b.text("tr.total")
    b.shot("usage")

    status, _, body = b.fetch("/usage/csv/invoices")
    assert status == 200 and body.startswith(b"month,currency,owner,") and b",<b>ada</b>,rank C,10" in body, body
    b.goto("/usage?month=1999-01", status=404)
    b.expect("nothing was metered in 1999-01")
    b.cli("fs", "rm", "/billed")
