//! Notifications by e-mail, to a real SMTP server.

use std::collections::BTreeSet;
use std::fs;
use std::process::{Child, Command};

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use testkit::cluster::{Cluster, eventually, free_ports};

use crate::support::PROMPT_ALERTS;

/// Linux connects this address to loopback. It is not a loopback address, however, so `smtp://` requires STARTTLS.
const HOST: &str = "0.0.0.0";

/// Mail servers that require the password `hunter1` or `hunter2`. They append each login and each message to the file `inbox`.
const MAIL_SERVERS: &str = r#"
import ssl, sys, threading
from aiosmtpd.controller import Controller
from aiosmtpd.smtp import AuthResult
def note(content):
    with open("inbox", "ab") as inbox:
        inbox.write(content)
class Handler:
    async def handle_DATA(self, server, session, envelope):
        note(envelope.content)
        return "250 OK"
def check(server, session, envelope, mechanism, login):
    note(b"login with TLS\r\n" if server.transport.get_extra_info("ssl_object") else b"login in the clear\r\n")
    return AuthResult(success=login.login == b"nas" and login.password in (b"hunter1", b"hunter2"), handled=False)
def tls(name):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(name + ".pem")
    return context
modes = [{}] + [{option: tls(name)} for name in ("trusted", "untrusted") for option in ("ssl_context", "tls_context")]
for port, mode in zip(sys.argv[1:], modes):
    Controller(Handler(), hostname="127.0.0.1", port=int(port), ready_timeout=60, authenticator=check,
               auth_required=True, auth_require_tls=False, **mode).start()
note(b"")
threading.Event().wait()
"#;

struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Writes a new CA to `NAME-ca.pem`, and a server's certificate from it, with the key, to `NAME.pem`.
fn certify(cluster: &Cluster, name: &str) {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, name);
    let authority = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    let key = KeyPair::generate().unwrap();
    let certificate = CertificateParams::new([HOST.to_owned()]).unwrap().signed_by(&key, &authority).unwrap();
    fs::write(cluster.path(&format!("{name}-ca.pem")), authority.pem()).unwrap();
    fs::write(cluster.path(&format!("{name}.pem")), certificate.pem() + &key.serialize_pem()).unwrap();
}

#[test]
fn mail_reaches_only_trusted_servers_and_its_password_only_the_keystore() {
    let python = std::env::var_os("HOLDFAST_PYTHON").unwrap_or_else(|| "python3".into());
    if !Command::new(&python).args(["-c", "import aiosmtpd"]).output().is_ok_and(|output| output.status.success()) {
        return testkit::skip("needs the Python package aiosmtpd (scripts/test installs it)");
    }
    let prepared = Cluster::start_prepared(1, |node| {
        node.configure(PROMPT_ALERTS).unwrap();
        node.set_variable("SSL_CERT_FILE", node.dir().with_file_name("trusted-ca.pem"));
    });
    let mut cluster = prepared.unwrap();
    cluster.form().unwrap();
    ["trusted", "untrusted"].into_iter().for_each(|name| certify(&cluster, name));
    let with_password = |password: &str| cluster.cli(1).with_variables(&[("HOLDFAST_SMTP_PASSWORD", password.into())]);
    let cli = with_password("hunter1");
    let create =
        |name: &str, url: &str| format!("notify create {name} --email ops@example.org --smtp {url} --smtp-user nas");
    let ports: Vec<_> = free_ports(5).unwrap().iter().map(u16::to_string).collect();
    let [plain, implicit, starttls, untrusted_implicit, untrusted_starttls] = &ports[..] else { unreachable!() };
    let local = format!("smtp://127.0.0.1:{plain}");
    cli.fails(&create("ops", &local), &format!("cannot deliver to {local}"));

    let servers = Command::new(python).args(["-c", MAIL_SERVERS]).args(&ports).current_dir(cluster.dir()).spawn();
    let _servers = KillOnDrop(servers.unwrap());
    let path = cluster.path("inbox");
    eventually("the mail servers", || path.exists());
    let inbox = || fs::read_to_string(&path).unwrap().replace("=\r\n", "");
    cli.fails(&create("ops", &format!("smtps://{HOST}:{untrusted_implicit}")), "UnknownIssuer");
    cli.fails(&create("ops", &format!("smtp://{HOST}:{untrusted_starttls}")), "UnknownIssuer");
    cli.fails(&create("ops", &format!("smtps://127.0.0.1:{implicit}")), "not valid for name");
    cli.fails(&create("ops", &format!("smtps://{HOST}:{plain}")), "cannot deliver to smtps://");
    cli.fails(&create("ops", &format!("smtp://{HOST}:{plain}")), "STARTTLS");
    cli.fails(&create("ops", &format!("smtp+plain://{HOST}:{plain}")), "login unencrypted");
    // The server's demand for a login shows that no STARTTLS was required.
    cli.fails(&format!("notify create ops --email ops@example.org --smtp smtp+plain://{HOST}:{plain}"), "530");
    assert_eq!(inbox(), "", "no server has seen the password");

    for url in [format!("smtps://{HOST}:{implicit}"), format!("smtp://{HOST}:{starttls}"), local] {
        assert!(!inbox().contains("login in the clear"), "only the last, local server needs no TLS");
        with_password("wrong").fails(&create("ops", &url), "535");
        assert!(cli.rows("notify list").is_empty());
        cli.ok(&create("ops", &url));
        cli.fails(&create("ops", &url), "already exists");
        cli.ok("notify delete ops");
    }
    assert_eq!(inbox().matches("Subject: [n1] Holdfast: test").count(), 3);

    // Another password, because a node keeps a secret for a while if it has never seen it in use.
    with_password("hunter2").ok(&create("ops", &format!("smtp://{HOST}:{starttls}")));
    cli.ok("pool set default --replicas 2");
    eventually("a mail about the alert", || inbox().contains("Alert: too_few_nodes (error)"));
    assert!(inbox().contains("Subject: [n1] Holdfast error: Too few nodes"), "{}", inbox());
    cli.ok("pool set default --replicas 1");
    eventually("a mail about the recovery", || inbox().contains("Resolved: Too few nodes"));
    let mails = inbox();
    let ids: BTreeSet<_> = mails.lines().filter(|line| line.ends_with(".holdfast.invalid>")).collect();
    assert_eq!(ids.len(), mails.matches("To: ops@example.org").count(), "{mails}");

    let dir = cluster.node(1).dir().to_owned();
    let holders = || {
        let found = Command::new("grep").args(["-rl", "-D", "skip", "hunter2"]).arg(&dir).output().unwrap();
        String::from_utf8(found.stdout).unwrap()
    };
    assert!(holders().lines().map(|file| file.contains("/credentials-")).eq([true, true]), "{}", holders());
    cli.ok("notify delete ops");
    eventually("the deletion of the password", || holders().is_empty());
}
