//! Groups, users and a department's share, managed in the console alone, with curl as the client.

use testkit::cluster::{Cli, Cluster};

use super::protections::Session;
use super::wording::words;

const PASSWORD: &str = "password=a+long+password&password_again=a+long+password";

#[track_caller]
fn post(session: &Session, path: &str, form: &str, status: u16) -> String {
    let reply = session.request(path, &["-d", &session.csrf, "-d", form]);
    assert_eq!(reply.status, status, "{}", reply.text);
    reply.text
}

fn may_read(admin: &Session, path: &str, user: &str) -> bool {
    let page = admin.request(&format!("/files/permissions?path={path}&user={user}"), &[]);
    page.between("<td>read</td><td><span class=\"badge ", '"') == "good"
}

#[test]
fn one_form_makes_the_share_of_a_department() {
    let cluster = Cluster::formed(1).unwrap();
    let cli = cluster.cli(1);
    let admin = Session::open(cli.ok("console").trim());
    admin.expect("/", &["href=\"/recover\"", "Open the guide</a>"]);
    let refusal = admin.request("/recover", &["-F", &admin.csrf, "-F", "kit=junk", "-F", "secret=hunter2"]);
    assert!(refusal.status == 400 && refusal.text.contains("not a recovery kit"), "{}", refusal.text);
    assert!(!refusal.text.contains("hunter2"));
    post(&admin, "/users/groups", "name=finance", 303);
    post(&admin, "/users", &format!("name=ann&group.finance=on&{PASSWORD}"), 303);
    post(&admin, "/users", "name=carl", 303);
    admin.expect("/users/groups/finance", &["<option value=\"carl\">", "remove its members first"]);
    admin.expect("/users?filter=zoe", &["No user matches"]);

    let refusal = post(&admin, "/exports", "name=finance&path=/finance&who0=finanse&level0=write", 400);
    assert!(refusal.contains("no user or group <code>finanse</code>"), "{refusal}");
    assert_ne!(cli.run("fs stat /finance").code, Some(0));
    post(&admin, "/exports", "name=finance&path=/finance&who0=finance&level0=write", 303);
    assert!(may_read(&admin, "/finance", "ann") && !may_read(&admin, "/finance", "carl"));
    admin.expect("/directories?path=/fin", &["value=\"/finance\""]);
    admin.expect("/files", &["root:finance"]);
    assert!(!admin.request("/", &[]).text.contains("href=\"/recover\""));

    check_export_forms(&admin);
    check_account_forms(&admin);
    check_blocking(&admin);
    check_undo(&admin, &cluster);

    std::fs::create_dir_all(cli.dir().join("many/z")).unwrap();
    (0..501).for_each(|number| std::fs::write(cli.dir().join(format!("many/{number}")), "").unwrap());
    cli.ok("fs put -r DIR/many /many");
    admin.expect("/directories?path=/many", &["value=\"/many/z\""]);
}

#[test]
fn shares_say_who_really_has_access() {
    let cluster = Cluster::formed(1).unwrap();
    let cli = cluster.cli(1);
    let admin = Session::open(cli.ok("console").trim());
    let access = |share: &str| {
        let page = admin.request(&format!("/exports/{share}"), &[]).text;
        let (_, rest) = page.split_once("<dt>Access</dt><dd>").unwrap();
        words(rest.split_once("</dd>").unwrap().0)
    };
    post(&admin, "/users", "name=ann", 303);

    post(&admin, "/guide/share", "name=Documents", 303);
    assert_eq!(access("Documents"), "Every account read and write");
    cli.run("export show Documents").assert_stdout("allow:   group:authenticated=write\n");

    // The share's list still names every account, but no longer decides.
    post(&admin, "/files/permissions?path=/Documents", "who0=ann&level0=read&only=on", 303);
    assert_eq!(access("Documents"), "User ann read");
    cli.run("export show Documents").assert_stdout("allow:   user:ann=read\n");

    post(&admin, "/exports", "name=home&homes=on", 303);
    let homes = access("home");
    assert!(homes.ends_with(" own home folder only") && !homes.contains("write"), "{homes}");
    cli.run("export show home").assert_stdout("=write (own home folder only)\n");

    cli.all_ok(&["fs mkdir /public", "export create public /public"]);
    let public = access("public");
    assert!(public.contains("Everyone") && public.ends_with(" read"), "only its owner may write: {public}");
}

#[test]
fn page_of_a_share_sets_its_snapshot_schedule_and_shows_the_space_held() {
    let cluster = Cluster::formed(1).unwrap();
    let cli = cluster.cli(1);
    let admin = Session::open(cli.ok("console").trim());
    let save =
        |choices: &str, status| post(&admin, "/exports/finance", &format!("section=snapshots&{choices}"), status);
    cli.all_ok(&["export create finance /finance", "export create scratch /scratch"]);
    std::fs::write(cli.dir().join("file"), testkit::noise(1, 1 << 20)).unwrap();
    cli.all_ok(&["fs put DIR/file /finance/ledger", "fs put DIR/file /scratch/copy"]);
    cli.all_ok(&["snapshot create year-end --path /finance", "fs rm /finance/ledger /scratch/copy"]);
    admin.expect("/exports/finance", &["Snapshots of this share", "Space held</dt><dd>1.00 MiB"]);
    admin.expect("/exports/scratch", &["Space held</dt><dd>0 B"]);

    save("frequency=9&keep=3&lock=2", 400);
    save("frequency=2&keep=3&lock=2", 303);
    let schedule = cli.json("snapshot schedule show finance");
    assert!(
        schedule["path"] == "/finance" && schedule["schedule"] == "@daily" && schedule["keep_monthly"] == 84,
        "{schedule}"
    );

    // The menus cannot express this setting, and must not replace it.
    cli.ok("snapshot schedule update finance --keep-monthly 99");
    admin.expect("/exports/finance", &["As it is"]);
    save("frequency=1&keep=unchanged&lock=2", 303);
    assert_eq!(cli.json("snapshot schedule show finance")["keep_monthly"], 99);

    cli.ok("fs mv /finance /accounts");
    admin.expect("/exports/finance", &["The folder has been renamed"]);
    save("frequency=1&keep=unchanged&lock=2", 303);
    assert_eq!(cli.json("snapshot schedule list")["path"], "/accounts");

    save("frequency=never&keep=unchanged&lock=2", 303);
    assert!(cli.rows("snapshot schedule list").is_empty());
}

fn check_export_forms(admin: &Session) {
    post(admin, "/exports/finance", "section=access&entry.group:finance=&who0=carl&level0=read", 303);
    assert!(may_read(admin, "/finance", "ann") && may_read(admin, "/finance", "carl"));
    post(admin, "/exports/finance", "section=access&entry.user:carl=remove", 303);
    assert!(!may_read(admin, "/finance", "carl"));
    post(admin, "/exports/finance", "section=quota&bytes=2GiB", 303);
    let etag = admin.request("/exports/finance", &[]).between("name=\"etag\" value=\"", '"');
    post(admin, "/exports/finance", &format!("section=settings&etag={etag}&read_only=on"), 303);
    post(admin, "/exports/finance", &format!("section=settings&etag={etag}"), 409);
    admin.expect("/exports/finance", &["Group finance", "of 2.00 GiB", "; read-only", "in no policy"]);
    post(admin, "/exports", "name=B%C3%BCro+R%26D$&recycle_bin=30d", 303);
    admin.expect("/exports/B%C3%BCro%20R%26D%24", &["Share Büro R&amp;D$", "/Büro R&amp;D<", "value=\"30d\""]);
    post(admin, "/exports", "name=vault&who0=carl&level0=read", 303);
    post(admin, "/files/permissions?path=/vault", "who0=ann&level0=read&only=on", 303);
    assert!(!may_read(admin, "/vault", "carl"));
    post(admin, "/exports/vault", "section=access&entry.user:carl=remove", 303);
    admin.expect("/exports/vault", &[">nobody<"]);
}

fn check_account_forms(admin: &Session) {
    post(admin, "/users/groups/finance", "user=carl", 303);
    post(admin, "/users/accounts/ann", "section=groups&member.finance=on", 303);
    assert!(may_read(admin, "/finance", "carl") && !may_read(admin, "/finance", "ann"));
    post(admin, "/users/accounts/carl", "section=password&password=a&password_again=a", 400);
    admin.expect("/users/accounts/carl", &["no password"]);
    post(admin, "/users/accounts/carl", &format!("section=password&{PASSWORD}"), 303);
    assert!(!admin.request("/users/accounts/carl", &[]).text.contains("no password"));
    post(admin, "/quotas", "kind=user&target=carl&bytes=1GiB", 303);
    admin.expect("/quotas", &["user carl"]);
}

fn check_blocking(admin: &Session) {
    post(admin, "/users/accounts/ann/block", "unused=", 303);
    admin.expect("/users/accounts/ann", &[">blocked</span>", "/ann/unblock"]);
    post(admin, "/incident", "section=unblock&target=ann", 303);
    admin.expect("/users/accounts/ann", &["/ann/block"]);

    post(admin, "/incident", "section=block_address&target=192.0.2.7", 303);
    admin.expect("/exports/finance", &["; blocked: 192.0.2.7"]);
    let etag = admin.request("/exports/vault", &[]).between("name=\"etag\" value=\"", '"');
    let settings = format!("section=settings&etag={etag}&audit_reads=on&block_suspects=on&blocked=10.0.0.0/8");
    post(admin, "/exports/vault", &settings, 303);
    admin.expect("/exports/vault", &["audit_reads\" checked", "block_suspects\" checked", "; blocked: 10.0.0.0/8<"]);
    admin.expect("/open-files?path=/vault", &["No open files"]);
}

/// A client encrypts its files beside an admin's new one. The pages lead from the alert to the undo.
fn check_undo(admin: &Session, cluster: &Cluster) {
    let cli = cluster.cli(1);
    let text = |number: u64| format!("This is line {number} of a letter.\n").repeat(300).into_bytes();
    let put = |user: &Cli, options: &str, destination: &str, content: &dyn Fn(u64) -> Vec<u8>| {
        let files: Vec<_> = (10..30).map(|number| format!("DIR/{number}.txt")).collect();
        (10..30).for_each(|number| std::fs::write(cli.dir().join(format!("{number}.txt")), content(number)).unwrap());
        user.ok(&format!("{options}fs put {} {destination}", files.join(" ")));
    };
    cli.all_ok(&["fs mkdir /letters", "export create letters /letters --no-root-squash"]);
    cli.ok("user create laptop --role client --export letters --output DIR/laptop");
    put(&cli, "", "/letters", &text);
    cli.ok("snapshot create monday");
    put(cluster.cli_without_cluster(), "--config DIR/laptop/config.toml ", "/", &|number| testkit::noise(number, 9000));
    cli.ok("fs put DIR/10.txt /letters/kept");

    admin.expect("/audit/files?user=laptop&path=/letters&since=1h", &["/letters/29.txt", "laptop at 127.0.0.1"]);
    assert!(!admin.request("/audit/files?user=laptop", &[]).text.contains("/letters/kept"));
    assert_eq!(admin.request("/audit/files?since=never", &[]).status, 400);
    admin.expect("/", &["Ransomware is suspected", "href=\"/incident\""]);
    admin.expect("/incident", &["name=\"changed_by\" value=\"laptop\"", "Block user"]);
    post(admin, "/incident", "section=block&target=laptop", 303);
    post(admin, "/incident/dismiss", "accept=/letters/10.txt", 409);
    let incident = admin.request("/incident", &[]);
    assert!(incident.text.contains("Unblock user"), "{}", incident.text);

    let rollbacks = format!("/snapshots/{}", incident.between("action=\"/snapshots/", '"'));
    let started = admin.request(&rollbacks, &["-d", &admin.csrf, "-d", "path=/letters&changed_by=laptop"]);
    let preview = started.between("location: ", '\r');
    admin.expect(&preview, &["What the rollback would change", "29.txt", "Undo the changes"]);
    post(admin, preview.split('?').next().unwrap(), "unused=", 409);
    post(admin, &preview, "unused=", 400);
    let undo = admin.request(&preview, &["-d", &admin.csrf, "-d", "confirm=confirm"]).between("location: ", '\r');
    admin.expect(&undo, &["What the rollback has changed", "Back to the incident"]);
    assert_eq!(cli.ok("fs cat /letters/29.txt").into_bytes(), text(29));
    cli.ok("fs stat /letters/kept");
    post(admin, "/incident/dismiss", "unused=", 303);
    admin.expect("/incident", &["No attack is suspected"]);
}
