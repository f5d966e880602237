//! Share links, through the command line and plain HTTP.

use std::fs;
use std::io::Write as _;
use std::net::TcpStream;

use testkit::cluster::{Cluster, eventually, free_ports};

#[test]
fn link_publishes_a_directory_and_counts_its_visitors() {
    let address = format!("127.0.0.1:{}", free_ports(1).unwrap()[0]);
    let cluster = Cluster::formed_with(1, &format!("[share]\nlisten = \"{address}\"\n")).unwrap();
    let cli = cluster.cli(1);
    fs::write(cluster.path("note"), "content").unwrap();
    cli.all_ok(&["fs mkdir /public", "fs put DIR/note /public/note"]);
    let link = cli.json("link create /public");
    let path = link["url"].as_str().unwrap().strip_prefix(&format!("http://{address}")).unwrap();
    let get = |suffix: &str| {
        let mut stream = TcpStream::connect(&address).unwrap();
        write!(stream, "GET {path}{suffix} HTTP/1.1\r\nHost: holdfast\r\nConnection: close\r\n\r\n").unwrap();
        std::io::read_to_string(stream).unwrap()
    };

    assert!(get("").contains(&format!("{path}/note")));
    assert!(get("/note").ends_with("\r\n\r\ncontent"));
    let show = format!("link show {}", link["id"].as_str().unwrap());
    eventually("the visit to be counted", || cli.json(&show)["views"] == 1);
}
