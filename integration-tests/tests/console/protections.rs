//! Links, sessions, forged requests, roles, TLS and outages, with curl as the client.

use std::fs;
use std::process::Command;
use std::time::Duration;

use rustix::process::Signal;
use testkit::cluster::{Cluster, Daemon, Programs, eventually, free_ports, wait_for};

const DEADLINE: Duration = Duration::from_secs(60);

pub struct Reply {
    pub status: u16,
    /// The headers and the body.
    pub text: String,
}

impl Reply {
    pub fn between(&self, start: &str, end: char) -> String {
        let (_, rest) = self.text.split_once(start).unwrap_or_else(|| panic!("no {start} in {}", self.text));
        rest.split(end).next().unwrap().to_owned()
    }
}

#[track_caller]
pub fn curl(url: &str, options: &[&str]) -> Reply {
    let output =
        Command::new("curl").args(["-qsSi", "--noproxy", "*", "-m", "60", url]).args(options).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8(output.stdout).unwrap();
    super::wording::check_page(url, &text);
    Reply { status: text.split(' ').nth(1).unwrap().parse().unwrap(), text }
}

pub struct Session {
    pub origin: String,
    pub cookie: String,
    /// The form field with the CSRF token.
    pub csrf: String,
}

impl Session {
    pub fn open(link: &str) -> Self {
        let (origin, _) = link.split_once("/login").unwrap();
        Self::of_reply(origin, &curl(link, &[]))
    }

    /// Returns the session that a reply has opened.
    pub fn of_reply(origin: &str, reply: &Reply) -> Self {
        let cookie = reply.between("set-cookie: ", ';');
        let page = curl(&format!("{origin}/nowhere"), &["-b", &cookie]);
        Self {
            origin: origin.to_owned(),
            csrf: format!("csrf={}", page.between("name=\"csrf\" value=\"", '"')),
            cookie,
        }
    }

    /// Adds the cookie with which a browser names its time zone.
    pub fn in_zone(self, name: &str) -> Self {
        Self { cookie: format!("{}; holdfast_zone={name}", self.cookie), ..self }
    }

    pub fn request(&self, path: &str, options: &[&str]) -> Reply {
        curl(&format!("{}{path}", self.origin), &[&["-b", self.cookie.as_str()][..], options].concat())
    }

    /// Saves a response in a file, and returns whether it was complete and no error.
    pub fn download(&self, path: &str, file: &std::path::Path) -> bool {
        let mut curl = Command::new("curl");
        curl.args(["-qsf", "--noproxy", "*", "-m", "60", "-b", &self.cookie, "-o"]).arg(file);
        curl.arg(format!("{}{path}", self.origin)).status().unwrap().success()
    }

    /// Submits the `name=value&...` of a form that can upload files. A value that starts with `@` names a file.
    pub fn upload(&self, path: &str, form: &str) -> Reply {
        let fields = std::iter::once(self.csrf.as_str()).chain(form.split('&'));
        // Like a browser, it does not wait for `100 Continue`.
        self.request(path, &Vec::from_iter(fields.flat_map(|field| ["-F", field]).chain(["-H", "Expect:"])))
    }

    /// Waits until a page contains all of `texts`.
    #[track_caller]
    pub fn expect(&self, path: &str, texts: &[&str]) {
        let check = || {
            let page = self.request(path, &[]).text;
            if texts.iter().all(|text| page.contains(text)) { Ok(()) } else { Err(page) }
        };
        wait_for("the page to change", DEADLINE, check).unwrap();
    }
}

#[test]
fn console_admits_only_its_users_and_survives_outages() {
    let mut cluster = Cluster::start(3).unwrap();
    let setup_link = cluster.cli(2).ok("console").trim().to_owned();
    let link = cluster.cli(1).ok("console --role admin").trim().to_owned();
    assert_eq!(curl(&link, &["-I"]).status, 200, "HEAD does not use the link up");
    let admin = Session::open(&link);
    assert_eq!(curl(&link, &[]).status, 401, "a link works once");
    admin.expect("/", &["No cluster yet", "holdfast cluster init"]);
    assert_eq!(curl(&setup_link, &[]).status, 200);
    cluster.form().unwrap();
    assert_eq!(curl(&setup_link, &[]).status, 401, "a setup link ends when the node gets a cluster by other means");

    check_sessions(&cluster, &admin);
    check_forgery(&cluster);
    check_roles(&cluster);
    check_verdicts(&mut cluster, &admin);
}

fn check_sessions(cluster: &Cluster, admin: &Session) {
    let page = admin.request("/", &[]);
    for header in ["frame-ancestors 'none'", "script-src 'self';", "nosniff", "cache-control: no-store"] {
        assert!(page.text.contains(header), "{header}: {}", page.text);
    }
    let login = curl(cluster.cli(2).ok("console").trim(), &[]);
    assert!(login.text.contains("; HttpOnly; SameSite=Lax"), "{}", login.text);
    let (name, _) = admin.cookie.split_once('=').unwrap();
    assert_ne!(login.between("set-cookie: ", '='), name, "nodes on one host keep their cookies apart");
    for cookie in [format!("{name}="), format!("{name}={}", "0".repeat(64)), login.between("set-cookie: ", ';')] {
        assert_eq!(curl(&format!("{}/audit", admin.origin), &["-b", &cookie]).status, 401, "{cookie}");
    }
    assert_eq!(admin.request("/", &["-H", "Host: rebound.example:7480"]).status, 421);
}

fn check_forgery(cluster: &Cluster) {
    let [session, other] = [(); 2].map(|()| Session::open(cluster.cli(1).ok("console").trim()));
    let csrf = session.csrf.as_str();
    let own_origin = format!("Origin: {}", session.origin);
    let forgeries: [&[&str]; 5] = [
        &["-d", ""],
        &["-d", &other.csrf],
        &["-F", &other.csrf],
        &["-d", csrf, "-H", "Origin: http://127.0.0.1:1"],
        &["-d", csrf, "-H", "Origin: null"],
    ];
    for options in forgeries {
        assert_eq!(session.request("/logout", options).status, 403, "{options:?}");
    }
    let fields = "a&".repeat(2000);
    assert_eq!(session.request("/logout", &["-d", csrf, "-d", &fields]).status, 413);
    assert_eq!(session.request(&format!("/quotas?{fields}"), &[]).status, 413);
    assert_eq!(session.request("/logout", &[]).status, 405);
    assert_eq!(session.request("/logout", &["-d", csrf, "-H", &own_origin]).status, 303);
    assert_eq!(session.request("/", &[]).status, 401, "the cookie is void after signing out");
    assert_eq!(other.request("/logout", &["-F", &other.csrf]).status, 303);
}

fn check_roles(cluster: &Cluster) {
    let cli = cluster.cli_without_cluster();
    cli.ok("export create all /");
    let as_user = |name: &str, options: &str| {
        let dir = cluster.path(name);
        cli.ok(&format!("user create {name} {options} --output {}", dir.display()));
        format!("--config {}/config.toml console", dir.display())
    };
    let client = as_user("laptop", "--role client --export all");
    let viewer = as_user("vera", "--role viewer");
    for line in [client, format!("{viewer} --role operator"), format!("{viewer} --role admin")] {
        assert_eq!(cli.run(&line).code, Some(5), "{line}");
    }

    let session = Session::open(cli.ok(&viewer).trim());
    let unused_link = cli.ok(&viewer).trim().to_owned();
    let restricted = [cli.clone(), cluster.cli(1)].map(|cli| Session::open(cli.ok("console --role viewer").trim()));
    for session in restricted.iter().chain([&session]) {
        assert_eq!(session.request("/audit", &[]).status, 200);
        assert_eq!(session.request("/files", &[]).status, 403);
        assert_eq!(session.request("/snapshots", &["-d", &session.csrf, "-d", "name=denied"]).status, 403);
        check_forms_are_denied(session);
    }
    let renewal = session.request("/users/certificates/vera/renew", &["-d", &session.csrf]);
    assert_eq!(renewal.status, 403, "a session cannot be exchanged for a certificate");
    let operator = Session::open(cli.ok(&as_user("otto", "--role operator")).trim());
    assert_eq!(operator.request("/snapshots", &["-d", &operator.csrf, "-d", "name=allowed"]).status, 303);
    let log = cli.ok("audit");
    let snapshots: Vec<_> = log.lines().filter(|line| line.contains("snapshot.create")).collect();
    assert!(matches!(snapshots[..], [line] if line.contains("operator otto") && line.contains("allowed")), "{log}");

    cli.ok("user revoke vera");
    session.expect("/audit", &["401 Unauthorized", "has been revoked"]);
    let (origin, _) = unused_link.split_once("/login").unwrap();
    let cookie = curl(&unused_link, &[]).between("set-cookie: ", ';');
    Session { origin: origin.to_owned(), cookie, csrf: String::new() }.expect("/", &["has been revoked"]);
}

/// A viewer sees the lists, but can neither see nor submit their forms.
fn check_forms_are_denied(viewer: &Session) {
    let forms = [
        ("/exports", "name=denied&path=/"),
        ("/quotas", "kind=user&target=7"),
        ("/schedules", "name=denied&schedule=@daily"),
        ("/sites", "name=denied&url=file:///denied"),
        ("/users", "name=denied&role=admin"),
        ("/users/groups", "name=denied"),
    ];
    for (path, values) in forms {
        let page = viewer.request(path, &[]);
        assert!(page.status == 200 && !page.text.contains(&format!("action=\"{path}")), "{}", page.text);
        assert_eq!(viewer.request(path, &["-d", &viewer.csrf, "-d", values]).status, 403, "{path}");
    }
    for path in [
        "/users/certificates",
        "/users/accounts/vera",
        "/directories",
        "/files/permissions",
        "/sites/1/kit",
        "/recover",
    ] {
        assert_eq!(viewer.request(path, &[]).status, 403, "{path}");
    }
    assert_eq!(
        viewer.request("/users/certificates", &["-d", &viewer.csrf, "-d", "name=denied&role=admin"]).status,
        403
    );
}

/// The overview is green only while `holdfast status` succeeds, and it works without a quorum.
fn check_verdicts(cluster: &mut Cluster, admin: &Session) {
    let cli = cluster.cli(1);
    let dir = cluster.dir().display().to_string();
    fs::write(cluster.path("passphrase"), "correct horse battery staple").unwrap();
    fs::write(cluster.path("file"), vec![7; 100_000]).unwrap();
    fs::create_dir(cluster.path("vault")).unwrap();
    cli.ok(&format!("fs put {dir}/file /file"));
    cli.ok(&format!("site add vault file://{dir}/vault --passphrase-file {dir}/passphrase"));
    cli.ok(&format!("repo kit vault --passphrase-file {dir}/passphrase --output {dir}/kit"));
    cli.ok("policy create daily --site vault /");
    admin.expect("/", &["verdict warn", "Waiting for the first backup"]);
    cli.ok("backup run daily");
    // The verdict is green only if the host's disk has enough space.
    const BACKED_UP: &str = "Every policy has a backup";
    admin.expect("/", &[BACKED_UP]);
    cli.ok(&format!("fs put {dir}/file /later"));
    admin.expect("/", &["verdict warn", "Changes are not backed up"]);
    cli.ok("policy update daily --schedule @daily");
    admin.expect("/", &[BACKED_UP]);
    // Without its tables, the cluster's copy of the newest commit is of no use.
    let names = ["commits", "mirror/commits", "tables", "mirror/tables"];
    let metadata = names.map(|name| cluster.path("vault").join(name));
    metadata.iter().for_each(|path| fs::rename(path, path.with_extension("away")).unwrap());
    assert_eq!(cli.run("repo prune vault").code, Some(4));
    metadata.iter().for_each(|path| fs::rename(path.with_extension("away"), path).unwrap());
    admin.expect("/", &["verdict bad", "Job prune-1: "]);
    cli.ok("job dismiss prune-1");

    fs::remove_file(cluster.path("n3/volume/volume")).unwrap();
    admin.expect("/", &["of node n3", "Replace the disk</a>", "<li>Some data has too few replicas."]);
    let overview = admin.request("/", &[]).text;
    assert_eq!(overview.split_once("<main>").unwrap().1.matches("class=\"alert bad\"").count(), 1, "{overview}");

    cluster.node(3).kill().unwrap();
    admin.expect("/", &["verdict bad", "Node n3 is unreachable", "Show the node</a>", "2 of 3"]);
    assert_eq!(cli.run("status").code, Some(1));
    admin.expect("/nodes", &[">down<", "<h2>Recovery</h2>"]);
    cluster.node(2).kill().unwrap();
    let late = Session::open(cli.ok("console").trim());
    late.expect("/", &["200 OK", "The cluster is unavailable", "1 of 3"]);
}

/// Runs in its own network namespace, where a wildcard address exposes nothing. That has no default route.
const WILDCARD_SCRIPT: &str = r#"
    ip link set lo up
    ip link add lan type bridge && ip address add 192.0.2.11/24 dev lan && ip link set lan up
    "$1" --config holdfastd.toml 2>log &
    trap "kill -9 $!" EXIT
    until "$2" --socket admin.sock console --role admin >link 2>notes; do kill -0 $!; sleep 0.1; done
    cat link notes
    curl -qsSi --noproxy '*' --cacert data/console.pem "$(cat link)"
    curl -qsSi --noproxy '*' http://localhost:7480/nodes
    sed -n '/BEGIN CERT/,/END CERT/{/-----/!p}' data/console.pem | base64 -d | sha256sum | sed 's/^/digest /'
"#;

#[test]
fn console_uses_https_off_loopback() {
    if !Command::new("unshare").args(["-rn", "true"]).status().is_ok_and(|status| status.success()) {
        return testkit::skip("network namespaces are not available");
    }
    let dir = tempfile::tempdir().unwrap();
    let programs = Programs::find().unwrap();
    let config = "data_dir = 'data'\nvolumes = ['volume']\nadmin.socket = 'admin.sock'\n\
                  network = { listen = '0.0.0.0:7400', advertise = ':7400' }\nconsole.listen = '0.0.0.0:7480'\n";
    fs::write(dir.path().join("holdfastd.toml"), config).unwrap();
    let mut shell = Command::new("unshare");
    shell.args(["-rn", "sh", "-ec", WILDCARD_SCRIPT, "sh"]).arg(&programs.holdfastd).arg(&programs.holdfast);
    let output = shell.current_dir(dir.path()).env("HOME", dir.path()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let reply = Reply { status: 0, text: String::from_utf8(output.stdout).unwrap() };
    let fingerprint = format!("fingerprint is {}.", reply.between("digest ", ' '));
    let redirection = "location: https://localhost:7480/nodes";
    for expected in ["https://192.0.2.11:7480/login?token=", "; Secure", redirection, fingerprint.as_str()] {
        assert!(reply.text.contains(expected), "{expected}: {}", reply.text);
    }
    check_configuration(&dir.path().join("data/console.pem").display().to_string());
}

/// `pem` holds a certificate for 192.0.2.11 and its key.
fn check_configuration(pem: &str) {
    let port = free_ports(1).unwrap()[0];
    let addresses = format!("listen = '127.0.0.1:{port}'\nadvertise = '192.0.2.11:{port}'");
    let tables = [format!("{addresses}\ncertificate = '{pem}'\nkey = '{pem}'"), "enabled = false".to_owned()];
    let configure = |node: &mut Daemon| {
        let table = &tables[node.number() - 1];
        node.configure(&format!("[console]\n{table}\n")).unwrap();
    };
    let cluster = Cluster::start_prepared(2, configure).unwrap();
    let link = cluster.cli(1).ok("console").trim().to_owned();
    assert!(link.starts_with(&format!("https://192.0.2.11:{port}/")), "{link}");
    assert_eq!(curl(&link, &["--cacert", pem, "--connect-to", "::127.0.0.1:"]).status, 200);
    let refusal = cluster.cli(2).run("console");
    assert!(refusal.code != Some(0) && refusal.stderr.contains("the console is disabled"), "{refusal:?}");
}

#[test]
fn hangup_reloads_certificates_unless_they_are_unusable() {
    let generate = || rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let (old, new) = (generate(), generate());
    let ports = free_ports(2).unwrap();
    let prepare = |node: &mut Daemon| {
        fs::write(node.dir().join("https.pem"), old.cert.pem()).unwrap();
        fs::write(node.dir().join("https.key"), old.signing_key.serialize_pem()).unwrap();
        for (listener, port) in ["console", "share"].into_iter().zip(&ports) {
            let files = "certificate = 'https.pem'\nkey = 'https.key'";
            node.configure(&format!("[{listener}]\nlisten = '127.0.0.1:{port}'\n{files}\n")).unwrap();
        }
    };
    let mut cluster = Cluster::start_prepared(1, prepare).unwrap();
    cluster.form().unwrap();
    let trusted = cluster.path("trusted.pem").display().to_string();
    // curl fails unless the listener presents the one certificate that it trusts.
    let assert_served = |certificate: &rcgen::Certificate| {
        fs::write(&trusted, certificate.pem()).unwrap();
        for port in &ports {
            curl(&format!("https://127.0.0.1:{port}/"), &["--cacert", &trusted]);
        }
    };
    let node = cluster.node(1);

    fs::write(node.dir().join("https.pem"), new.cert.pem()).unwrap();
    node.signal(Signal::HUP).unwrap();
    eventually("the refusal of a certificate without its key", || {
        assert_eq!(node.exit_status().unwrap(), None);
        let log = node.log();
        log.contains("received SIGHUP") && log.contains("cannot reload share.certificate")
    });
    assert_served(&old.cert);

    fs::write(node.dir().join("https.key"), new.signing_key.serialize_pem()).unwrap();
    node.signal(Signal::HUP).unwrap();
    eventually("both listeners to reload", || node.log().matches("loaded a new certificate").count() == 2);
    assert_served(&new.cert);
}
