//! Blocks, revocations and deletions end every way in that an account has.

use std::fs;
use std::io::{Read as _, Write as _};

use sim::cluster::{Cli, Cluster, TcpStream, free_ports, simulate};

use crate::support::credentials::as_user;

const DENIED: i32 = 5;
const PASSWORD: &str = "correct-horse-battery";

/// A node with a console and share links, and the admin `ada`, who also has a UID and a password.
struct Office {
    cluster: Cluster,
    /// Uses the admin socket.
    root: Cli,
    /// Uses certificates.
    users: Cli,
    console_port: u16,
}

impl Office {
    fn start() -> Self {
        let ports = free_ports(2).unwrap();
        let tables =
            format!("[console]\nlisten = \"127.0.0.1:{}\"\n[share]\nlisten = \"127.0.0.1:{}\"\n", ports[0], ports[1]);
        let cluster = Cluster::formed_with(1, &tables).unwrap();
        fs::write(cluster.path("password"), PASSWORD).unwrap();
        let (root, users) = (cluster.cli(1), cluster.cli_without_cluster().clone());
        root.ok("user create ada --role admin --password-file DIR/password --output DIR/ada");
        Self { cluster, root, users, console_port: ports[0] }
    }

    /// Sends a request to the console, and returns the whole response.
    fn request(&self, line: &str, header: &str, body: &str) -> String {
        let (port, length) = (self.console_port, body.len());
        let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
        let headers = format!("host: 127.0.0.1:{port}\r\nconnection: close\r\ncontent-length: {length}\r\n{header}");
        stream.write_all(format!("{line} HTTP/1.1\r\n{headers}\r\n\r\n{body}").as_bytes()).unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        response
    }

    fn sign_in(&self, name: &str) -> String {
        self.sign_in_with(name, PASSWORD)
    }

    fn sign_in_with(&self, name: &str, password: &str) -> String {
        let form = format!("user={name}&password={password}");
        self.request("POST /login", "content-type: application/x-www-form-urlencoded", &form)
    }

    /// Returns the open items of `user access`, each as its kind and name.
    fn ways_in(&self, name: &str) -> Vec<String> {
        let open = self.root.rows(&format!("user access {name}")).into_iter().filter(|item| item["open"] == true);
        open.map(|item| format!("{} {}", item["kind"].as_str().unwrap(), item["name"].as_str().unwrap())).collect()
    }

    /// Returns the header with the cookie of a new session.
    fn session(&self, name: &str) -> String {
        let response = self.sign_in(name);
        let (_, cookie) = response.split_once("set-cookie: ").expect(&response);
        format!("cookie: {}", cookie.split_once(';').unwrap().0)
    }
}

#[track_caller]
fn assert_status(response: &str, status: u16) {
    assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{response}");
}

#[test]
fn block_stops_an_admin_unless_it_is_the_last() {
    simulate(|| {
        let office = Office::start();
        let Office { root, users, .. } = &office;
        let cookie = office.session("ada");
        assert_status(&office.request("GET /files", &cookie, ""), 200);
        root.ok("user block ADA");
        for command in ["user unblock ada", "fs ls /", "user renew", "console"] {
            users.exits(DENIED, &as_user("ada", command)).assert_stderr("is blocked");
        }
        assert_status(&office.request("GET /files", &cookie, ""), 401);
        assert_status(&office.sign_in("ada"), 401);

        let first = root.rows("user list").into_iter().find(|user| user["name"] != "ada").unwrap();
        let block_first = format!("user block {}", first["name"].as_str().unwrap());
        root.fails(&block_first, "the last admin");
        root.ok("user unblock ada");
        users.ok(&as_user("ada", &block_first));
        users.exits(DENIED, "user list").assert_stderr("is blocked");
    });
}

#[test]
fn every_spelling_of_a_name_needs_its_code() {
    simulate(|| {
        let office = Office::start();
        office.root.ok("user require-code on");
        let page = office.sign_in("ADA");
        assert!(page.contains("?secret=") && !page.contains("no role"), "{page}");
        office.root.fails("user create Ada --role viewer", "only in case");
    });
}

#[test]
fn each_of_two_passwords_opens_only_its_own_part_until_an_admin_sets_one() {
    simulate(|| {
        let office = Office::start();
        let root = &office.root;
        root.ok("user create vera --role viewer");
        fs::write(office.cluster.path("other"), "that-of-the-console").unwrap();
        root.ok("user passwd vera --password-file DIR/other");
        root.exits(0, "user create vera --password-file DIR/password").assert_stderr("keeps its console password");
        let page = office.sign_in("vera");
        assert!(page.contains("no role"), "{page}");
        assert_status(&office.sign_in_with("vera", "that-of-the-console"), 303);

        root.ok("user passwd vera --password-file DIR/password");
        assert_status(&office.sign_in_with("vera", "that-of-the-console"), 401);
        assert_status(&office.request("GET /", &office.session("vera"), ""), 200);
    });
}

#[test]
fn cascade_ends_the_accounts_and_passwords_of_a_stolen_admin() {
    simulate(|| {
        let office = Office::start();
        let Office { root, users, .. } = &office;
        root.ok("group create finance");
        for name in ["ann", "bob", "carl"] {
            root.ok(&format!("user create {name} --password-file DIR/password"));
        }
        users.all_ok(&[
            &as_user("ada", "user create deputy --role admin --output DIR/deputy"),
            &as_user("deputy", "user create mole --password-file DIR/password"),
            &as_user("ada", "user passwd ann --password-file DIR/password"),
            &as_user("ada", "user passwd bob --password-file DIR/password"),
            &as_user("ada", "group add finance carl"),
            "user passwd bob --password-file DIR/password",
        ]);
        root.exits(0, "user revoke ada").assert_stderr("accounts, which remain valid: ann, mole");
        let listed = root.ok("user revoke ada --cascade");
        for line in ["mole: created by ada; it is blocked", "ann: password set by ada; it is removed"] {
            assert!(listed.contains(line), "{listed}");
        }
        assert_eq!(office.ways_in("ada"), ["promoted carl"]);
        for (name, is_blocked, has_password) in
            [("ada", true, false), ("mole", true, false), ("ann", false, false), ("bob", false, true)]
        {
            let user = root.json(&format!("user show {name}"));
            assert!(user["blocked"] == is_blocked && user["has_password"] == has_password, "{user}");
        }
    });
}

#[test]
fn console_warns_of_what_a_revocation_leaves_and_cascades() {
    simulate(|| {
        let office = Office::start();
        office.root.ok("user create thief --role admin --password-file DIR/password --output DIR/thief");
        office.users.ok(&as_user("thief", "user create mole --no-password"));
        let cookie = office.session("ada");
        let page = office.request("GET /users/accounts/thief", &cookie, "");
        assert!(page.contains("created by thief; it is still valid"), "{page}");
        let token = page.split_once(r#"name="csrf" value=""#).unwrap().1.split_once('"').unwrap().0;
        for (action, notice) in
            [("revoke", "can still log in over SMB"), ("cascade", "created by thief; it is blocked")]
        {
            let headers = format!("{cookie}\r\ncontent-type: application/x-www-form-urlencoded");
            let line = format!("POST /users/certificates/thief/{action}");
            assert_status(&office.request(&line, &headers, &format!("csrf={token}")), 303);
            let page = office.request("GET /users/certificates/thief", &cookie, "");
            assert!(page.contains(notice) && page.contains("/thief/cascade"), "{page}");
        }
    });
}

#[test]
fn block_closes_every_way_in_that_is_listed() {
    simulate(|| {
        let office = Office::start();
        office.root.all_ok(&[
            "group create finance",
            "user create bob --group finance --password-file DIR/password",
            "export create finance /finance --allow group:finance=write",
            "export create board /board --allow user:ada=write",
            "user create laptop --role client --export finance --run-as bob --output DIR/laptop",
        ]);
        let link = office.users.json(&as_user("laptop", "link create /"));
        let link = format!("link {}", link["id"].as_str().unwrap());
        assert_eq!(office.ways_in("bob"), ["account bob", "export finance", "client laptop", "password smb", &link]);
        let page = office.request("GET /users/accounts/bob", &office.session("ada"), "");
        assert!(page.contains("write /finance, over mounts"), "{page}");
        office.root.ok("user block bob");
        assert_eq!(office.ways_in("bob"), [""; 0]);
    });
}

#[test]
fn cascade_blocks_again_whom_the_admin_has_unblocked_and_names_its_exports() {
    simulate(|| {
        let Office { root, users, .. } = &Office::start();
        root.all_ok(&["user create leaver --no-password", "user block leaver"]);
        users.all_ok(&[&as_user("ada", "user unblock leaver"), &as_user("ada", "export create loot /")]);
        let listed = root.ok("user revoke ada --cascade");
        assert_eq!(root.json("user show leaver")["blocked"], true, "{listed}");
        assert!(listed.contains("leaver: unblocked by ada") && listed.contains("loot"), "{listed}");
    });
}
