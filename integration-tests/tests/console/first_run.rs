//! The setup link and the guide, with curl as the client. `scripts/test-first-run` follows them with the packages, a browser and SMB.

use std::fs;

use testkit::cluster::{Cluster, eventually};

use super::operations::MountedDisk;
use super::protections::{Reply, Session, curl};
use crate::support::runbooks::{stop, until_copies};

const PASSWORD: &str = "first-long-password";

/// The setup link of a node.
struct Link {
    origin: String,
    token: String,
}

impl Link {
    fn create(cluster: &Cluster, node: usize) -> Self {
        let url = cluster.cli(node).ok("console");
        let (origin, token) = url.trim().split_once("/login?token=").unwrap();
        Self { origin: origin.to_owned(), token: token.to_owned() }
    }

    fn open(&self) -> Reply {
        curl(&format!("{}/login?token={}", self.origin, self.token), &[])
    }

    fn submit(&self, values: &str, options: &[&str]) -> Reply {
        let form = format!("token={}&{values}", self.token);
        curl(&format!("{}/setup", self.origin), &[&["-d", form.as_str()][..], options].concat())
    }

    /// Returns the session of the new admin, and checks to which step it is led.
    fn create_cluster(&self, purpose: &str, step: &str) -> Session {
        let reply = self.submit(&admin_values(purpose, "admin", PASSWORD), &[]);
        assert_eq!(reply.between("location: ", '\r'), step, "{}", reply.text);
        Session::of_reply(&self.origin, &reply).in_zone("Europe/Berlin")
    }
}

fn admin_values(purpose: &str, name: &str, password: &str) -> String {
    format!("purpose={purpose}&user={name}&password={password}&password_again={password}")
}

fn post(session: &Session, path: &str, values: &str) -> Reply {
    session.request(path, &["-d", &session.csrf, "-d", values])
}

/// Returns the file that a page offers in a `data:` URL.
fn download(page: &Reply) -> Vec<u8> {
    let encoded = page.between("data:application/octet-stream,", '"');
    let mut parts = encoded.split('%');
    let start = parts.next().unwrap().bytes();
    start
        .chain(
            parts.flat_map(|part| [u8::from_str_radix(&part[..2], 16).unwrap()].into_iter().chain(part[2..].bytes())),
        )
        .collect()
}

#[track_caller]
fn assert_status(reply: &Reply, status: u16, text: &str) {
    assert!(reply.status == status && reply.text.contains(text), "{}", reply.text);
}

#[test]
fn setup_links_lead_to_a_protected_cluster_and_its_recovery() {
    let mut cluster = Cluster::start(4).unwrap();
    let link = check_only_the_newest_link_opens_the_form(&mut cluster);
    let admin = check_link_is_spent_with_the_password(&cluster, &link);
    follow_guide(&cluster, &admin);

    let joining = Link::create(&cluster, 2);
    assert_status(&joining.submit("purpose=join&system_disk=on&join_token=mistyped", &[]), 400, "invalid join token");
    let token = cluster.cli(1).ok("cluster token").trim().to_owned();
    assert_status(
        &joining.submit(&format!("purpose=join&system_disk=on&join_token=holdfast+cluster+join+{token}"), &[]),
        200,
        "has joined",
    );
    assert_eq!(joining.open().status, 401);
    (1..=2).for_each(|node| cluster.node(node).kill().unwrap());

    let admin = Link::create(&cluster, 3).create_cluster("recover", "/guide/recovery");
    admin.expect("/guide/recovery", &["Files are stored in", "href=\"/recover\""]);
    let kit = format!("kit=@{}", cluster.path("kit").display());
    let started = admin.request("/recover", &["-F", &admin.csrf, "-F", &kit]);
    admin.expect(&started.between("location: ", '\r'), &["succeeded", "The configuration is as of <time"]);
    cluster.cli(3).run("job wait restore-1").assert_stdout("the configuration is as of ");
    admin.expect("/users", &["Ann Müller", "bob"]);
    admin.expect("/exports", &["Büro"]);

    let admin = Link::create(&cluster, 4).create_cluster("recover", "/guide/recovery");
    let form = format!("unlock=passphrase&provider=file&url={}&rehearse=on", cluster.path("vault").display());
    assert_status(&admin.upload("/recover", &format!("{form}&passphrase=mistaken")), 403, "passphrase");
    let form = format!("{form}&passphrase={PASSWORD}");
    assert_status(&admin.upload("/recover", &format!("{form}&at=2001-01-01T12:00")), 404, "2001-01-01");
    admin.expect(&admin.upload("/recover", &form).between("location: ", '\r'), &["succeeded"]);
    admin.expect("/exports", &["Büro"]);
}

#[test]
fn joining_server_keeps_no_files_on_its_system_disk() {
    let Some(disk) = MountedDisk::new() else { return testkit::skip("cannot mount a loop device") };
    let cluster = Cluster::start(2).unwrap();
    let cli = cluster.cli(1);
    cli.all_ok(&["cluster init --bootstrap-expect 1", "cluster status --wait"]);
    let form = format!("purpose=join&join_token={}", cli.ok("cluster token").trim());
    let link = Link::create(&cluster, 2);
    assert_status(&link.submit(&form, &[]), 400, "Choose the disks");
    assert_status(&link.submit(&format!("{form}&disk.{}=on", disk.dir()), &[]), 200, "has joined");
    eventually("the replacement", || {
        let own = cli.rows("disk list").into_iter().filter(|row| row["name"] == "n2");
        own.map(|row| row["directory"].clone()).eq([disk.dir()])
    });
}

#[test]
fn setup_link_outlasts_a_crash_before_the_password_is_stored() {
    let mut cluster = Cluster::start(1).unwrap();
    let link = Link::create(&cluster, 1);
    // This is the state that such a crash leaves: the link's mark, and a cluster without a password.
    cluster.cli(1).ok("cluster init --bootstrap-expect 1");
    cluster.node(1).kill().unwrap();
    let saved = cluster.path("n1/data/setup-link");
    fs::write(&saved, fs::read_to_string(&saved).unwrap() + " bootstrapping").unwrap();
    cluster.node(1).start().unwrap();
    let login = cluster.cli(1).ok("console");
    let link = Link { origin: login.split_once("/login").unwrap().0.to_owned(), ..link };
    let reply = link.submit(&admin_values("new", "boss", PASSWORD), &[]);
    Session::of_reply(&link.origin, &reply).expect("/users", &["New user"]);
    assert_eq!(link.open().status, 401);
}

#[test]
fn lone_server_outlasts_its_system_disk_and_then_its_data_disk() {
    let mut cluster = Cluster::start(1).unwrap();
    let cli = cluster.cli(1);
    let link = Link::create(&cluster, 1);
    assert!(!link.open().text.contains("Import the disks"));
    let admin = link.create_cluster("new", "/guide/disks");
    let store = |name: &str, seed| {
        fs::write(cli.dir().join(name), testkit::noise(seed, 100_000)).unwrap();
        cli.ok(&format!("fs put DIR/{name} /{name}"));
    };
    let is_stored = |name: &str| cli.bytes(&format!("fs cat /{name}")) == fs::read(cli.dir().join(name)).unwrap();
    store("saved", 1);
    follow_guide(&cluster, &admin);
    cli.ok("policy update daily --clear continuous");
    store("unsaved", 2);
    until_copies(&cli, 1);
    eventually("the sealed keystore", || cluster.path("n1/volume/metadata/keystore.sealed").exists());
    // A clean stop brings the copy up to date, so the test need not wait out its lag.
    stop(&mut cluster, &[1]);
    fs::remove_dir_all(cluster.path("n1/data")).unwrap();
    cluster.node(1).start().unwrap();

    let link = Link::create(&cluster, 1);
    let disk = format!("disk.{}=on", cluster.path("n1/volume").display());
    assert_status(&link.open(), 200, "Import the disks");
    let import = |token: &str, kit: &str| {
        let form = ["-F", &format!("token={token}"), "-F", &disk, "-F", kit, "-F", "user=admin"];
        curl(&format!("{}/setup/import", link.origin), &form)
    };
    let kit = format!("kit=@{}", cluster.path("kit").display());
    assert_eq!(import("guessed", &kit).status, 401);
    assert_status(&import(&link.token, "kit="), 400, "12 to 256 characters");
    assert_status(&import(&link.token, &kit), 200, "The server is back");
    let signed_in = curl(&format!("{}/login", link.origin), &["-d", &format!("user=admin&password={PASSWORD}")]);
    let admin = Session::of_reply(&link.origin, &signed_in);
    admin.expect("/exports", &["Büro"]);
    assert!(is_stored("saved") && is_stored("unsaved"));

    // Only a user of the node itself may name a directory that is no mount point.
    let admin = Session::open(cli.ok("console").trim());
    let volume = cli.json("disk list")["volume"].as_str().unwrap().to_owned();
    fs::remove_dir_all(cluster.path("n1/volume")).unwrap();
    fs::create_dir(cluster.path("new")).unwrap();
    admin.expect("/nodes/1", &["Data that only the failed disk has"]);
    let form = format!("section=replace_disk&volume={volume}&dir={}&{kit}", cluster.path("new").display());
    let job = admin.upload("/nodes/1/replacement", &form).between("location: ", '\r');
    admin.expect(&job, &["They lack data of 1 file", "/unsaved"]);
    assert!(is_stored("saved"));
}

fn check_only_the_newest_link_opens_the_form(cluster: &mut Cluster) -> Link {
    let [replaced, link] = [(); 2].map(|()| Link::create(cluster, 1));
    assert_status(&replaced.open(), 401, "sudo holdfast console");
    assert_eq!(replaced.submit(&admin_values("new", "admin", PASSWORD), &[]).status, 401);
    for path in ["/", "/guide/disks", "/nodes"] {
        assert_eq!(curl(&format!("{}{path}?token={}", link.origin, link.token), &[]).status, 401, "{path}");
    }
    assert!(!link.open().text.contains("set-cookie"), "a setup link opens no session");
    let login = cluster.cli(1).ok("console --role viewer");
    let login = Link { origin: link.origin.clone(), token: login.trim().split_once("token=").unwrap().1.to_owned() };
    let values = admin_values("new", "admin", PASSWORD);
    assert_eq!(login.submit(&values, &[]).status, 401, "a link that signs in sets nothing up");
    cluster.node(1).kill().unwrap();
    cluster.node(1).start().unwrap();
    // The console may have another port now.
    let login = cluster.cli(1).ok("console --role admin");
    let link = Link { origin: login.split_once("/login").unwrap().0.to_owned(), ..link };
    assert_status(&link.open(), 200, "Start a new file server");
    link
}

fn check_link_is_spent_with_the_password(cluster: &Cluster, link: &Link) -> Session {
    assert_status(&link.submit(&admin_values("new", "admin", "short"), &[]), 400, "12 to 256 characters");
    assert_status(&link.submit(&admin_values("new", "the+boss", PASSWORD), &[]), 400, "invalid user name");
    let values = admin_values("new", "admin", PASSWORD);
    assert_eq!(link.submit(&values, &["-H", "Origin: http://127.0.0.1:1"]).status, 403);
    cluster.cli(1).fails("user list", "does not belong to a cluster");
    // The button is pressed twice.
    let [admin, _] = std::thread::scope(|scope| {
        [(); 2]
            .map(|()| scope.spawn(|| link.create_cluster("new", "/guide/disks")))
            .map(|thread| thread.join().unwrap())
    });
    assert_status(&link.open(), 401, "has already been used");
    assert_eq!(link.submit(&admin_values("new", "admin", "another-long-password"), &[]).status, 401);
    eventually("the wrong password to be audited", || cluster.cli(1).ok("audit").contains("password of admin"));
    admin
}

fn follow_guide(cluster: &Cluster, admin: &Session) {
    let cli = cluster.cli(1);
    assert_status(&post(admin, "/guide/disks", "unused="), 400, "Choose at least one disk");
    assert_status(&post(admin, "/guide/people", "name0=Admin&password0=second-long-password"), 400, "another name");
    let people = "name0=Ann&full_name0=Ann+M%C3%BCller&password0=Planning-Board-2027&name2=bob&password2=";
    assert_status(&post(admin, "/guide/people", &format!("{people}short")), 400, "<code>bob</code>");
    assert_status(&post(admin, "/guide/people", &format!("{people}second-long-password")), 303, "/guide/share");
    assert_status(&post(admin, "/guide/share", "name=B%C3%BCro"), 303, "/guide/backup");

    fs::create_dir(cluster.path("vault")).unwrap();
    let site = format!("name=cloud&url=file://{}", cluster.path("vault").display());
    let offered = post(admin, "/guide/backup", &format!("{site}&passphrase={PASSWORD}&passphrase_again={PASSWORD}"));
    fs::write(cluster.path("kit"), download(&offered)).unwrap();
    let start = |kit: &str| admin.request("/guide/backup/start", &["-F", &admin.csrf, "-F", kit]);
    assert_status(&start("kit=not a kit"), 400, "download it again");
    let form = format!("continuous=on&kit=@{}", cluster.path("kit").display());
    assert_status(&admin.upload("/guide/backup/start", &form), 303, "/guide/email");
    admin.expect("/", &[">continuous<", "only RAID or more nodes"]);
    admin.expect("/guide/done", &["Last backup: <time"]);
    for shown in [cli.ok("policy show daily"), cli.ok("snapshot schedule show hourly")] {
        assert!(shown.contains("Europe/Berlin"), "{shown}");
    }
}
