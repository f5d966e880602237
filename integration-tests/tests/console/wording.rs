//! What the console says about problems: names instead of numbers, and a field or a button instead of a command.
//!
//! [`check_page`] runs on every page that any test fetches with curl. `browser/run.py` has the same check.

use std::fs;

use testkit::cluster::{Cluster, eventually};

use super::protections::{Reply, Session};

const PASSPHRASE: &str = "passphrase=a-long-passphrase&passphrase_again=a-long-passphrase";

/// Returns the text of some HTML, with single spaces in place of its tags.
pub fn words(html: &str) -> String {
    let texts = html.split('<').enumerate().map(|(index, part)| match part.split_once('>') {
        Some((_, text)) if index > 0 => text,
        _ => part,
    });
    texts.flat_map(str::split_whitespace).collect::<Vec<_>>().join(" ")
}

/// Returns the first words outside the folds for the shell that are a command, an option, the path of a guide, or the number of
/// a file.
fn shell_words(html: &str) -> Option<String> {
    let mut parts = html.split("<details class=\"shell\"");
    let start = parts.next().unwrap_or_default();
    let after_folds = parts.map(|part| part.split_once("</details>").unwrap().1);
    let text = words(&std::iter::once(start).chain(after_folds).collect::<String>());
    let words: Vec<_> = text.split(' ').map(|word| word.trim_start_matches(['(', '`'])).chain([""]).collect();
    let starts = |word: &str, class: fn(&u8) -> bool| word.as_bytes().first().is_some_and(class);
    let is_for_shell = |pair: &&[&str]| match pair[0] {
        "holdfast" => starts(pair[1], u8::is_ascii_lowercase),
        "inode" | "directory" | "LIN" => starts(pair[1], u8::is_ascii_digit),
        word if word.starts_with("docs/") => word.contains(".md"),
        word => word.strip_prefix("--").is_some_and(|name| starts(name, u8::is_ascii_lowercase)),
    };
    words.windows(2).find(is_for_shell).map(|pair| pair.join(" "))
}

/// Fails if a page other than a guide shows what only a user of the shell understands.
#[track_caller]
pub fn check_page(url: &str, response: &str) {
    let Some((_, body)) = response.split_once("<body").filter(|_| !url.contains("/help/")) else { return };
    if let Some(found) = shell_words(body) {
        panic!("{url} shows {found:?} outside a fold for the shell: {}", words(body));
    }
}

#[test]
fn check_finds_shell_words_only_outside_their_fold() {
    for text in ["run <code>holdfast status</code>", "pass --allow-http", "(see docs/sites.md)", "directory 4333"] {
        let fold = format!("<details class=\"shell\" id=\"a\"><p>{text}</p></details>");
        assert_eq!(shell_words(&format!("<p>Holdfast keeps /docs/a.md in a directory</p>{fold}")), None);
        assert!(shell_words(&format!("{fold}<p>{text}</p>")).is_some(), "{text}");
    }
}

fn post(session: &Session, path: &str, form: &str) -> Reply {
    session.request(path, &["-d", &session.csrf, "-d", form])
}

/// Returns the error that a page shows at a control, after checking that the control refers to it.
#[track_caller]
fn error_at(reply: &Reply, control: &str) -> String {
    assert!(
        reply.text.contains(&format!("aria-invalid=\"true\" aria-describedby=\"error-{control}\"")),
        "{}",
        reply.text
    );
    let (_, rest) = reply.text.split_once(&format!("id=\"error-{control}\" role=\"alert\">")).unwrap();
    words(rest.split_once("</div>").unwrap().0)
}

/// Waits for the button with this label, and returns the path to which it leads in the end, without the fragment.
#[track_caller]
fn follow(session: &Session, path: &str, label: &str) -> String {
    let end = format!("\">{label}</a>");
    session.expect(path, &[&end]);
    let page = session.request(path, &[]).text;
    let url = page.split_once(&end).unwrap().0.rsplit_once("href=\"").unwrap().1.replace("&amp;", "&");
    let reply = session.request(&url, &[]);
    let target = if reply.status == 303 { reply.between("location: ", '\r') } else { url };
    target.split('#').next().unwrap().to_owned()
}

#[test]
fn refusals_point_to_the_control_that_helps() {
    let cluster = Cluster::formed(1).unwrap();
    let admin = Session::open(cluster.cli(1).ok("console").trim());

    let site = format!("name=lab&url=s3://bucket&endpoint=http://127.0.0.1:1&key_id=test&secret=test&{PASSPHRASE}");
    let refusal = post(&admin, "/sites", &site);
    assert!(error_at(&refusal, "allow_http").contains("http://127.0.0.1:1"));
    assert!(refusal.text.contains("name=\"endpoint\" value=\"http://127.0.0.1:1\""), "the values are kept");
    error_at(&post(&admin, "/sites", "name=lab&url=ftp://bucket"), "url");

    assert_eq!(post(&admin, "/users", "name=ann&id=5000").status, 303);
    error_at(&post(&admin, "/users", "name=ann"), "name");
    assert_eq!(post(&admin, "/users/accounts/ann/delete", "unused=").status, 303);
    error_at(&post(&admin, "/users", "name=ann"), "id_choice");
    assert!(error_at(&post(&admin, "/users", "name=bob&id=5000"), "id_choice").contains("ann"));
    assert_eq!(post(&admin, "/users", "name=bob&id=5000&id_choice=reuse").status, 303);

    error_at(&post(&admin, "/users", "name=carl&password=short&password_again=short"), "password");
    error_at(&post(&admin, "/users", "name=Ann"), "name");
    error_at(&post(&admin, "/users/groups", "name=Finance"), "name");
    for (form, control) in [
        ("url=mail.example.org&recipients=ops@example.org", "url"),
        ("url=smtp://127.0.0.1:1&recipients=ops@example.org", "url"),
        ("url=smtp://127.0.0.1:1&recipients=ops", "recipients"),
        ("url=smtp://127.0.0.1:1&recipients=ops@example.org&sender=nas", "sender"),
    ] {
        error_at(&post(&admin, "/notifications", &format!("name=ops&kind=email&{form}")), control);
    }
    error_at(&post(&admin, "/quotas", "kind=directory&target=/nowhere&bytes=1GB"), "target");
    error_at(&post(&admin, "/quotas", "kind=directory&target=/&bytes=plenty"), "bytes");
}

#[test]
fn snapshot_is_deleted_only_after_a_typed_confirmation() {
    let cluster = Cluster::formed(1).unwrap();
    let cli = cluster.cli(1);
    let admin = Session::open(cli.ok("console").trim());
    cli.ok("snapshot create monday");
    let path = format!("/snapshots/{}/delete", cli.json("snapshot list")["id"]);
    admin.expect("/snapshots", &[path.as_str()]);
    admin.expect(&path, &["name=\"confirm\""]);
    error_at(&post(&admin, &path, "unused="), "confirm");
    assert_eq!(post(&admin, &path, "confirm=confirm").status, 303);
}

#[test]
fn full_quota_is_named_and_can_be_raised() {
    let cluster = Cluster::formed(1).unwrap();
    let cli = cluster.cli(1);
    let admin = Session::open(cli.ok("console").trim());
    let viewer = Session::open(cli.ok("console --role viewer").trim());
    fs::write(cluster.path("plan"), testkit::noise(1, 980_000)).unwrap();
    cli.all_ok(&["fs mkdir /Finance", "fs put DIR/plan /Finance/plan", "snapshot create monday"]);
    assert_eq!(post(&admin, "/quotas", "kind=directory&target=/Finance&bytes=1MB").status, 303);
    admin.expect("/quotas", &[">enforced<"]);
    cli.fails("fs put DIR/plan /Finance/more", "`holdfast quota list`");

    let snapshot = cli.json("snapshot list")["id"].clone();
    let form = format!("/restores/new?snapshot={snapshot}&path=/Finance/plan");
    let restore =
        |destination: &str| admin.request(&form, &["-F", &admin.csrf, "-F", &format!("destination={destination}")]);
    error_at(&restore("/Finance/plan"), "destination");
    let job = restore("/Finance/copy").between("location: ", '\r');
    admin.expect(&job, &["quota", ">/Finance<", "if its work is still needed"]);

    let prefilled = follow(&admin, "/", "Raise the quota");
    admin.expect(&prefilled, &["name=\"target\" value=\"/Finance\""]);
    viewer.expect("/", &["quota"]);
    let seen = viewer.request("/", &[]).text;
    assert!(!seen.contains("Raise the quota</a>") && !seen.contains("Finance"), "{seen}");
    assert_eq!(post(&admin, "/quotas", "kind=directory&target=/Finance&bytes=3MB").status, 303);
    admin.expect(&restore("/Finance/second").between("location: ", '\r'), &["Restored <bdi"]);

    admin.expect("/audit", &["snapshot.restore", "/Finance/second"]);
    let seen = viewer.request("/audit", &[]).text;
    assert!(seen.contains("snapshot.restore") && seen.contains("quota.set") && !seen.contains("Finance"), "{seen}");
}

#[test]
fn lone_node_gives_up_a_dead_disk_only_after_a_typed_confirmation() {
    let cluster = Cluster::formed(1).unwrap();
    let cli = cluster.cli(1);
    let admin = Session::open(cli.ok("console").trim());
    let operator = Session::open(cli.ok("console --role operator").trim());
    fs::write(cluster.path("plan"), testkit::noise(1, 100_000)).unwrap();
    cli.ok("fs put DIR/plan /plan");
    let volume = cli.json("disk list")["volume"].as_str().unwrap().to_owned();
    fs::remove_file(cluster.path("n1/volume/volume")).unwrap();

    let page = follow(&admin, "/", "Give up the disk");
    admin.expect(&page, &[&format!("value=\"{volume}\" selected"), "name=\"accept_loss\" checked"]);
    assert!(!operator.request("/", &[]).text.contains("the disk</a>"));
    assert_eq!(operator.request("/remedies/replace_disk?node=n1&disk=x", &[]).status, 403);

    fs::create_dir(cluster.path("new")).unwrap();
    let form = format!("section=replace_disk&volume={volume}&dir={}", cluster.path("new").display());
    let replace = |form: &str| admin.upload("/nodes/1/replacement", form);
    let refusal = error_at(&replace(&form), "accept_loss");
    assert!(refusal.contains("n1/volume") && !refusal.contains("placement group"), "{refusal}");
    error_at(&replace(&format!("{form}&accept_loss=on")), "confirm");
    assert_eq!(cli.rows("disk list").len(), 1);
    assert_eq!(replace(&format!("{form}&accept_loss=on&confirm=confirm")).status, 303);
    eventually("the replacement", || cli.rows("disk list").iter().all(|disk| disk["volume"] != volume.as_str()));
}

#[test]
fn remedy_without_a_form_is_performed_from_its_own_page() {
    let cluster = Cluster::formed(1).unwrap();
    let cli = cluster.cli(1);
    let admin = Session::open(cli.ok("console").trim());
    let viewer = Session::open(cli.ok("console --role viewer").trim());
    cli.ok("audit --files --set-size 0");

    let page = follow(&admin, "/audit/files", "Change the file audit");
    assert_eq!(post(&viewer, &page, "unused=").status, 403);
    admin.expect("/audit/files", &["The file audit is off"]);
    assert_eq!(post(&admin, &page, "unused=").status, 303);
    assert!(!admin.request("/audit/files", &[]).text.contains("The file audit is off"));

    error_at(&post(&admin, "/remedies/release_hold?hold=1", "unused="), "confirm");
}
