//! Share links, through the command line and plain HTTP.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use serde_json::json;
use sim::cluster::{Cli, Cluster, TcpStream, free_ports, simulate, wait_for};
use types::Change;

use crate::support::{Holder, create};

const DEADLINE: Duration = Duration::from_secs(60);
const HOSTILE: &str = "<img src=x onerror=alert(1)>\"&?#%41.html";
const REGIONS: &str = r#"trusted_proxies = ["127.0.0.1"]
[share.regions]
office = ["127.0.0.0/8"]
japan = ["192.0.2.0/24", "2001:db8::/32"]
tokyo = ["192.0.2.128/25"]
"#;

struct Reply {
    status: u16,
    /// In lower case.
    head: String,
    body: Vec<u8>,
}

impl Reply {
    fn text(&self) -> &str {
        std::str::from_utf8(&self.body).unwrap()
    }

    fn header(&self, name: &str) -> &str {
        self.head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": ")).unwrap_or_default()
    }
}

/// A link on one node's listener.
#[derive(Clone)]
struct Link {
    id: String,
    port: u16,
    path: String,
}

impl Link {
    fn create(cli: &Cli, line: &str) -> Self {
        let created = cli.json(line);
        let (port, token) = created["url"].as_str().unwrap().split_once("/s/").unwrap();
        let port = port.strip_prefix("http://127.0.0.1:").unwrap().parse().unwrap();
        Self { id: created["id"].as_str().unwrap().to_owned(), port, path: format!("/s/{token}") }
    }

    /// Sends a request exactly as given, and reads the head of the response.
    fn open(&self, method: &str, suffix: &str, headers: &[&str]) -> (Reply, BufReader<TcpStream>) {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port)).unwrap();
        stream.set_read_timeout(Some(DEADLINE)).unwrap();
        let headers = [["Host: holdfast", "Connection: close"].as_slice(), headers].concat().join("\r\n");
        stream.write_all(format!("{method} {}{suffix} HTTP/1.1\r\n{headers}\r\n\r\n", self.path).as_bytes()).unwrap();
        let mut stream = BufReader::new(stream);
        let mut head = String::new();
        while stream.read_line(&mut head).unwrap() > 2 {}
        (Reply { status: head[9..12].parse().unwrap(), head: head.to_lowercase(), body: Vec::new() }, stream)
    }

    fn send(&self, method: &str, suffix: &str, headers: &[&str]) -> Reply {
        let (mut reply, mut stream) = self.open(method, suffix, headers);
        stream.read_to_end(&mut reply.body).unwrap();
        reply
    }

    fn get(&self, suffix: &str) -> Reply {
        self.send("GET", suffix, &[])
    }

    /// Checks that the response cannot be told from that to a link which never existed.
    #[track_caller]
    fn assert_hidden(&self, suffix: &str) {
        let reply = self.get(suffix);
        let unknown = Self { path: format!("/s/{}", "A".repeat(32)), ..self.clone() };
        assert_eq!((reply.status, reply.text()), (404, unknown.get("").text()), "{suffix}");
    }
}

/// Uploads `/top`, and returns the content of `/top/public/data`.
fn upload_tree(cluster: &Cluster) -> Vec<u8> {
    let top = cluster.path("top");
    let mut data = vec![0; (2 << 20) + 5];
    testkit::seed().fill(&mut data);
    for directory in ["public/sub", "public/many", "public/closed"] {
        fs::create_dir_all(top.join(directory)).unwrap();
    }
    fs::write(top.join("public/data"), &data).unwrap();
    fs::write(top.join("public/empty"), "").unwrap();
    // Far more than socket buffers hold.
    fs::File::create(top.join("public/huge")).unwrap().set_len(256 << 20).unwrap();
    for file in ["secret", "public/private", "public/closed/file", "public/sub/note", &format!("public/{HOSTILE}")] {
        fs::write(top.join(file), "content").unwrap();
    }
    (0..201).for_each(|number| fs::write(top.join(format!("public/many/f{number:03}")), "").unwrap());
    for (path, mode) in [("public/private", 0o711), ("public/closed", 0o700)] {
        fs::set_permissions(top.join(path), fs::Permissions::from_mode(mode)).unwrap();
    }
    let cli = &cluster.cli(1);
    cli.ok(&format!("fs put -r {} /", top.display()));
    for line in ["fs ln -s ../secret /top/public/link", "fs ln -s /top /top/public/up", "snapshot create monday"] {
        cli.ok(line);
    }
    data
}

fn check_pages(link: &Link) {
    let page = link.get("");
    assert_eq!((page.status, page.header("referrer-policy")), (200, "no-referrer"));
    assert_eq!(page.header("cache-control"), "no-store");
    assert!(page.header("content-security-policy").starts_with("default-src 'none'"));
    assert!(page.text().contains("&lt;img src=x") && !page.text().contains("<img"), "{}", page.text());
    assert!(!page.text().contains("/link\"") && !page.text().contains("top/"), "{}", page.text());
    let href = page.text().split('"').find(|part| part.contains("%3Cimg")).unwrap();
    let hostile = link.get(href.strip_prefix(&link.path).unwrap());
    assert_eq!((hostile.text(), hostile.header("content-type")), ("content", "application/octet-stream"));
    assert!(hostile.header("content-disposition").starts_with("attachment;"));

    let first = link.get("/many");
    let second = link.get("/many?after=f199");
    assert!(first.text().contains("/many?after=f199\"") && !first.text().contains("f200"));
    assert!(second.text().contains("/many/f200") && !second.text().contains("f199"));
    assert_eq!(link.get("/sub/note").text(), "content");
    assert_eq!(link.send("PUT", "/sub/note", &["Content-Length: 0"]).status, 405);
    let escapes = "x /.. /../secret /%2e%2e/secret /..%2fsecret /%252e%252e/secret /sub/../data //top/secret /data%00 \
                   /link /up /up/secret /.snapshot /.snapshot/monday/data /data/more /many?after=..";
    escapes.split_whitespace().for_each(|suffix| link.assert_hidden(suffix));
}

fn check_downloads(link: &Link, data: &[u8]) {
    let whole = link.get("/data");
    let size = data.len();
    assert!(whole.body == data);
    let tag = whole.header("etag");
    for (range, expected) in [("1048570-1048580", 1_048_570..1_048_581), ("-7", size - 7..size), ("9-", 9..size)] {
        let part = link.send("GET", "/data", &[&format!("Range: bytes={range}"), &format!("If-Range: {tag}")]);
        let position = format!("bytes {}-{}/{size}", expected.start, expected.end - 1);
        assert_eq!((part.status, part.header("content-range")), (206, position.as_str()));
        assert!(part.body == data[expected], "{range}");
    }
    let beyond = link.send("GET", "/data", &[&format!("Range: bytes={size}-")]);
    assert_eq!((beyond.status, beyond.header("content-range")), (416, format!("bytes */{size}").as_str()));
    assert_eq!(link.send("GET", "/sub/note", &["Range: bytes=1-", &format!("If-Range: {tag}")]).text(), "content");
    assert_eq!(link.send("GET", "/data", &[&format!("If-None-Match: {tag}")]).status, 304);
    let head = link.send("HEAD", "/data", &[]);
    assert_eq!((head.header("content-length"), head.body.len()), (size.to_string().as_str(), 0));
    let empty = link.get("/empty");
    assert_eq!((empty.status, empty.body.len()), (200, 0));
}

/// Starts a download, and checks that `interrupt` keeps it from completing.
fn check_interrupted(link: &Link, suffix: &str, interrupt: impl FnOnce()) {
    let (reply, mut stream) = link.open("GET", suffix, &[]);
    assert_eq!((reply.status, reply.header("content-length")), (200, "268435456"));
    stream.read_exact(&mut [0]).unwrap();
    interrupt();
    let received = std::io::copy(&mut stream, &mut std::io::sink()).unwrap_or(0);
    assert!(received < 64 << 20, "{received} bytes");
}

fn check_figures(cli: &Cli, ports: [u16; 2]) -> Link {
    let link = Link::create(cli, "link create /top/public/sub");
    let links = ports.map(|port| Link { port, ..link.clone() });
    for (index, visitor) in ["192.0.2.1", "192.0.2.200", "192.0.2.200, 2001:db8::1", "203.0.113.9"].iter().enumerate() {
        links[index % 2].send("GET", "", &[&format!("X-Forwarded-For: {visitor}")]);
    }
    links[0].get("/note");
    links[1].send("GET", "/note", &["Range: bytes=0-2"]);
    links[1].send("HEAD", "/note", &[]);
    links[1].get("/missing");
    let counts = |views, downloads, bytes| json!({ "views": views, "downloads": downloads, "bytes": bytes });
    let expected = json!([
        { "/": counts(4, 0, 0), "/note": counts(0, 1, 10) },
        { "japan": counts(2, 0, 0), "tokyo": counts(1, 0, 0), "unknown": counts(1, 0, 0), "office": counts(0, 1, 10) },
    ]);
    let poll = || {
        let shown = cli.json(&format!("link show {}", link.id));
        if json!([shown["contents"], shown["regions"]]) == expected { Ok(()) } else { Err(shown) }
    };
    wait_for("the figures of both nodes", DEADLINE, poll).unwrap();
    link
}

/// Renames and replacements.
fn check_identity(cli: &Cli) {
    let link = Link::create(cli, "link create /top/public/sub/note");
    assert!(link.get("").text().contains(&format!("{}/note", link.path)));
    link.assert_hidden("/other");
    cli.ok("fs mv /top/public/sub/note /top/moved");
    cli.ok("fs ln /top/secret /top/public/sub/note");
    assert_eq!(link.get("/note").text(), "content");
    assert_eq!(cli.json(&format!("link show {}", link.id))["path"], "/top/moved");
    cli.ok("fs rm /top/moved");
    cli.ok("fs ln /top/secret /top/moved");
    link.assert_hidden("/note");
    assert_eq!(cli.json(&format!("link show {}", link.id))["state"], "removed");
    assert!(cli.ok("link list").contains("deleted or replaced"));
    for (path, advice) in [("/top/public", "mode 0600"), ("/top/secret", "if the file is replaced")] {
        let created = cli.run(&["link", "create", path]);
        assert!(created.code == Some(0) && created.stderr.contains(advice), "{created:?}");
    }

    let brief = Link::create(cli, "link create /top/public --expires 1s");
    wait_for("expiry", DEADLINE, || if brief.get("").status == 404 { Ok(()) } else { Err("served") }).unwrap();
    brief.assert_hidden("/data");
    cli.fails("link create /top/public/link", "symbolic links");
    for path in [".", "..", "top", "/."] {
        cli.fails(&format!("link create {path}"), "absolute path");
    }
    cli.fails("link create /top/missing", "no such file");
    cli.fails("link create /top --expires 0", "must expire after");
}

fn check_client(cli: &Cli, others: &Link) {
    cli.ok("export create public /top/public");
    cli.ok("user create ann --role client --export public --run-as 4242:4242");
    cli.fails("--context ann link create /private", "may not read");
    cli.fails("--context ann link create /closed/file", "may not read");
    cli.fails("--context ann link create /../secret", "secret");
    cli.fails(&format!("--context ann link revoke {}", others.id), "does not exist");
    let link = Link::create(cli, "--context ann link create /");
    assert_eq!(cli.json("--context ann link list")["id"], link.id);
    let page = link.get("");
    assert!(page.text().contains("data") && !page.text().contains("private") && !page.text().contains("closed"));
    ["/private", "/closed", "/closed/file"].into_iter().for_each(|suffix| link.assert_hidden(suffix));

    let inner = Link::create(cli, "--context ann link create /many");
    cli.ok("fs mv /top/public/many /top/many");
    inner.assert_hidden("/f000");
    check_sponsor(cli, &link);
    let last = Link::create(cli, "--context ann link create /data");
    cli.ok("user revoke ann");
    last.assert_hidden("");
}

fn check_sponsor(cli: &Cli, link: &Link) {
    let book = format!("link slot book {} --text <b>Bread</b> --url", link.id);
    cli.fails(&format!("{book} https://bakery.example --days 3"), "offers no sponsor slot");
    cli.ok("billing update --enable");
    cli.ok(&format!("--context ann link slot offer {} --price 0.10 --title Photos", link.id));
    cli.fails(&format!("--context ann {book} https://bakery.example --days 3"), "may not call");
    cli.fails(&format!("{book} javascript:alert(1) --days 3"), "http or https");
    assert_eq!(cli.json(&format!("{book} https://bakery.example/?a=1&b=2 --days 3"))["amount"], "0.3");
    cli.fails(&format!("{book} https://other.example --days 1"), "already booked");
    let sponsor = r#"href="https://bakery.example/?a=1&amp;b=2" rel="sponsored noopener noreferrer">&lt;b&gt;Bread"#;
    assert!(link.get("/sub").text().contains(sponsor));
    let slot = cli.json("link slot list");
    assert_eq!((&slot["title"], &slot["bookings"][0]["amount"]), (&json!("Photos"), &json!("0.3")));
    assert!(!slot.to_string().contains(&link.path[3..]));

    let credited = || {
        let invoice = cli.json("billing invoice --owner 4242");
        let credits = invoice["invoices"][0]["credits"].as_array().unwrap().iter();
        credits.map(|credit| (credit["amount"].as_str().unwrap().parse::<f64>().unwrap() * 100.0).round()).sum::<f64>()
    };
    assert_eq!(credited(), 30.0);
    cli.ok(&format!("--context ann link revoke {}", link.id));
    assert_eq!(credited(), 10.0, "the days that have not begun are reversed");
}

#[test]
fn links_serve_only_what_was_shared_and_count_accesses() {
    simulate(|| {
        let ports: [u16; 2] = free_ports(2).unwrap().try_into().unwrap();
        // Node 1 has no listener.
        let mut cluster = Cluster::start_prepared(3, |node| {
            if let Some(index) = node.number().checked_sub(2) {
                node.configure(&format!("[share]\nlisten = \"127.0.0.1:{}\"\n{REGIONS}", ports[index])).unwrap();
            }
        })
        .unwrap();
        cluster.form().unwrap();
        let cli = &cluster.cli(1);
        let data = upload_tree(&cluster);
        let link = Link::create(cli, "link create /top/public --expires 7d");
        check_pages(&link);
        check_downloads(&link, &data);
        let counted = check_figures(cli, ports);
        check_identity(cli);
        check_client(cluster.cli_without_cluster(), &link);

        check_interrupted(&link, "/huge", || drop(cli.ok("fs mv /top/public/huge /top/huge")));
        cli.ok("fs mv /top/huge /top/public/huge");
        let revoke = format!("link revoke http://127.0.0.1{}", link.path);
        check_interrupted(&link, "/huge", || drop(cli.ok(&revoke)));
        ports.into_iter().for_each(|port| Link { port, ..link.clone() }.assert_hidden(""));
        let audit = cli.ok("audit");
        assert!(["share.create", "share.revoke", "slot.book"].iter().all(|action| audit.contains(action)), "{audit}");
        let logs: String = (1..=3).map(|node| cluster.node(node).log()).collect();
        assert!(!(logs + &audit).contains(&link.path[3..]));

        assert_eq!(Link { port: ports[1], ..counted.clone() }.get("").status, 200);
        assert!(cluster.node(3).terminate(DEADLINE).unwrap().unwrap().success());
        assert_eq!(cli.json(&format!("link show {}", counted.id))["views"], 5, "figures are stored at shutdown");
        cluster.node(1).kill().unwrap();
        assert_eq!(Link { port: ports[0], ..counted }.get("/note").status, 503, "nothing is served without a quorum");
    });
}

#[test]
fn links_see_the_buffered_changes_of_a_lease_holder() {
    simulate(|| {
        let listen = format!("[share]\nlisten = \"127.0.0.1:{}\"\n", free_ports(1).unwrap()[0]);
        let mut cluster = Cluster::formed_with(1, &listen).unwrap();
        let cli = &cluster.cli(1);
        cli.ok("fs mkdir -p /public/sub");
        let mut holder = Holder::new(&mut cluster);
        let [public, sub] = ["/public", "/public/sub"].map(|path| holder.lin(path));
        holder.lease(public);
        holder.while_buffering(Change::Create(create(public, "new")), || Link::create(cli, "link create /public/new"));
        let link = Link::create(cli, "link create /public");
        holder.lease(sub);
        assert_eq!(
            holder.while_buffering(Change::Create(create(sub, "note")), || link.get("/sub/note")).text(),
            "note"
        );
    });
}

#[test]
fn link_acts_as_its_creator_is_now() {
    simulate(|| {
        let listen = format!("[share]\nlisten = \"127.0.0.1:{}\"\n", free_ports(1).unwrap()[0]);
        let cluster = Cluster::formed_with(1, &listen).unwrap();
        let cli = cluster.cli_without_cluster();
        cli.all_ok(&[
            "group create finance",
            "export create finance /finance --allow group:finance=write",
            "export create other /other",
            "fs mkdir /finance/reports",
            "user create bob --uid 2002 --group finance --role client --export finance",
            "user create laptop --role client --export finance --run-as 2002:100",
        ]);
        let links = ["bob", "laptop"].map(|user| Link::create(cli, &format!("--context {user} link create /reports")));
        // Owning the shared directory must not make up for losing the path to it.
        cli.ok("--context bob fs mkdir /own");
        let owners = Link::create(cli, "--context bob link create /own");
        let admins = Link::create(cli, "link create /finance/own");
        cli.ok("fs mv /finance/own /finance/reports/renamed");
        for (file, export, uid) in
            [("moved", "other", 2002), ("repinned", "finance", 2003), ("original", "finance", 2002)]
        {
            let user = format!("[user.laptop]\nrole = 'client'\nexports = ['{export}']\nrun_as = '{uid}:100'\n");
            fs::write(cluster.path(&format!("{file}.toml")), user).unwrap();
        }
        for (command, expected) in [
            ("group remove finance bob", [404, 404]),
            ("group add finance bob", [200, 200]),
            ("user block bob", [404, 404]),
            ("user unblock bob", [200, 200]),
            ("user block laptop", [200, 404]),
            ("user unblock laptop", [200, 200]),
            ("apply -f DIR/moved.toml", [200, 404]),
            ("apply -f DIR/original.toml", [200, 200]),
            ("apply -f DIR/repinned.toml", [200, 404]),
            ("apply -f DIR/original.toml", [200, 200]),
            ("export update finance --disallow group:finance --allow user:2003=read", [404, 404]),
            ("export update finance --allow user:bob=read", [200, 200]),
            ("user delete bob", [404, 404]),
        ] {
            cli.ok(command);
            assert_eq!(links.each_ref().map(|link| link.get("").status), expected, "after {command}");
            assert_eq!(owners.get("").status, expected[0], "the owner's link after {command}");
            assert_eq!(admins.get("").status, 200, "the admin's link after {command}");
        }
        assert_eq!(cli.json(&format!("link show {}", links[1].id))["state"], "denied");
    });
}

#[test]
fn audited_directory_records_reads_by_links_admins_and_other_exports() {
    simulate(|| {
        let listen = format!("[share]\nlisten = \"127.0.0.1:{}\"\n{REGIONS}", free_ports(1).unwrap()[0]);
        let cluster = Cluster::formed_with(1, &listen).unwrap();
        let cli = cluster.cli_without_cluster();
        let admin = cluster.cli(1);
        admin.all_ok(&["fs mkdir -p /all/books", "export create all /all", "export create books /all/books"]);
        let names = ["admin", "cloned", "deleted", "linked", "outer", "shared", "streamed"];
        for path in names.map(|name| format!("books/{name}")).into_iter().chain(["plain".to_owned()]) {
            admin.with_input(&vec![7; 100_000]).ok(&format!("fs put - /all/{path}"));
        }
        admin.all_ok(&["fs ln /all/books/linked /all/alias", "snapshot create monday", "fs rm /all/books/deleted"]);
        cli.ok("user create laptop --role client --export all --run-as 2002:100");
        let link = Link::create(&admin, "link create /all");
        admin.ok("export update books --audit-reads");

        for path in ["/plain", "/books/outer", "/alias"] {
            cli.bytes(&format!("--context laptop fs cat {path}"));
        }
        admin.bytes("fs cat /all/books/admin");
        admin.bytes("fs cat --at monday /all/books/deleted");
        admin.ok("fs clone /all/books/cloned /copy");
        assert_eq!(link.get("/plain").status, 200);
        assert_eq!(link.get("/books/streamed").status, 200);
        assert_eq!(link.send("GET", "/books/shared", &["X-Forwarded-For: 192.0.2.7"]).status, 200);

        let all_recorded = || {
            let rows = admin.rows("audit --files --action read --path /all/books");
            let has = |name: &&str| rows.iter().any(|row| row.to_string().contains(&format!("\"/all/books/{name}\"")));
            if names.iter().all(has) { Ok(()) } else { Err(format!("{rows:?}")) }
        };
        wait_for("the reads in the file audit", Duration::from_secs(10), all_recorded).unwrap();
        let download = admin.json("audit --files --action read --path /all/books/shared");
        assert_eq!((&download["protocol"], &download["address"]), (&json!("link"), &json!("192.0.2.7")));
        assert_eq!(admin.rows("audit --files --action read --path /all/plain"), Vec::<serde_json::Value>::new());
        admin.exits(0, "audit --files --action read").assert_stdout("/all/alias (also /all/books/linked)");
    });
}

#[test]
fn admin_turns_links_on_wherever_the_configuration_allows_it() {
    simulate(|| {
        let forbid = |node: &mut sim::cluster::Daemon| {
            let setting = format!("[confinement]\nforbid_links = {}\n", node.number() == 2);
            node.reconfigure("[confinement]\n", &setting).unwrap();
        };
        let mut cluster = Cluster::start_prepared(2, forbid).unwrap();
        cluster.cli(1).ok("cluster init --bootstrap-expect 1");
        cluster.join(2, 1).unwrap();
        cluster.cli(2).ok("cluster status --wait");
        let (cli, port) = (cluster.cli(1), free_ports(1).unwrap()[0]);
        let address = std::net::SocketAddr::new(cluster.node(1).address().ip(), port);
        let is_served = || TcpStream::connect(address).is_ok();
        cli.ok("fs mkdir /photos");
        cli.fails("link create /photos", "holdfast link serve");
        cluster.cli(2).fails(&format!("link serve --port {port}"), "forbid_links");
        cli.fails(&format!("link serve --port {}", cluster.node(1).port()), "choose another port");

        cli.ok(&format!("link serve --port {port}"));
        assert!(is_served());
        cli.run("link create /photos").assert_stdout(&format!("https://{address}/s/"));
        cluster.node(1).kill().unwrap();
        cluster.node(1).start().unwrap();
        sim::cluster::eventually("the listener", is_served);
        cluster.cli(2).ok("link serve --off");
        sim::cluster::eventually("the end of the listener", || !is_served());
    });
}

#[test]
fn link_with_the_rights_of_a_share_hides_what_any_of_its_users_cannot_read() {
    simulate(|| {
        let port = free_ports(1).unwrap()[0];
        let cluster = Cluster::formed_with(1, &format!("[share]\nlisten = \"127.0.0.1:{port}\"\n")).unwrap();
        let admin = crate::remedies::Admin::on(&cluster, 1);
        admin.all_ok(&[
            "group create staff",
            "user create ann",
            "user create bob --group staff",
            "fs mkdir /elsewhere",
        ]);
        admin.ok("export create team /team --allow user:ann=write --allow group:staff=read");
        admin.ok("fs mkdir /team/open /team/of-ann");
        admin.ok("fs acl /team/of-ann --only user:ann=write");
        let publish = |path: &str| {
            let request =
                wire::v1::CreateShareRequest { path: path.to_owned().into(), lifetime: None, with_export_rights: true };
            admin.call(async |client| client.create_share(request).await)
        };
        assert!(publish("/elsewhere").unwrap_err().contains("is in no share"));
        assert!(publish("/team/of-ann").unwrap_err().contains("is not open to everyone"));

        let url = publish("/team").unwrap().url;
        let link = Link { id: String::new(), port, path: url[url.find("/s/").unwrap()..].to_owned() };
        assert_eq!(link.get("/open").status, 200);
        link.assert_hidden("/of-ann");

        // A recycle bin that all its users may read.
        let team = types::Lin(admin.json("fs stat /team")["lin"].as_u64().unwrap());
        let xattrs = vec![(types::Export::RECYCLE_MARK.into(), "1".into())];
        let bin = types::NewInode { xattrs, ..types::NewInode::new(types::FileKind::Directory, 0o755) };
        let bin = Change::Create(types::Create::new(team, types::Name::new("bin").unwrap(), bin));
        admin.call(async |client| client.open_session("test").await?.execute_one("create", bin).await).unwrap();
        link.assert_hidden("/bin");

        admin.ok("fs acl /team/open --only group:staff=read");
        link.assert_hidden("/open");
        admin.ok("fs mkdir /team/not-bob");
        admin.ok("fs acl /team/not-bob --set user:bob=none");
        link.assert_hidden("/not-bob");

        // All remaining users may now read this, but the link must not grow.
        admin.ok("export update team --allow group:staff=none");
        link.assert_hidden("/of-ann");
    });
}
