//! Groups, users and a department's share, managed in the console alone, with curl as the client.

use testkit::cluster::Cluster;

use super::protections::Session;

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
    admin.expect("/", &["href=\"/recover\"", "Create groups and users</a>", "Add an address</a>"]);
    let refusal = admin.request("/recover", &["-F", &admin.csrf, "-F", "kit=junk", "-F", "secret=hunter2"]);
    assert!(refusal.status == 400 && refusal.text.contains("not a recovery kit"), "{}", refusal.text);
    assert!(!refusal.text.contains("hunter2"));
    post(&admin, "/users/groups", "name=finance", 303);
    post(&admin, "/users", &format!("name=ann&group.finance=on&{PASSWORD}"), 303);
    post(&admin, "/users", "name=carl", 303);
    admin.expect("/", &["Create groups and users <span class=\"badge good\">"]);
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

    std::fs::create_dir_all(cli.dir().join("many/z")).unwrap();
    (0..501).for_each(|number| std::fs::write(cli.dir().join(format!("many/{number}")), "").unwrap());
    cli.ok("fs put -r DIR/many /many");
    admin.expect("/directories?path=/many", &["value=\"/many/z\""]);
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
    post(admin, "/exports", "name=vault&path=/vault&who0=carl&level0=read", 303);
    post(admin, "/exports/vault", "section=access&entry.user:carl=remove", 303);
    admin.expect("/exports/vault", &["only the directory"]);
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
