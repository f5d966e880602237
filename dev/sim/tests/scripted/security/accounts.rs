//! Blocks, revocations and deletions end every way in that an account has.

use std::fs;
use std::io::{Read as _, Write as _};

use sim::cluster::{Cli, Cluster, TcpStream, free_ports, simulate};

use crate::support::credentials::as_user;

const DENIED: i32 = 5;
const PASSWORD: &str = "correct-horse-battery";

/// A node with a console and share links, and the admin `ada`, who also has a UID and a password.
struct Office {
    _cluster: Cluster,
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
        Self { _cluster: cluster, root, users, console_port: ports[0] }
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
        let form = format!("user={name}&password={PASSWORD}");
        self.request("POST /login", "content-type: application/x-www-form-urlencoded", &form)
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
