//! Credentials end: by revocation, by date, and by a rotation of the CA.

use std::fs;
use std::time::Duration;

use auth::{Credentials, NodeKey, Token};
use serde_json::json;
use sim::cluster::{Cluster, TcpStream, eventually, free_ports, simulate};
use tonic::Code;
use tonic::codegen::tokio_stream;
use types::{NodeId, User, UserRole};
use wire::v1::namespace_client::NamespaceClient;
use wire::{Endpoint, ErrorCode, peer, v1};

use crate::support::cluster_with_clocks;
use crate::support::credentials::{Thief, as_user, credentials_of, keystore, new_root, now, read};

const DENIED: i32 = 5;
const DEADLINE: Duration = Duration::from_secs(60);

impl Thief {
    /// Certifies a user's real key once more, in any role.
    fn forge_role(&self, name: &str, real: &Credentials, role: UserRole) -> Credentials {
        let key = NodeKey::from_pem(&real.key_pem).unwrap();
        let expires = now().plus(Duration::from_hours(1));
        let user = json!({ "name": name, "role": role, "generation": 1, "exports": [], "lifetime_seconds": 1,
            "expires": expires, "revoked": false });
        let user: User = serde_json::from_value(user).unwrap();
        let certificate = self.authority.sign_user(&key.signing_request().unwrap(), &user, [1; 16], now());
        Credentials::new(&certificate.unwrap(), self.authority.certificate(), &key).unwrap()
    }
}

/// Returns a cluster of one node that serves share links, and a second node that has not joined.
fn cluster_and_candidate() -> Cluster {
    let share = format!("[share]\nlisten = \"127.0.0.1:{}\"\n", free_ports(1).unwrap()[0]);
    let cluster =
        Cluster::start_prepared(2, |node| node.configure(if node.number() == 1 { &share } else { "" }).unwrap());
    let cluster = cluster.unwrap();
    cluster.cli(1).ok("cluster init --bootstrap-expect 1");
    cluster.wait_until_ready().unwrap();
    cluster
}

#[test]
fn ca_key_and_a_removed_node_admit_nobody() {
    simulate(|| {
        let cluster = cluster_and_candidate();
        let cli = cluster.cli_without_cluster();
        let thief = Thief::new(&cluster);
        thief.assert_forgeries_fail(cli);
        cli.ok("user create viewer --role viewer --output DIR/viewer");
        let viewer = credentials_of(&cluster, "viewer");
        assert_eq!(thief.call(&thief.forge_role("viewer", &viewer, UserRole::Viewer)), Ok(()));
        assert_eq!(thief.call(&thief.forge_role("viewer", &viewer, UserRole::Admin)), Err(Code::PermissionDenied));

        cli.ok("pool set default --replicas 1");
        let token = cli.ok("cluster token");
        cluster.cli(2).ok(&["cluster", "join", token.trim()]);
        let removed = auth::Keystore::open(runtime::Files::real(), keystore(&cluster, 2)).unwrap();
        let introductions = removed.acquaintances().unwrap().introductions_pem;
        let removed = removed.node().unwrap().unwrap();
        let mut protege = thief.forge_node(99);
        let request = NodeKey::from_pem(&protege.key_pem).unwrap().signing_request().unwrap();
        protege.chain_pem += &auth::introduce(thief.cluster, NodeId(99), &request, &removed, &introductions).unwrap();
        assert_eq!(thief.call(&protege), Ok(()), "a member vouches for it");
        cli.run("node remove n2").assert_code(0).assert_stderr("holdfast cluster rotate-ca");
        eventually("the removal to take effect", || thief.call(&removed) == Err(Code::PermissionDenied));
        assert_eq!(thief.call(&protege), Err(Code::PermissionDenied));

        // Refused certificates are limited like none at all.
        let used = |limit| cluster.nodes()[0].metric(&format!("holdfast_limit_used{{limit=\"{limit}\"}}")).unwrap();
        eventually("earlier connections to close", || used("join_connections") == 0);
        let ghost = thief.authority.issue_admin("ghost", [1; 16], now()).unwrap();
        let connections = [&removed, &ghost].map(|credentials| thief.connect(Some(credentials)));
        eventually("both connections to be counted", || used("join_connections") >= 2);
        drop(connections);

        let again = peer::JoinRequest {
            secret: token.parse::<Token>().unwrap().secret.expose().to_vec().into(),
            certificate_request_pem: NodeKey::from_pem(&removed.key_pem).unwrap().signing_request().unwrap(),
            address: "127.0.0.1:1".to_owned(),
            volumes: vec![thief.cluster.to_string()],
            name: "again".to_owned(),
            labels: None,
            format_level: types::encoding::FORMAT_LEVEL,
            ..peer::JoinRequest::default()
        };
        let mut enrolment = peer::enrolment_client::EnrolmentClient::new(thief.connect(None));
        let too_old = peer::JoinRequest { format_level: types::encoding::FORMAT_LEVEL - 1, ..again.clone() };
        let refusal = thief.runtime.block_on(enrolment.join(too_old)).unwrap_err();
        assert!(refusal.message().contains("upgrade Holdfast on this node"), "{refusal}");
        let refusal = thief.runtime.block_on(enrolment.join(again)).unwrap_err();
        assert!(refusal.message().contains("has been removed"), "{refusal}");
    });
}

#[test]
fn first_node_admits_the_others_after_it_has_lost_its_applied_state() {
    simulate(|| {
        let mut cluster = Cluster::formed(3).unwrap();
        cluster.node(1).kill().unwrap();
        // As after a power loss before the first flush.
        fs::remove_dir_all(cluster.path("n1/data/raft/state")).unwrap();
        fs::remove_file(cluster.path("n1/data/raft/committed")).unwrap();
        cluster.cli(2).ok("fs mkdir /later");
        cluster.node(1).start().unwrap();
        cluster.wait_until_ready().unwrap();
        cluster.cli(1).ok("fs stat /later");
    });
}

#[test]
fn node_that_missed_an_extension_sends_the_user_to_another_node() {
    simulate(|| {
        let mut cluster = Cluster::formed(3).unwrap();
        let thief = Thief::new(&cluster);
        cluster.cli(1).ok("user create brief --role viewer --valid-for 1s --output DIR/brief");
        // It stands for the certificate of a renewal after the extension.
        let renewed = thief.forge_role("brief", &credentials_of(&cluster, "brief"), UserRole::Viewer);
        eventually("the account to end", || thief.call(&renewed) == Err(Code::PermissionDenied));
        cluster.node(1).terminate(DEADLINE).unwrap();
        cluster.cli(2).ok("user update brief --no-expires");
        (2..=3).for_each(|node| cluster.node(node).kill().unwrap());
        cluster.node(1).start().unwrap();
        let port = cluster.nodes()[0].port();
        eventually("the node to listen", || TcpStream::connect(("127.0.0.1", port)).is_ok());
        assert!(thief.call(&renewed).is_err_and(|code| code != Code::PermissionDenied));
    });
}

/// What a user has started.
struct Activity {
    session: u64,
    upload: tokio::task::JoinHandle<bool>,
    token: String,
    link: String,
}

impl Activity {
    fn start(cluster: &Cluster, thief: &Thief, user: &str) -> Self {
        let cli = cluster.cli_without_cluster();
        let channel = thief.connect(Some(&credentials_of(cluster, user)));
        let mut files = v1::files_client::FilesClient::new(channel.clone());
        let endless = tokio_stream::pending::<v1::WriteFileRequest>();
        let upload = thief.runtime.spawn(async move { files.write(endless).await.is_ok() });
        let open = v1::OpenSessionRequest { label: user.to_owned(), ..Default::default() };
        let session =
            thief.runtime.block_on(NamespaceClient::new(channel).open_session(open)).unwrap().into_inner().session;
        let token = cli.ok(&as_user(user, "cluster token"));
        let link = cli.json(&as_user(user, "link create /"))["id"].as_str().unwrap().to_owned();
        assert!(!upload.is_finished());
        Self { session, upload, token, link }
    }

    fn assert_ended(self, cluster: &Cluster, thief: &Thief) {
        let upload = thief.runtime.block_on(async { tokio::time::timeout(DEADLINE, self.upload).await });
        assert!(!upload.expect("the stream is still open").unwrap());
        cluster.cli(2).exits(DENIED, &["cluster", "join", self.token.trim()]).assert_stderr("join token");
        assert_eq!(cluster.cli(1).json(&format!("link show {}", self.link))["state"], "denied");
        let socket = thief.runtime.block_on(Endpoint::Unix(cluster.nodes()[0].socket()).connect()).unwrap();
        eventually("the session to be closed, with its locks", || {
            let request = v1::RaiseBlockMarkRequest { session: self.session, ..Default::default() };
            let result = thief.runtime.block_on(socket.namespace().raise_block_mark(request));
            result.is_err_and(|status| wire::Failure::from(status).code == ErrorCode::NoSession)
        });
    }
}

#[test]
fn revocation_ends_everything_that_the_user_started() {
    simulate(|| {
        let cluster = cluster_and_candidate();
        let cli = cluster.cli_without_cluster();
        let thief = Thief::new(&cluster);
        cli.all_ok(&[
            "user create mallory --role admin --output DIR/mallory",
            "user create renewed --role viewer --output DIR/renewed",
            "user create untouched --role viewer --output DIR/untouched",
            &as_user("mallory", "user create backdoor --role admin --output DIR/backdoor"),
            &as_user("mallory", "user renew renewed --output DIR/copy"),
            &as_user("backdoor", "user create deeper --role admin --output DIR/deeper"),
            &as_user("mallory", "user revoke backdoor"),
        ]);
        let activity = Activity::start(&cluster, &thief, "mallory");
        let revoked = cli.run_json("user revoke mallory").assert_code(0).assert_stderr("--cascade").last_row();
        assert_eq!(revoked["certified_users"], json!(["deeper", "renewed"]));
        activity.assert_ended(&cluster, &thief);

        cluster.cli(2).ok(&["cluster", "join", cli.ok(&as_user("deeper", "cluster token")).trim()]);
        // The stolen admin locks out the real one, who returns through the socket.
        let admin = cli.rows("user list").into_iter().find(|user| user["certified_by"] == json!([])).unwrap();
        cli.ok(&as_user("deeper", &format!("user revoke {}", admin["name"].as_str().unwrap())));
        cluster.cli(1).ok("user create rescue --role admin --output DIR/rescue");
        let revoked = cli.rows(&as_user("rescue", "user revoke mallory --cascade"));
        assert_eq!(revoked.iter().map(|user| &user["name"]).collect::<Vec<_>>(), ["mallory", "deeper", "renewed"]);
        assert_eq!(revoked[0]["invited_nodes"], json!(["n2"]));
        for user in ["deeper", "copy"] {
            cli.exits(DENIED, &as_user(user, "user renew")).assert_stderr("revoked");
        }
        cli.ok(&as_user("untouched", "cluster status"));
    });
}

#[test]
fn account_ends_although_its_user_keeps_renewing() {
    simulate(|| {
        let cluster = cluster_and_candidate();
        let cli = cluster.cli_without_cluster();
        let thief = Thief::new(&cluster);
        let ends = cli.json("user create brief --role viewer --valid-for 3s --output DIR/brief")["ends"].clone();
        eventually("the account to end", || {
            let renewal = cli.run_json(&as_user("brief", "user renew"));
            assert!(renewal.code != Some(0) || renewal.last_row()["expires"] == ends, "{}", renewal.text());
            renewal.code != Some(0)
        });
        eventually("the end of the last second", || {
            cli.run("user renew brief --output DIR/brief").stderr.contains("has ended")
        });
        eventually("the CLI to name the reason", || {
            let status = cli.run(&as_user("brief", "cluster status"));
            status.code == Some(DENIED) && status.stderr.contains("context brief expired at")
        });
        let forged = thief.forge_role("brief", &credentials_of(&cluster, "brief"), UserRole::Viewer);
        assert_eq!(thief.call(&forged), Err(Code::PermissionDenied));
        cli.all_ok(&[
            "user update brief --no-expires --certificate-lifetime 1h",
            "user renew brief --output DIR/brief",
            &as_user("brief", "cluster status"),
            "user create temp --role admin --valid-for 1h --output DIR/temp",
        ]);
        for escape in
            ["user update temp --valid-for 2h", "user update temp --no-expires", "user create next --role admin"]
        {
            cli.exits(DENIED, &as_user("temp", escape)).assert_stderr("your account ends");
        }
        let activity = Activity::start(&cluster, &thief, "temp");
        cli.ok("user update temp --expires 2020-01-01T00:00:00Z");
        cli.exits(DENIED, &as_user("temp", "user list")).assert_stderr("account has ended");
        activity.assert_ended(&cluster, &thief);
    });
}

#[test]
fn commands_renew_the_certificate_of_a_context_that_is_never_mounted() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        cluster.cli(1).ok("user create script --role viewer --certificate-lifetime 20s --output DIR/script");
        let chain = || credentials_of(&cluster, "script").chain_pem;
        let run_after = |seconds| {
            sim::cluster::sleep(Duration::from_secs(seconds));
            let before = chain();
            cluster.cli_without_cluster().ok(&as_user("script", "cluster status"));
            chain() != before
        };
        assert_eq!([2, 11, 2, 11].map(run_after), [false, true, false, true], "whether each command has renewed");
    });
}

/// After a takeover, the job's node can receive the key of the earlier attempt while it holds the only copy of its own.
#[test]
fn rotation_starts_over_when_its_new_key_is_overwritten() {
    simulate(|| {
        let cluster = Cluster::formed(3).unwrap();
        eventually("three voters with the CA key", || {
            (1..=3).all(|node| keystore(&cluster, node).join("authority.key").exists())
        });
        let original = read(keystore(&cluster, 1).join("authority.crt"));
        let next_key = |node| keystore(&cluster, node).join("next-authority.key");
        // A directory in place of the temporary file keeps the other voters from storing the key.
        let obstacles = [2, 3].map(|node| next_key(node).with_extension("key.new"));
        obstacles.iter().try_for_each(fs::create_dir).unwrap();
        let job = cluster.cli(1).json("cluster rotate-ca --detach")["job"].as_str().unwrap().to_owned();
        eventually("the new key", || next_key(1).exists());

        let stale_key = cluster.path("stale.key");
        fs::copy(keystore(&cluster, 1).join("authority.key"), &stale_key).unwrap();
        fs::rename(stale_key, next_key(1)).unwrap();
        obstacles.iter().try_for_each(fs::remove_dir).unwrap();
        new_root(&cluster, &original);
        cluster.cli(1).ok(&format!("job wait {job}"));
    });
}

/// Every chain includes the link of the first rotation, so that link must be valid by the correct time.
#[test]
fn node_returns_after_a_rotation_that_follows_one_under_a_wrong_clock() {
    simulate(|| {
        let (mut cluster, clocks) = cluster_with_clocks();
        let cli = cluster.cli(1);
        let original = read(keystore(&cluster, 1).join("authority.crt"));
        clocks[0].set_offset(48);
        cli.ok("cluster rotate-ca --detach");
        eventually("the first rotation", || read(keystore(&cluster, 1).join("authority.crt")) != original);
        clocks[0].set_offset(0);
        let second = new_root(&cluster, &original);
        cli.ok("job wait rotate-ca-1");

        cluster.node(3).kill().unwrap();
        cli.ok("cluster rotate-ca");
        cluster.node(3).start().unwrap();
        new_root(&cluster, &second);
        cluster.wait_until_ready().unwrap();
    });
}

#[test]
fn joins_and_recovery_work_after_a_rotation() {
    simulate(|| {
        let mut lost = cluster_and_candidate();
        let old = lost.cli(1);
        let clients = lost.cli_without_cluster().clone();
        fs::create_dir(lost.path("bucket")).unwrap();
        old.add_site("file://DIR/bucket");
        old.all_ok(&[
            "user create offline --role viewer --output DIR/offline",
            "user create online --role viewer --output DIR/online",
            "fs mkdir /home",
            "policy create p --site cloud /",
            "backup run p",
        ]);
        let before = old.json("restore --kit DIR/kit DIR/restored")["time"].as_str().unwrap().to_owned();
        let token = old.ok("cluster token");
        clients.ok("cluster rotate-ca");
        clients.ok(&as_user("online", "cluster status"));
        old.ok("backup run p");
        lost.cli(2).exits(DENIED, &["cluster", "join", token.trim()]).assert_stderr("withdrawn");
        lost.join(2, 1).unwrap();
        assert_eq!(read(keystore(&lost, 2).join("authority.crt")), read(lost.path("online/online/authority.pem")));

        let address = lost.node(1).address();
        (1..=2).for_each(|node| lost.node(node).kill().unwrap());
        let recovered = Cluster::start_prepared(1, |node| node.move_to(address).unwrap());
        let recovered = recovered.unwrap();
        recovered.form().unwrap();
        let new = recovered.cli(1).in_dir(lost.dir());
        new.ok(&format!("cluster recover --kit DIR/kit --at {before}"));
        new.exits(0, "cluster rotate-ca").assert_stderr("user renew");
        for user in ["offline", "online"] {
            clients.all_ok(&[
                &as_user(user, "cluster status"),
                &as_user(user, "user renew"),
                &as_user(user, "cluster status"),
            ]);
        }
    });
}
