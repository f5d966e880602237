//! Uploads, archives, moves and deletions, and the form for a person who leaves, with curl as the client.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::process::Command;

use testkit::cluster::{Cli, Cluster, eventually};

use super::protections::{Reply, Session};

#[track_caller]
fn post(session: &Session, path: &str, form: &str, status: u16) -> Reply {
    let reply = session.request(path, &["-d", &session.csrf, "-d", form]);
    assert_eq!(reply.status, status, "{}", reply.text);
    reply
}

#[test]
fn files_are_uploaded_archived_moved_and_deleted() {
    let cluster = Cluster::formed(1).unwrap();
    let cli = cluster.cli(1);
    let admin = Session::open(cli.ok("console").trim());
    cli.all_ok(&["user create ann", "user create bob", "export create team /team --allow user:ann=write"]);
    check_upload(&cli, &admin);
    check_archive(&cli, &admin);
    check_move(&cli, &admin);
    check_deletion(&cli, &admin);
    check_leaver(&cli, &admin);
}

fn check_upload(cli: &Cli, admin: &Session) {
    // It is larger than any other form may be.
    let content = testkit::noise(1, 5 << 20);
    fs::write(cli.dir().join("video"), &content).unwrap();
    let file = format!("files=@{}", cli.dir().join("video").display());
    let path = "/files/upload?path=/team";
    fs::write(cli.dir().join("note"), "text").unwrap();
    let note = format!("files=@{}", cli.dir().join("note").display());
    assert_eq!(admin.request(path, &["-F", "csrf=forged", "-F", &note]).status, 403);
    assert_eq!(cli.ok("fs ls /team"), "");

    // The connection breaks after a megabyte.
    let part = |name: &str| format!("--b\r\nContent-Disposition: form-data; {name}\r\n\r\n");
    let (_, token) = admin.csrf.split_once('=').unwrap();
    let start = format!("{}{token}\r\n{}", part("name=\"csrf\""), part("name=\"files\"; filename=\"video\""));
    let host = admin.origin.trim_start_matches("http://");
    let headers = format!("Host: {host}\r\nCookie: {}\r\nContent-Type: multipart/form-data; boundary=b", admin.cookie);
    let mut stream = TcpStream::connect(host).unwrap();
    write!(stream, "POST {path} HTTP/1.1\r\n{headers}\r\nContent-Length: 9999999\r\n\r\n{start}").unwrap();
    stream.write_all(&content[..1 << 20]).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    let _ = stream.read_to_end(&mut Vec::new());
    assert_eq!(cli.ok("fs ls /team"), "");

    assert_eq!(admin.upload(path, &file).status, 303);
    assert!(cli.bytes("fs cat /team/video") == content);
    let may_write = |user| cli.run_json(&format!("fs access /team/video --user {user}")).rows()[1]["allowed"] == true;
    assert!(may_write("ann") && !may_write("bob"));
    assert_eq!(admin.upload(path, &file).status, 409);
}

fn check_archive(cli: &Cli, admin: &Session) {
    cli.all_ok(&["fs mkdir /team/empty", "fs ln -s /etc/passwd /team/link"]);
    cli.ok(&["fs", "clone", "/team/video", r"/team/..\escape"]);
    let archive = cli.dir().join("team.zip");
    assert!(admin.download("/files/archive?path=/team", &archive));
    let script = "import sys, zipfile; archive = zipfile.ZipFile(sys.argv[1]); assert archive.testzip() is None\n\
                  for file in archive.infolist(): print(file.filename, file.file_size)";
    let listed = Command::new("python3").args(["-c", script]).arg(&archive).output().unwrap();
    let expected = "team/ 0\nteam/..%5Cescape 5242880\nteam/empty/ 0\nteam/video 5242880\n";
    assert_eq!(String::from_utf8_lossy(&listed.stdout), expected, "{}", String::from_utf8_lossy(&listed.stderr));
}

fn check_move(cli: &Cli, admin: &Session) {
    cli.ok("fs mkdir -m 755 /restored");
    let path = "/files/move?path=/restored";
    post(admin, path, "path=/team&name=video", 409);
    post(admin, path, "path=/restored&name=inside", 400);
    let preview = post(admin, path, "path=/team&name=restored", 200);
    assert!(preview.text.contains("ann") && !preview.text.contains("bob"), "{}", preview.text);
    let seen = preview.between("name=\"seen\" value=\"", '"');

    // The preview no longer holds.
    cli.all_ok(&[&format!("link serve --port {}", testkit::cluster::free_ports(1).unwrap()[0]), "link create /team"]);
    let preview = post(admin, path, &format!("path=/team&name=restored&seen={seen}"), 200);
    assert!(preview.text.contains("A link publishes"), "{}", preview.text);
    post(
        admin,
        path,
        &format!("path=/team&name=restored&seen={}", preview.between("name=\"seen\" value=\"", '"')),
        303,
    );
    post(admin, "/files/move?path=/team/restored", "path=/team&name=reports", 303);
    cli.ok("fs mv /team/video /team/reports");
}

fn check_deletion(cli: &Cli, admin: &Session) {
    let refusal = admin.request("/files/delete?path=/team", &[]);
    assert!(refusal.status == 409 && refusal.text.contains("delete that share first"), "{}", refusal.text);
    let path = "/files/delete?path=/team/reports";
    admin.expect(path, &["1 file or folder of 5.00 MiB"]);
    let form = format!("lin={}&snapshot=on", admin.request(path, &[]).between("name=\"lin\" value=\"", '"'));
    post(admin, path, &form, 400);
    let job = post(admin, path, &format!("{form}&confirm=confirm"), 303).between("location: ", '\r');
    admin.expect(&job, &["succeeded", "restore it"]);
    cli.exits(3, "fs stat /team/reports");

    // This job is cancelled once it has taken its snapshot.
    fs::create_dir(cli.dir().join("many")).unwrap();
    (0..2000).for_each(|number| fs::create_dir(cli.dir().join(format!("many/{number}"))).unwrap());
    cli.ok("fs put -r DIR/many /many");
    let form = format!("lin={}&snapshot=on&confirm=confirm", cli.json("fs stat /many")["lin"]);
    std::thread::scope(|scope| {
        scope.spawn(|| post(admin, "/files/delete?path=/many", &form, 303));
        eventually("the snapshot", || cli.rows("snapshot list").len() == 2);
        // It fails if the job was faster.
        let _ = cli.run("job cancel delete-2");
    });
    admin.expect("/jobs/delete-2", &["restore it"]);
}

fn check_leaver(cli: &Cli, admin: &Session) {
    cli.all_ok(&[
        "export create home /home --homes",
        "fs mkdir /home/ann /home/bob",
        "fs put DIR/video /home/ann/video",
    ]);
    for user in ["ann", "bob"] {
        post(
            admin,
            &format!("/files/permissions?path=/home/{user}"),
            &format!("section=owner&owner={user}&recursive=on"),
            303,
        );
    }
    admin.expect("/files?path=/home/ann", &["ann:"]);
    let lin = |path: &str| cli.json(&format!("fs stat {path}"))["lin"].clone();
    let (path, fate) = ("/users/accounts/ann/leave", format!("fate.{}", lin("/home/ann")));
    admin.expect(path, &["Home folder in home", &fate]);
    post(admin, path, &format!("{fate}=hand_over&user=nobody-by-that-name"), 400);
    post(admin, path, &format!("{fate}=hand_over&user=bob"), 303);
    admin.expect("/users/accounts/ann", &[">blocked</span>"]);
    let owner = |path: &str| cli.json(&format!("fs stat {path}"))["uid"].clone();
    eventually("the handover", || owner("/home/bob/ann/video") == owner("/home/bob"));

    let (path, fate) = ("/users/accounts/bob/leave", format!("fate.{}=delete", lin("/home/bob")));
    post(admin, path, &fate, 400);
    post(admin, path, &format!("{fate}&confirm=confirm"), 303);
    eventually("the deletion", || cli.ok("fs ls /home").is_empty());
}

#[test]
fn archive_breaks_off_at_a_file_that_cannot_be_read() {
    let cluster = Cluster::formed(1).unwrap();
    let cli = cluster.cli(1);
    let admin = Session::open(cli.ok("console").trim());
    fs::write(cli.dir().join("file"), testkit::noise(1, 1 << 20)).unwrap();
    cli.all_ok(&["fs mkdir /team", "fs put DIR/file /team/file"]);
    let damage = Command::new("find")
        .arg(cluster.path("n1/volume"))
        .args(["-type", "f", "-size", "+100k", "-exec", "shred", "-xn1", "{}", "+"])
        .status();
    assert!(damage.unwrap().success());
    assert!(!admin.download("/files/archive?path=/team", &cli.dir().join("team.zip")));
}
