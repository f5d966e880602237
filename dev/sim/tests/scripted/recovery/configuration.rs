//! A recovery brings back everything configured, and existing certificates work
//! (docs/protocols/storage-cluster.md#former-clusters).

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use auth::{Authority, AuthorityCertificate, Credentials, NodeKey, SecretText};
use serde_json::{Value, json};
use sim::cluster::{Cli, Cluster, Daemon, Runtime, TcpStream, eventually, free_ports, simulate, sleep};
use types::{ClusterId, NodeId, Timestamp};
use wire::{ClientTls, Endpoint, Identity};

use super::start_old;
use crate::support::{Webhook, write_random};

const DENIED: i32 = 5;
/// The commands whose output a recovery must not change.
const LISTINGS: [&str; 9] = [
    "export list",
    "quota list",
    "notify list",
    "link list",
    "snapshot schedule list",
    "user show laptop",
    "user show ann",
    "user show vera",
    "group list",
];

/// Starts a cluster of one node, which listens where the clients of a lost one expect it.
fn replacement(address: SocketAddr, tables: &str) -> Cluster {
    let cluster = Cluster::start_prepared(1, |node| {
        node.move_to(address).unwrap();
        node.configure(tables).unwrap();
    });
    let cluster = cluster.unwrap();
    cluster.form().unwrap();
    cluster
}

/// Returns a command line that runs with what `user create --output DIR/USER` wrote.
fn as_user(user: &str, command: &str) -> String {
    format!("--config DIR/{user}/config.toml {command}")
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap()
}

fn cluster_id(cli: &Cli) -> ClusterId {
    cli.json("cluster status")["cluster"].as_str().unwrap().parse().unwrap()
}

/// Returns an endpoint with the certificate of the user `laptop`, like that of a running mount.
fn laptop_endpoint(dir: &Path, cluster: ClusterId, address: SocketAddr) -> Endpoint {
    let file = |name| read(&dir.join("laptop/laptop").join(name));
    let tls = ClientTls {
        server_name: auth::cluster_name(cluster),
        authority: wire::Authority(file("authority.pem")),
        identity: Some(Identity::new(file("user.pem"), file("user.key").into())),
    };
    Endpoint::Tcp { address: address.to_string(), tls }
}

fn connect(endpoint: &Endpoint) -> Result<(), String> {
    wire::install_crypto_provider();
    Runtime::new().unwrap().block_on(async { endpoint.connect().await.map(drop).map_err(|error| error.to_string()) })
}

fn download(url: &str) -> String {
    let (address, path) = url.strip_prefix("http://").unwrap().split_once('/').unwrap();
    let mut stream = TcpStream::connect(address).unwrap();
    write!(stream, "GET /{path}/note HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

fn listings(cli: &Cli) -> Vec<Vec<Value>> {
    let pick = |line, fields: &[&str]| {
        let rows = cli.rows(line).into_iter();
        rows.map(|row| fields.iter().map(|field| row.get(field).cloned().expect(field)).collect()).collect()
    };
    let mut rows: Vec<_> = LISTINGS.iter().map(|line| cli.rows(*line)).collect();
    rows.push(pick("placement list", &["path", "rank", "locations"]));
    rows.push(pick("pool show default", &["replicas", "replicas_fixed", "down_timeout_seconds"]));
    rows.push(pick("node show n1", &["labels"]));
    rows
}

/// Configures one of everything, and returns the URL of a link.
fn configure(old: &Cli, webhook: &Webhook) -> String {
    fs::create_dir(old.dir().join("bucket")).unwrap();
    fs::write(old.dir().join("note"), "the note").unwrap();
    fs::write(old.dir().join("password"), "correct horse battery").unwrap();
    write_random(&old.dir().join("block"), 300_000);
    old.add_site("file://DIR/bucket");
    old.all_ok(&[
        "pool set default --replicas 1 --down-timeout 1h",
        "node update n1 --rank A --location tokyo",
        "node update n2 --rank B",
        "fs mkdir /home",
        "fs put DIR/note /home/note",
        "fs put DIR/block /home/block",
        "placement set /home --rank A --locations tokyo --wait",
        "policy create p --site cloud /home",
        "snapshot schedule create yearly --path /home --schedule @yearly --keep-last 3",
        "quota set /home --bytes 1TiB",
        "export create home /home --no-root-squash",
        "user create laptop --role client --export home --output DIR/laptop",
        "group create finance",
        "user create ann --group finance --password-file DIR/password",
        "user create gone --no-password",
        "user delete gone",
        "user create vera --role viewer --output DIR/vera",
        "user passwd vera --password-file DIR/password",
        "user create stolen --role admin --output DIR/stolen",
        "billing update --enable --currency EUR --interval 1s",
        &format!("notify create hook --webhook {}", webhook.url),
    ]);
    eventually("an invoice", || old.json("billing invoice")["invoices"][0].is_object());
    old.ok("billing update --disable");
    old.json("link create /home")["url"].as_str().unwrap().to_owned()
}

/// Returns the certificate of a node of the lost cluster, and one that its CA key has made for a node of the new cluster.
fn node_credentials(keystore: &Path, new: ClusterId) -> [Credentials; 2] {
    let file = |name| read(&keystore.join(name));
    let certificate = AuthorityCertificate::from_pem(&file("authority.crt")).unwrap();
    let authority = Authority::load(new, certificate, &SecretText::new(file("authority.key"))).unwrap();
    let key = NodeKey::generate().unwrap();
    let now = Timestamp { seconds: jiff::Timestamp::now().as_second(), nanoseconds: 0 };
    let forged = authority.sign_node(&key.signing_request().unwrap(), NodeId(99), [1; 16], now).unwrap();
    [
        Credentials { chain_pem: file("node.crt"), key_pem: SecretText::new(file("node.key")) },
        Credentials::new(&forged, authority.certificate(), &key).unwrap(),
    ]
}

#[test]
fn everything_configured_comes_back_and_existing_certificates_work() {
    simulate(|| {
        let share = format!("[share]\nlisten = \"127.0.0.1:{}\"\n", free_ports(1).unwrap()[0]);
        let listen = |node: &mut Daemon| node.configure(if node.number() == 1 { &share } else { "" }).unwrap();
        let mut lost = Cluster::start_prepared(2, listen).unwrap();
        let old = lost.cli(1);
        old.ok("cluster init --bootstrap-expect 1");
        lost.wait_until_ready().unwrap();
        old.ok("pool set default --replicas 1");
        lost.join(2, 1).unwrap();
        let dir = lost.dir().to_owned();
        let address = lost.node(1).address();
        let clients = lost.cli_without_cluster().clone();
        let webhook = Webhook::start();
        let link = configure(&old, &webhook);
        old.all_ok(&["backup run p", "user revoke stolen"]);
        // No file has changed, and this coordinator does not vote.
        assert_eq!(lost.cli(2).json("backup run p")["inodes_changed"], 0);
        old.ok("user create late --role viewer --output DIR/late");
        eventually("the quota to be counted", || old.json("quota list")["state"] == "enforced");
        let expected = listings(&old);
        let invoices = old.json("billing invoice")["invoices"].clone();
        let running = laptop_endpoint(&dir, cluster_id(&old), address);
        connect(&running).unwrap();
        (1..=2).for_each(|node| lost.node(node).kill().unwrap());

        let mut recovered = replacement(address, &share);
        let new = recovered.cli(1).in_dir(&dir);
        clients
            .exits(DENIED, &as_user("laptop", "fs cat /note"))
            .assert_stderr("`holdfast cluster recover --kit FILE`");
        let warnings = new.json("cluster recover --kit DIR/kit")["warnings"].clone();
        assert_eq!(new.json("pool show default")["blocks"], 0, "the rule comes before the data");
        assert!(warnings.as_array().unwrap().len() == 1 && warnings.to_string().contains("n2"), "{warnings}");
        assert_eq!(clients.ok(&as_user("laptop", "fs cat /note")), "the note");
        clients.ok(&as_user("laptop", "fs put DIR/block /new"));
        clients.ok(&as_user("laptop", "fs rm /new"));
        clients.ok("user list");
        recovered.cli_without_cluster().ok("user list");
        clients.exits(DENIED, &as_user("stolen", "user list")).assert_stderr("revoked");
        clients.exits(DENIED, &as_user("late", "cluster status")).assert_stderr("newer than the backup");
        assert!(
            connect(&running).unwrap_err().contains("mount it again"),
            "its inodes and session are the old cluster's"
        );
        eventually("the quota to be counted", || new.json("quota list")["state"] == "enforced");
        assert_eq!(listings(&new), expected);
        assert_eq!(new.json("user show vera")["has_password"], true);
        assert_eq!(new.json("user create gone --no-password --reuse-id")["uid"], 70_001);
        assert_eq!(new.json("billing invoice")["invoices"], invoices);
        assert!(download(&link).ends_with("the note"));
        let sent = webhook.test_messages();
        new.ok("notify test hook");
        assert_eq!(webhook.test_messages(), sent + 1);

        let refusals = ["erase it and join it again", &cluster_id(&new).to_string()];
        for (node, refusal) in node_credentials(&dir.join("n1/data/keystore"), cluster_id(&new)).iter().zip(refusals) {
            fs::write(dir.join("late/late/user.pem"), &node.chain_pem).unwrap();
            fs::write(dir.join("late/late/user.key"), node.key_pem.expose()).unwrap();
            clients.exits(DENIED, &as_user("late", "cluster status")).assert_stderr(refusal);
        }

        // A second disaster keeps the certificates of both clusters, until they are renewed or revoked.
        new.ok("backup run p");
        recovered.node(1).kill().unwrap();
        let third = replacement(address, "");
        third.cli(1).in_dir(&dir).ok("cluster recover --kit DIR/kit");
        recovered.cli_without_cluster().ok("user list");
        clients.ok(&as_user("laptop", "user renew"));
        assert_eq!(clients.json(&as_user("laptop", "context list"))["cluster"], json!(cluster_id(&third.cli(1))));
        assert_eq!(clients.ok(&as_user("laptop", "fs cat /note")), "the note");
        let admin =
            third.cli(1).rows("user list").into_iter().find(|user| user["role"] == "admin" && user["revoked"] == false);
        clients.ok(&format!("user revoke {}", admin.unwrap()["name"].as_str().unwrap()));
        for admin in [&clients, recovered.cli_without_cluster(), third.cli_without_cluster()] {
            admin.exits(DENIED, "user list").assert_stderr("revoked");
        }
    });
}

#[test]
fn revocations_and_a_new_authority_lock_out_old_certificates() {
    simulate(|| {
        let webhook = Webhook::start();
        let (mut lost, old) = start_old(&["fs put DIR/block /block"]);
        let share = format!("[share]\nlisten = \"127.0.0.1:{}\"\n", free_ports(1).unwrap()[0]);
        lost.node(1).kill().unwrap();
        lost.node(1).configure(&share).unwrap();
        lost.node(1).start().unwrap();
        let old = old.with_variables(&[("HOLDFAST_PASSPHRASE", "correct horse battery staple".to_owned())]);
        fs::create_dir(lost.path("other")).unwrap();
        fs::write(lost.path("password"), "correct horse battery").unwrap();
        old.all_ok(&[
            "site add other file://DIR/other",
            "repo kit other --output DIR/other.kit",
            "policy create p --site cloud --site other /",
            "link create /block",
            "user create ann --password-file DIR/password",
            "user create honest --role viewer --output DIR/honest",
            "user create stolen --role viewer --output DIR/stolen",
            &format!("notify create hook --webhook {}", webhook.url),
            "backup run p",
        ]);
        let good = old.json("restore --kit DIR/kit DIR/good")["time"].as_str().unwrap().to_owned();
        // Later backups must not fall within the same second.
        sleep(Duration::from_secs(1));
        let admin = old.rows("user list").into_iter().find(|user| user["role"] == "admin").unwrap();
        old.all_ok(&[
            "user revoke stolen",
            &format!("user revoke {}", admin["name"].as_str().unwrap()),
            "backup run p",
        ]);
        // A rebuild must encrypt the secrets to the key of its own site.
        fs::remove_dir_all(lost.path("bucket")).unwrap();
        fs::create_dir(lost.path("bucket")).unwrap();
        old.ok("site rebuild cloud --kit DIR/kit --kit DIR/other.kit");
        let address = lost.node(1).address();
        lost.node(1).kill().unwrap();
        let clients = lost.cli_without_cluster();

        let rehearsal = replacement(address, "");
        let new = rehearsal.cli(1).in_dir(lost.dir());
        new.run(&format!("cluster recover --kit DIR/kit --no-adopt --at {good}"))
            .assert_code(0)
            .assert_stderr("sends no alerts");
        assert_eq!(new.rows("notify list"), [] as [Value; 0]);
        clients.ok(&as_user("honest", "cluster status"));
        clients.exits(DENIED, &as_user("stolen", "cluster status")).assert_stderr("revoked");
        // The first admins of both clusters have the same name.
        clients.exits(DENIED, "user list").assert_stderr("revoked");
        rehearsal.cli_without_cluster().ok("user list");
        drop(rehearsal);

        let recovered = replacement(address, "");
        let new = recovered.cli(1).in_dir(lost.dir());
        let warnings = new.json("cluster recover --kit DIR/kit --new-authority")["warnings"].to_string();
        assert_eq!([new.rows("link list").len(), new.rows("notify list").len()], [0, 0]);
        assert!(warnings.contains("links were not restored") && warnings.contains("hook"), "{warnings}");
        let ann = new.json("user show ann");
        assert_eq!((&ann["uid"], &ann["has_password"]), (&json!(70_000), &json!(false)));
        let refused = clients.exits(DENIED, &as_user("honest", "cluster status")).assert_stderr("holdfast user renew");
        assert!(!refused.stderr.contains("retry"), "{}", refused.stderr);
        new.fails("user renew stolen --output DIR/stolen-again", "revoked");
        new.ok("user renew honest --output DIR/renewed");
        clients.ok(&as_user("renewed", "cluster status"));
    });
}

#[test]
fn recovered_files_never_go_to_other_accounts() {
    simulate(|| {
        let (mut lost, old) = start_old(&[
            "group create finance",
            "user create ann --group finance --no-password",
            "user create gone --no-password",
            "user delete gone",
            "policy create p / --site cloud --continuous 50ms",
            "backup run p",
        ]);
        let late_gid = old.json("group create hr")["gid"].as_u64().unwrap();
        let late_uid = old.json("user create hanna --no-password")["uid"].as_u64().unwrap();
        old.ok("fs mkdir /late");
        eventually("the journal", || old.try_ok("repo ls --kit DIR/kit /late").is_ok());
        lost.node(1).kill().unwrap();

        let recovered = Cluster::formed(1).unwrap();
        let new = recovered.cli(1).in_dir(lost.dir());
        new.all_ok(&["group create it", "user create ian --no-password", "user create ivy --no-password"]);
        for advice in ["user delete ian", "user delete ivy", "group delete it"] {
            new.fails("cluster recover --kit DIR/kit", advice);
            new.ok(advice);
        }
        new.all_ok(&["cluster recover --kit DIR/kit", "fs stat /late"]);
        assert_eq!(new.json("user show ann")["uid"], 70_000);
        assert_eq!(new.json("user create gone --no-password --reuse-id")["uid"], 70_001);
        assert!(new.json("user create ivy --no-password")["uid"].as_u64().unwrap() > late_uid);
        assert!(new.json("group create interns")["gid"].as_u64().unwrap() > late_gid);

        // Every host has this group, but no account of the cluster is in it.
        new.fails("fs acl /late --set group:daemon=write", "give its ID");
        new.fails("export create other /other --allow group:daemon=write", "give its ID");
    });
}
