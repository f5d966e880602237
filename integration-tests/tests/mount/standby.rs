//! The runbook of docs/standby.md, from the loss of the first site to the return, with a mount at each site.

use std::fs;

use super::Fixture;
use crate::console::protections::Session;

/// Defines `until_same A B`, which waits for two trees to be equal.
const PRELUDE: &str = "
    until_same() { for _ in $(seq 900); do diff -r $1 $2 >/dev/null && return; sleep 0.1; done; diff -r $1 $2; }";

#[test]
fn standby_serves_takes_over_and_hands_back() {
    let (Some(mut first), Some(second)) = (Fixture::new(1, &[]), Fixture::new(1, &["a"])) else { return };
    // A former primary accepts none of its certificates while it follows.
    let socket = first.cluster.path("n1/admin.sock").display().to_string();
    first.mount("a", &["--socket", &socket]);
    fs::create_dir(first.cluster.path("bucket")).unwrap();
    first.cluster.cli(1).add_site("file://DIR/bucket");
    let directories = format!("FIRST={}; SECOND={}", first.cluster.dir().display(), second.cluster.dir().display());
    let on = |site: &Fixture, script: &str| site.shell(&format!("{directories}{PRELUDE}\n{script}"));
    on(
        &first,
        "mkdir -p a/data/docs
        head -c 3000000 /dev/urandom > a/data/docs/large
        echo first > a/data/note
        holdfast policy create p --site cloud --continuous 200ms /
        holdfast backup run p",
    );
    on(
        &second,
        "holdfast cluster follow --kit $FIRST/kit
        until_same $FIRST/a/data a/data
        (touch a/data/refused || true) 2>&1 | grep 'Read-only file system'",
    );
    on(
        &first,
        "printf patch | dd of=a/data/docs/large bs=1 seek=1000000 conv=notrunc
        echo second >> a/data/note
        mv a/data/docs a/data/moved
        cp -r a/data expected
        until_same expected $SECOND/a/data",
    );

    let console = Session::open(second.cluster.cli(1).ok("console").trim());
    console.expect("/standby", &["they can write to", "Start a test"]);
    console.request("/standby/test", &["-d", &console.csrf]);
    console.expect("/", &["End the test"]);
    on(&second, "rm -r a/data/moved; echo test >> a/data/note; mkdir a/data/made");
    console.request("/remedies/end_standby_test", &["-d", &console.csrf, "-d", "confirm=confirm"]);
    on(&second, "until_same $FIRST/expected a/data; holdfast cluster follow");

    first.cluster.node(1).kill().unwrap();
    on(
        &second,
        "holdfast cluster promote --dry-run | grep 'newest recovery point'
        holdfast cluster promote --test
        echo test >> a/data/note
        holdfast cluster promote | grep 'are in snapshot test-'
        diff -r $FIRST/expected a/data
        for dir in $FIRST/expected a/data; do echo promoted >> $dir/note; done
        holdfast --json backup run p | grep -E '\"base\":[0-9]'",
    );

    first.cluster.node(1).start().unwrap();
    on(
        &first,
        "holdfast cluster status --wait
        holdfast --socket n1/admin.sock cluster follow --kit kit
        until_same expected a/data",
    );
    on(&second, "for dir in $FIRST/expected a/data; do echo last > $dir/last; done; holdfast cluster demote");
    on(
        &first,
        "holdfast --socket n1/admin.sock cluster promote
        until_same expected a/data
        echo back > a/data/back
        sync a/data/back
        holdfast fsck",
    );
}
