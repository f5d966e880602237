//! Signing in with a password, with curl as the client.

use std::time::Duration;

use runtime::Clock;
use testkit::cluster::{Cli, Cluster, free_ports, wait_for};
use totp_rs::{Builder, Secret};

use super::protections::{Reply, curl};

const DEADLINE: Duration = Duration::from_secs(60);
const FIRST: &str = "first-long-password";
const SECOND: &str = "second-long-password";
const WRONG: &str = "not-the-password";

struct Console {
    origin: String,
    cli: Cli,
}

impl Console {
    fn with_password(&self, password: &str) -> Cli {
        self.cli.with_variables(&[("HOLDFAST_PASSWORD", password.to_owned())])
    }

    fn request(&self, path: &str, options: &[&str]) -> Reply {
        curl(&format!("{}{path}", self.origin), options)
    }

    fn sign_in(&self, user: &str, password: &str, options: &[&str]) -> Reply {
        let form = format!("user={user}&password={password}");
        self.request("/login", &[&["-d", form.as_str()][..], options].concat())
    }

    /// Returns the status of a sign-in from the address 127.0.0.`host`.
    fn sign_in_from(&self, host: u8, user: &str, password: &str) -> u16 {
        self.sign_in(user, password, &["--interface", &format!("127.0.0.{host}")]).status
    }

    /// Returns the cookie of a new session.
    fn session(&self, user: &str, password: &str) -> String {
        self.sign_in(user, password, &[]).between("set-cookie: ", ';')
    }

    /// Posts the form that `page` shows after a right password, from the address 127.0.0.20.
    fn submit(&self, page: &Reply, fields: &str) -> Reply {
        let form = format!("ticket={}&{fields}", page.between("name=\"ticket\" value=\"", '"'));
        self.request(&page.between("<form method=\"post\" action=\"", '"'), &["--interface", "127.0.0.20", "-d", &form])
    }

    fn status_of(&self, path: &str, cookie: &str) -> u16 {
        self.request(path, &["-b", cookie]).status
    }

    fn offers_passwords(&self, options: &[&str]) -> bool {
        self.request("/", options).text.contains("type=\"password\"")
    }
}

#[test]
fn password_admits_only_its_user_and_guesses_are_limited() {
    let port = free_ports(1).unwrap()[0];
    let config = format!("[console]\nlisten = \"127.0.0.1:{port}\"\nadvertise = \"proxy.example\"\n");
    let cluster = Cluster::formed_with(1, &config).unwrap();
    let console = Console { origin: format!("http://127.0.0.1:{port}"), cli: cluster.cli(1) };
    console.cli.all_ok(&["user create vera --role viewer", "user create ada --role admin"]);

    assert!(!console.offers_passwords(&[]));
    console.with_password("short").fails("user passwd vera", "12 to 256 characters");
    console.with_password("my-name-is-Vera").fails("user passwd vera", "must not contain the user's name");
    console.with_password(FIRST).all_ok(&["user passwd vera", "user passwd ada"]);
    assert!(console.offers_passwords(&[]));

    check_refusals(&console);
    check_plain_http(&console);
    check_sessions(&console);
    check_role_change(&console, cluster.cli_without_cluster());
    check_without_role(&console);
    check_codes(&console);
    check_limits(&console);
}

fn check_refusals(console: &Console) {
    let body = |reply: Reply| (reply.status, reply.text.split_once("\r\n\r\n").unwrap().1.to_owned());
    let wrong = body(console.sign_in("vera", WRONG, &[]));
    assert_eq!(wrong.0, 401);
    assert_eq!(body(console.sign_in("nobody", WRONG, &[])), wrong);
    assert_eq!(body(console.sign_in("a%00b", WRONG, &[])), wrong);

    for header in ["Origin: http://other.example", "Host: proxy.example"] {
        assert_eq!(console.sign_in("vera", FIRST, &["-H", header]).status, 401, "{header}");
    }
    assert!(!console.offers_passwords(&["-H", "Host: proxy.example"]));

    let audited = || {
        let log = console.cli.run_json("audit").text();
        if log.contains("password of vera") { Ok(log) } else { Err(log) }
    };
    let log = wait_for("the failure to be audited", DEADLINE, audited).unwrap();
    assert!(log.contains("user.passwd") && !log.contains("nobody") && !log.contains(FIRST), "{log}");
}

fn check_plain_http(console: &Console) {
    let cookie = console.session("ada", FIRST);
    let csrf = console.request("/account", &["-b", &cookie]).between("name=\"csrf\" value=\"", '"');
    let proxied = ["-b", cookie.as_str(), "-H", "Host: proxy.example"];
    let form = format!("csrf={csrf}&section=password&name=eve&password={SECOND}&password_again={SECOND}");
    let form = format!("{form}&smtp_password={SECOND}");
    let refused = |path: &str, options: &[&str]| {
        let reply = console.request(path, &[&proxied[..], options].concat());
        assert!(reply.status == 403 && reply.text.contains("only over HTTPS"), "{path}: {}", reply.text);
    };
    for path in ["/users", "/users/accounts/vera", "/users/domain", "/sites", "/notifications"] {
        let page = console.request(path, &proxied);
        assert!(page.status == 200 && !page.text.contains("type=\"password\""), "{}", page.text);
        refused(path, &["-d", &form]);
    }
    for path in ["/notifications/mail", "/sites/1/kit"] {
        refused(path, &["-d", &form]);
    }
    refused("/sites/1/edit", &["-d", &form, "-d", "secret=key"]);
    for path in ["/recover", "/sites/1/kit/confirm", "/restores/new?path=/a"] {
        refused(path, &["-F", &format!("csrf={csrf}"), "-F", "destination=/a", "-F", "kit=key"]);
    }
    refused("/users/import", &["-F", &format!("csrf={csrf}"), "-F", &format!("table=name,password\neve,{SECOND}")]);
    assert!(!console.request("/recover", &proxied).text.contains("type=\"file\""));
}

fn check_sessions(console: &Console) {
    let cookie = console.session("vera", FIRST);
    let other = console.session("vera", FIRST);
    assert_eq!(console.status_of("/audit", &cookie), 200);
    assert_eq!(console.status_of("/files", &cookie), 403, "a viewer reads no files");

    let csrf = console.request("/account", &["-b", &cookie]).between("name=\"csrf\" value=\"", '"');
    let change = |current: &str, confirmation: &str| {
        let form = format!("csrf={csrf}&current={current}&new={SECOND}&confirmation={confirmation}");
        console.request("/account", &["-b", &cookie, "-d", &form]).status
    };
    assert_eq!([change(WRONG, SECOND), change(FIRST, WRONG), change(FIRST, SECOND)], [403, 400, 200]);
    assert_eq!(console.status_of("/audit", &other), 401, "a change ends the other sessions");
    assert_eq!(console.sign_in("vera", FIRST, &[]).status, 401);

    for ending in ["user passwd vera --remove", "user revoke vera"] {
        let cookie = console.session("vera", SECOND);
        console.cli.ok(ending);
        assert_eq!(console.status_of("/audit", &cookie), 401, "{ending}");
        assert_eq!(console.sign_in("vera", SECOND, &[]).status, 401, "{ending}");
        if ending.ends_with("--remove") {
            console.with_password(SECOND).ok("user passwd vera");
        }
    }
    console.cli.all_ok(&["user create vera --role admin --output DIR/vera"]);
    assert_eq!(console.sign_in_from(9, "vera", SECOND), 401, "a successor does not inherit the password");
}

fn check_role_change(console: &Console, remote: &Cli) {
    console.cli.ok("user create omar --role admin --output DIR/omar");
    console.with_password(FIRST).ok("user passwd omar");
    let (ada, omar) = (console.session("ada", FIRST), console.session("omar", FIRST));
    let csrf = console.request("/account", &["-b", &ada]).between("name=\"csrf\" value=\"", '"');
    let form = format!("csrf={csrf}&section=role&role=viewer");
    let demote = |name: &str| console.request(&format!("/users/accounts/{name}"), &["-b", &ada, "-d", &form]).status;
    let by_certificate = || remote.run("--config DIR/omar/config.toml user list").code;
    assert_eq!(by_certificate(), Some(0));
    assert_eq!([demote("ada"), demote("omar")], [400, 303], "nobody changes their own role");
    assert_eq!(console.status_of("/files", &omar), 401, "the session of the admin ends");
    assert_ne!(by_certificate(), Some(0), "so does the certificate");
    let omar = console.session("omar", FIRST);
    assert_eq!([console.status_of("/audit", &omar), console.status_of("/files", &omar)], [200, 403]);
    assert_eq!(console.cli.json("user show omar")["certified_by"].as_array().unwrap().first().unwrap(), "ada");
}

fn check_without_role(console: &Console) {
    let sign_in = |password: &str| console.sign_in("ann", password, &["--interface", "127.0.0.21"]);
    let has_no_role =
        |page: &Reply| page.status == 200 && page.text.contains("no role") && !page.text.contains("set-cookie");
    std::fs::write(console.cli.dir().join("password"), FIRST).unwrap();
    console
        .cli
        .all_ok(&["user create ann --password-file DIR/password", "user create ann --role admin --output DIR/ann"]);
    let (page, other) = (sign_in(FIRST), sign_in(FIRST));
    assert!(has_no_role(&page), "an SMB password does not give the role of a namesake: {}", page.text);
    console
        .cli
        .all_ok(&["user create dora --role admin --output DIR/dora", "user create dora --password-file DIR/password"]);
    assert!(has_no_role(&console.sign_in("dora", FIRST, &["--interface", "127.0.0.21"])), "nor if the role is older");

    let change = |page: &Reply, new: &str| console.submit(page, &format!("new={new}&confirmation={new}")).status;
    assert_eq!([change(&page, "a"), change(&page, SECOND), change(&other, WRONG)], [400, 200, 401]);
    assert_eq!(sign_in(FIRST).status, 401);
    assert!(has_no_role(&sign_in(SECOND)));

    // An admin's reset joins the two passwords, and the user's own change then replaces both.
    console.with_password(FIRST).ok("user passwd ann");
    let cookie = sign_in(FIRST).between("set-cookie: ", ';');
    let csrf = console.request("/account", &["-b", &cookie]).between("name=\"csrf\" value=\"", '"');
    let form = format!("csrf={csrf}&current={FIRST}&new={SECOND}&confirmation={SECOND}");
    assert_eq!(console.request("/account", &["--interface", "127.0.0.21", "-b", &cookie, "-d", &form]).status, 200);
    assert_eq!([sign_in(FIRST).status, sign_in(SECOND).status], [401, 303]);
}

fn check_codes(console: &Console) {
    let sign_in = |password: &str| console.sign_in("ann", password, &["--interface", "127.0.0.20"]);
    let answer = |page: &Reply, code: &str| console.submit(page, &format!("code={code}"));
    console.cli.ok("user require-code on");
    let (enrolment, rival) = (sign_in(SECOND), sign_in(SECOND));
    assert!(enrolment.status == 200 && !enrolment.text.contains("set-cookie"), "{}", enrolment.text);
    let code = |page: &Reply, seconds_ahead: u64| {
        let key = Secret::try_from_base32(page.between("?secret=", '&')).unwrap();
        let time = u64::try_from(Clock::real().wall().seconds).unwrap() + seconds_ahead;
        Builder::new().with_secret(key).build().unwrap().generate(time).to_string()
    };
    let first = code(&enrolment, 0);
    assert_eq!(answer(&enrolment, "wrong").status, 401);
    assert_eq!(answer(&enrolment, &first).status, 303);
    assert_eq!(answer(&rival, &code(&rival, 30)).status, 401, "an earlier form cannot replace the key");

    console.with_password(FIRST).ok("user passwd ann");
    let page = sign_in(FIRST);
    assert!(!page.text.contains("?secret="), "a new password keeps the key");
    assert_eq!(answer(&page, &first).status, 401, "a code works once");
    let next = code(&enrolment, 30);
    let cookie = answer(&page, &next).between("set-cookie: ", ';');
    assert_eq!(console.status_of("/audit", &cookie), 200);
    assert_eq!(answer(&sign_in(FIRST), &next).status, 401);

    console.cli.ok("user update ann --reset-code");
    assert_eq!(console.status_of("/audit", &cookie), 401);
    assert!(sign_in(FIRST).text.contains("?secret="));
    console.cli.ok("user require-code off");
}

fn check_limits(console: &Console) {
    let guess = |host: u8| (0..10).for_each(|_| assert_eq!(console.sign_in_from(host, "ada", WRONG), 401));
    guess(2);
    assert_eq!(console.sign_in_from(2, "ada", FIRST), 429);
    assert_eq!(console.sign_in_from(3, "ada", FIRST), 303, "one address cannot lock a user out");
    guess(3);
    guess(4);
    assert_eq!(console.sign_in_from(5, "ada", FIRST), 429);

    let link = console.cli.ok("console");
    let (_, path) = link.trim().split_once("proxy.example").unwrap();
    assert_eq!(console.request(path, &["--interface", "127.0.0.2"]).status, 303, "links are not limited");
}
