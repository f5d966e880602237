//! SMB shares, through Samba's own clients.

#[path = "smb_acls.rs"]
mod acls;
#[path = "smb_costs.rs"]
mod costs;
#[path = "smb_files.rs"]
mod files;
#[path = "smb_homes.rs"]
mod homes;

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, Signal, kill_process, pidfd_getfd, pidfd_open};
use testkit::cluster::{Cli, Cluster, eventually, wait_for, wait_until_stopped};

use super::lan::{Lan, NFS, ip, is_isolated_by, run};
use super::{CREATE_V4, CREATE_V6, V4, V6, rename_interface, restart, wait_for_connections};
use crate::support::{PROMPT_ALERTS, Webhook};

pub const ADDRESS: &str = "192.0.2.51";
const CREATE_SHARE: &str = "export create office /office --smb --address 192.0.2.51";
const CREATE_OTHER: &str = "export create other /other --smb --address 192.0.2.51";
pub const ANN: &str = "ann%sécret number one";
const LOGON_FAILURE: &str = "NT_STATUS_LOGON_FAILURE";
pub const DENIED: &str = "NT_STATUS_ACCESS_DENIED";
/// Samba has dropped the connection. The rest of the message differs between versions of `smbclient`.
const REFUSED: &str = " negotiation ";

/// Samba changes its user, which a user namespace with one ID does not allow.
pub fn can_serve() -> bool {
    let files = ["/usr/sbin/smbd", "/usr/bin/smbclient", "/dev/fuse"];
    if !rustix::process::geteuid().is_root() || !files.iter().all(|file| Path::new(file).exists()) {
        testkit::skip("needs root, /dev/fuse, and the packages samba, samba-vfs-modules and smbclient");
        return false;
    }
    true
}

fn is_isolated(test: &str) -> bool {
    can_serve() && is_isolated_by("-n", &format!("smb::{test}"))
}

/// A share as one user sees it.
#[derive(Clone, Copy)]
pub struct Share<'a> {
    pub dir: &'a Path,
    pub address: &'a str,
    pub name: &'a str,
    pub login: &'a str,
}

impl Share<'_> {
    fn command(self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.args(["--configfile=/dev/null", "-U", self.login, &format!("//{}/{}", self.address, self.name)]);
        command.current_dir(self.dir).env("TZ", "UTC").env("LC_ALL", "C.UTF-8");
        command
    }

    pub fn run(self, program: &str, arguments: &[&str]) -> Result<String, String> {
        let output = self.command(program).args(arguments).output().unwrap();
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if output.status.success() && !text.contains("NT_STATUS_") { Ok(text) } else { Err(text) }
    }

    #[track_caller]
    pub fn ok(self, commands: &str) -> String {
        self.run("smbclient", &["-c", commands]).unwrap()
    }

    #[track_caller]
    pub fn fails(self, commands: &str, status: &str) {
        let text = self.run("smbclient", &["-c", commands]).unwrap_err();
        assert!(text.contains(status), "{text}");
    }

    pub fn wait(self) {
        wait_for("the share", Duration::from_mins(2), || self.run("smbclient", &["-c", "ls"])).unwrap();
    }

    #[track_caller]
    fn read(self, path: &str) -> Vec<u8> {
        self.ok(&format!("get {path} copy"));
        fs::read(self.dir.join("copy")).unwrap()
    }

    /// Returns the names of a file's Previous Versions.
    fn versions(self, path: &str) -> Vec<String> {
        let details = self.run("smbclient", &["-c", &format!("allinfo {path}")]).unwrap_or_else(|text| text);
        details.lines().filter(|line| line.starts_with("@GMT-")).map(str::to_owned).collect()
    }

    /// Starts a client that reads commands from its input, and waits until it has connected.
    pub fn connect(self) -> Child {
        let mut client = self.command("smbclient");
        let mut client = client.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        writeln!(client.stdin.as_ref().unwrap(), "!echo connected").unwrap();
        let mut lines = BufReader::new(client.stdout.as_mut().unwrap()).lines();
        assert!(lines.any(|line| line.unwrap().contains("connected")));
        client
    }
}

pub fn finish(client: Child, command: &str) {
    // It may have noticed that it is disconnected.
    let _ = writeln!(client.stdin.as_ref().unwrap(), "{command}");
    client.wait_with_output().unwrap();
}

fn with_password(cli: &Cli, password: &str) -> Cli {
    cli.with_variables(&[("HOLDFAST_PASSWORD", password.to_owned())])
}

/// Returns a wrapper that runs a node as the packages do: as a user with the capabilities of the unit and its drop-in.
fn as_packaged() -> String {
    let units = [
        include_str!("../../../packaging/debian/holdfastd.service"),
        include_str!("../../../packaging/debian-smb/smb.conf"),
    ];
    let lists = units.iter().flat_map(|unit| unit.lines()).filter_map(|line| line.strip_prefix("AmbientCapabilities="));
    let set = lists.collect::<Vec<_>>().join(" ").to_lowercase().replace("cap_", ",+").replace(' ', "");
    format!(
        "setpriv --reuid 999 --regid 999 --clear-groups --no-new-privs --inh-caps -all{set} --ambient-caps -all{set} --bounding-set -all{set}"
    )
}

/// Returns a wrapper that runs a node as if Samba were not installed.
fn without_samba(cluster: &Cluster) -> String {
    let script = cluster.path("without-samba");
    fs::write(&script, "mount --bind /dev/null /usr/sbin/smbd && exec \"$@\"").unwrap();
    format!("unshare -m sh {}", script.display())
}

pub fn single_node() -> Cluster {
    for arguments in
        ["link add eth0 up type veth peer name far", "link set far up", "address add 192.0.2.1/24 dev eth0"]
    {
        ip(arguments);
    }
    let cluster = Cluster::formed_with(1, &format!("{PROMPT_ALERTS}\n{NFS}")).unwrap();
    cluster.cli(1).all_ok(&["fs mkdir -m 777 /office", CREATE_V4]);
    with_password(&cluster.cli(1), "sécret number one").ok("user create ann");
    cluster
}

/// Returns a node that runs as packaged and serves `office`, and its CLI. The users `bob` and `boss` share a password.
fn serving_node() -> (Cluster, Cli) {
    let mut cluster = single_node();
    cluster.node(1).terminate(Duration::from_mins(1)).unwrap();
    assert!(Command::new("chown").args(["-R", "999"]).arg(cluster.dir()).status().unwrap().success());
    cluster.node(1).run_through(&as_packaged());
    cluster.node(1).start().unwrap();
    cluster.wait_until_ready().unwrap();
    let cli = with_password(&cluster.cli(1), "secret number two");
    cli.all_ok(&["user create bob --uid 1001 --group 2000", "user create boss --file-admin", CREATE_SHARE]);
    wait_until_served(&cli, "office");
    (cluster, cli)
}

fn wait_until_served(cli: &Cli, share: &str) {
    eventually("the report", || cli.json(&format!("export show {share}"))["smb_node"] == "n1");
}

/// Returns `office` as ann, bob and boss see it.
fn users(dir: &Path) -> [Share<'_>; 3] {
    [ANN, "bob%secret number two", "boss%secret number two"].map(|login| Share {
        dir,
        address: ADDRESS,
        name: "office",
        login,
    })
}

#[test]
fn links_and_snapshots_do_not_lead_out_of_a_share() {
    if !is_isolated("links_and_snapshots_do_not_lead_out_of_a_share") {
        return;
    }
    let (cluster, cli) = serving_node();
    let [ann, _, boss] = users(cluster.dir());
    fs::write(cluster.path("secret"), "secret").unwrap();
    cli.all_ok(&[
        "fs mkdir -p /other/moved /office/docs",
        "fs mkdir -m 700 /office/private",
        "fs mkdir /office/private/inner",
    ]);
    cli.all_ok(&["fs put DIR/secret /other/moved/secret", "fs put DIR/secret /office/private/inner/secret"]);
    cli.all_ok(&["snapshot create one", "fs rm /other/moved/secret /office/private/inner/secret"]);
    cli.all_ok(&["fs mv /other/moved /office/moved", "fs mv /office/private/inner /office/inner"]);
    let other = cli.json(&format!("{CREATE_OTHER} --clients 198.51.100.1"));
    let version = ann.versions("docs").pop().unwrap();
    fs::create_dir_all(cluster.path("links/.snapshot")).unwrap();
    symlink("/etc/passwd", cluster.path("links/out")).unwrap();
    let mount_point =
        format!("/run/samba/shares/{}-{}", other["id"].as_str().unwrap(), cli.json("fs stat /other")["lin"]);
    symlink(mount_point, cluster.path("links/other")).unwrap();
    symlink("/etc", cluster.path("links/.snapshot").join(&version)).unwrap();
    symlink(format!("../moved/.snapshot/{version}"), cluster.path("links/past")).unwrap();
    cli.all_ok(&["fs put -r DIR/links /office/links", "fs put -r DIR/links/.snapshot /office/.snapshot"]);
    ann.fails("get links/out copy", "NT_STATUS_OBJECT_NAME_NOT_FOUND");
    ann.fails(&format!("ls {version}/links/other/*"), "_NOT_FOUND");
    // A listing must not put the real entry into the kernel's cache.
    assert!(!ann.ok("ls").replace(".snapshot (stored)", "").contains(".snapshot"));
    for path in ["passwd", "links/passwd"] {
        ann.fails(&format!("get {version}/{path} copy"), "_NOT_FOUND");
    }

    // A directory's past is hidden if it was outside the export then, whatever another share of the same server has just shown.
    cli.all_ok(&["export update office --no-root-squash", "export create all / --smb --address 192.0.2.51"]);
    // In lower case, a client sends this as an ordinary name.
    let name = version.to_lowercase();
    for user in [ann, boss] {
        assert_eq!(Share { name: "all", ..user }.read(&format!("office/moved/.snapshot/{name}/secret")), b"secret");
        assert!(!user.ok("ls moved/.snapshot/*").contains(&version));
        for directory in [
            format!("moved/.snapshot/{name}"),
            format!("moved/.snapshot/{version}"),
            format!("MOVED/.SNAPSHOT/{name}"),
            format!("{version}/moved"),
            "links/past".to_owned(),
        ] {
            user.fails(&format!("get {directory}/secret copy"), "_NOT_FOUND");
        }
    }
    // Inside the export, the permissions of its former path apply.
    let path = format!("inner/.snapshot/{name}/secret");
    assert_eq!(boss.read(&path), b"secret");
    ann.fails(&format!("get {path} copy"), "NT_STATUS_");
}

#[test]
fn shares_follow_exports() {
    if !is_isolated("shares_follow_exports") {
        return;
    }
    let (cluster, cli) = serving_node();
    let [ann, bob, boss] = users(cluster.dir());
    assert!(ann.run("smbclient", &["-L", ADDRESS]).unwrap().contains("office"));
    assert!(TcpStream::connect("192.0.2.50:445").is_err() && TcpStream::connect("192.0.2.1:445").is_err());
    cli.all_ok(&["fs mkdir /office/private", "fs mkdir /other"]);
    boss.fails("mkdir private/by-root", DENIED);

    // Changes reach clients that are connected.
    let connected = ann.connect();
    cli.ok("export update office --read-only");
    ann.fails("mkdir probe", "NT_STATUS_");
    finish(connected, "mkdir late");
    cli.exits(3, "fs stat /office/late");
    cli.ok("export update office --read-write --clients 198.51.100.0/24,2001:db8::1");
    ann.fails("ls", REFUSED);
    cli.ok(CREATE_OTHER);
    let other = Share { name: "other", ..ann };
    other.wait();
    ann.fails("ls", DENIED);
    cli.ok("export update office --clients 192.0.2.0/24 --no-root-squash");
    boss.ok("mkdir private/by-root");
    bob.fails("mkdir private/by-bob", DENIED);
    let unaffected = ann.connect();
    cli.all_ok(&["export delete other", "address delete 192.0.2.50"]);
    other.fails("ls", "NT_STATUS_BAD_NETWORK_NAME");
    finish(unaffected, "mkdir kept");
    cli.ok("fs stat /office/kept");

    check_department_share(&cluster, &cli, ann, bob);
    check_names_and_deleted_folders(&cli, ann);

    for (command, message) in [
        ("export create global /other --smb --address 192.0.2.51", "reserves"),
        ("export create OFFICE /other --smb --address 192.0.2.52", "ignores case"),
        ("export create other /other --smb --address 198.51.100.1", "not a floating address"),
    ] {
        cli.fails(command, message);
    }
    assert_eq!(cli.rows("address list").len(), 1);
    fs::write(cluster.path("file.toml"), "[export.other]\npath = \"/other\"\nsmb = true\naddress = \"192.0.2.51\"\n")
        .unwrap();
    assert!(cli.ok("apply -f DIR/file.toml").contains("1 created"));
    assert!(cli.ok("apply -f DIR/file.toml").contains("No changes"));
    other.wait();
    cli.ok("fs rm -r --yes /other");
    cli.run("export list").assert_stderr("its directory has been removed");
    cli.all_ok(&["export delete other", "export update office --no-smb"]);
    eventually("the server to stop", || TcpStream::connect((ADDRESS, 445)).is_err());
}

/// Only its members see it, and they must encrypt.
fn check_department_share(cluster: &Cluster, cli: &Cli, member: Share<'_>, outsider: Share<'_>) {
    const NAME: &str = "Human Resources";
    cli.all_ok(&["group create hr", "group add hr ann"]);
    cli.ok(&["export", "create", NAME, "/hr", "--smb", "--address", ADDRESS, "--encrypt", "--allow", "group:hr=write"]);
    cli.ok("export create scans$ /scans --smb --address 192.0.2.51");
    let [member, outsider] = [member, outsider].map(|user| Share { name: NAME, ..user });
    let sees = |user: Share<'_>| user.run("smbclient", &["-L", ADDRESS]).unwrap().contains(NAME);
    costs::check_commits(cluster, member);
    assert!(sees(member) && !sees(outsider));
    outsider.fails("ls", "tree connect failed: NT_STATUS_ACCESS_DENIED");
    Share { name: "scans$", ..outsider }.ok("mkdir today");

    // SMB 2 cannot encrypt.
    let unencrypted = ["--max-protocol=SMB2_10", "-c", "ls"];
    Share { name: "office", ..member }.run("smbclient", &unencrypted).unwrap();
    assert!(member.run("smbclient", &unencrypted).unwrap_err().contains(DENIED));

    cli.ok(&["export", "update", NAME, "--allow", "user:bob=read"]);
    eventually("the share to appear", || sees(outsider));
    cli.ok(&["export", "delete", NAME]);
    cli.ok("export delete scans$");
}

fn check_names_and_deleted_folders(cli: &Cli, user: Share<'_>) {
    fs::write(user.dir.join("photo"), "photo").unwrap();
    cli.all_ok(&[
        "fs put DIR/photo /office/11:05.jpg",
        "fs mkdir /office/folder",
        "fs put DIR/photo /office/folder/photo",
    ]);
    // Clients send this character for a colon.
    let name = "11\u{f022}05.jpg";
    assert!(user.ok("ls").contains(name));
    assert_eq!(user.read(name), b"photo");

    cli.all_ok(&["snapshot create before", "fs rm -r /office/folder"]);
    let version = user.versions("kept").pop().unwrap();
    let is_restored = user.run("smbclient", &["-c", &format!("get {version}/folder/photo copy")]).is_ok();
    let export = cli.json("export show office");
    assert!(is_restored || export["smb_warning"].to_string().contains("Previous Versions"), "{export}");
}

/// One host gets 64 connections, and keeps those that it had.
fn check_connection_limit(user: Share<'_>) {
    let established = user.connect();
    let flood: Vec<_> = (0..66).map(|_| TcpStream::connect((ADDRESS, 445)).unwrap()).collect();
    let is_open = |stream: &&TcpStream| {
        stream.set_nonblocking(true).unwrap();
        stream.peek(&mut [0]).is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock)
    };
    eventually("the excess to be closed", || flood.iter().filter(is_open).count() < 64);
    assert!(flood.iter().filter(is_open).count() > 60);
    drop(flood);
    finish(established, "mkdir in-spite-of-the-flood");
    user.wait();
    user.ok("rmdir in-spite-of-the-flood");
}

/// Guessing blocks a host until the password is set again. `user` is ann.
fn check_guess_limit(cli: &Cli, user: Share<'_>) {
    let established = user.connect();
    let guesser = Share { login: "ann%a wrong guess", ..user };
    let is_blocked = |share: Share<'_>| share.run("smbclient", &["-c", "ls"]).is_err_and(|text| text.contains(REFUSED));
    assert!((0..100).any(|_| is_blocked(guesser)) && is_blocked(user));
    finish(established, "mkdir in-spite-of-the-block");
    cli.ok("fs stat /office/in-spite-of-the-block");
    eventually("the audit log", || {
        let audit = cli.ok("audit");
        audit.contains("smb.login") && audit.contains("SMB user ann")
    });
    cli.ok("user passwd ann");
    user.ok("ls");
}

#[test]
fn logins_follow_users() {
    if !is_isolated("logins_follow_users") {
        return;
    }
    let (cluster, cli) = serving_node();
    let [ann, bob, boss] = users(cluster.dir());
    Share { login: "ann%secret number two", ..ann }.fails("ls", LOGON_FAILURE);
    Share { login: "%", ..ann }.fails("ls", DENIED);
    let connected = bob.connect();
    let unaffected = ann.connect();
    cli.ok("user delete bob");
    bob.fails("ls", LOGON_FAILURE);
    finish(connected, "mkdir late");
    cli.exits(3, "fs stat /office/late");
    finish(unaffected, "mkdir kept");
    cli.all_ok(&["fs stat /office/kept", "user passwd ann"]);
    Share { login: "ann%secret number two", ..ann }.ok("ls");
    ann.fails("ls", LOGON_FAILURE);
    check_connection_limit(Share { login: "ann%secret number two", ..ann });
    check_guess_limit(&cli, Share { login: "ann%secret number two", ..ann });

    for (command, message) in [
        ("user create ann", "already exists"),
        ("user create eve --uid 0", "cannot have the UID or GID 0"),
        ("user create eve --uid 70000", "ann has the UID"),
    ] {
        cli.fails(command, message);
    }
    let audit = cli.ok("audit");
    assert!(audit.contains("account.passwd") && !audit.contains("sécret"), "{audit}");

    // A change that a hung server has not applied is not reported as done.
    let server = processes_in(&server_namespace()).into_iter().find(|pid| !copy_fuse_devices(*pid).is_empty()).unwrap();
    kill_process(server, Signal::STOP).unwrap();
    wait_until_stopped(server).unwrap();
    let mut deletion = cli.command("user delete boss").spawn().unwrap();
    eventually("the node to report the delay", || {
        assert!(!deletion.try_wait().unwrap().is_some_and(|status| status.success()));
        cluster.nodes()[0].log().contains("the SMB server at 192.0.2.51 on node n1 has not applied it")
    });
    assert!(cli.json("export show office")["smb_node"].is_null());
    kill_process(server, Signal::CONT).unwrap();
    // On a slow machine, the command may have given up.
    if !deletion.wait().unwrap().success() {
        wait_until_served(&cli, "office");
    }
    boss.fails("ls", LOGON_FAILURE);
}

#[test]
fn server_ends_with_its_daemon_in_spite_of_a_stalled_request() {
    if !is_isolated("server_ends_with_its_daemon_in_spite_of_a_stalled_request") {
        return;
    }
    let (mut cluster, _) = serving_node();
    let dir = cluster.dir().to_owned();
    let [ann, ..] = users(&dir);
    let namespace = server_namespace();
    // These stand in for a thread that is stuck in the kernel, and keeps the devices open after the server's death.
    let devices: Vec<_> = processes_in(&namespace).into_iter().flat_map(copy_fuse_devices).collect();
    assert!(!devices.is_empty());
    let mut client = ann.connect();
    cluster.node(1).signal(Signal::STOP).unwrap();
    writeln!(client.stdin.as_ref().unwrap(), "mkdir stalled").unwrap();
    let is_waiting =
        |pid: &Pid| fs::read_to_string(format!("/proc/{pid}/wchan")).is_ok_and(|at| at == "request_wait_answer");
    eventually("Samba to wait for the mount", || processes_in(&namespace).iter().any(is_waiting));
    cluster.node(1).kill().unwrap();
    eventually("Samba to end", || !processes_in(&namespace).iter().any(is_waiting));
    client.kill().and_then(|()| client.wait()).unwrap();
}

/// Returns the entries of a directory in `/proc` whose names are numbers.
fn numbers_in(directory: &str) -> impl Iterator<Item = i32> + use<> {
    fs::read_dir(directory).into_iter().flatten().filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
}

fn processes_in(namespace: &Path) -> Vec<Pid> {
    let is_inside = |pid: &Pid| fs::read_link(format!("/proc/{pid}/ns/pid")).is_ok_and(|own| own == namespace);
    numbers_in("/proc").filter_map(Pid::from_raw).filter(is_inside).collect()
}

fn copy_fuse_devices(pid: Pid) -> Vec<OwnedFd> {
    let is_fuse = |fd: &i32| fs::read_link(format!("/proc/{pid}/fd/{fd}")).is_ok_and(|to| to == Path::new("/dev/fuse"));
    let copy = |fd| pidfd_getfd(pidfd_open(pid, PidfdFlags::empty())?, fd, PidfdGetfdFlags::empty());
    numbers_in(&format!("/proc/{pid}/fd")).filter(is_fuse).map(|fd| copy(fd).unwrap()).collect()
}

/// Returns the PID namespace of the server that listens on the SMB port.
fn server_namespace() -> PathBuf {
    let listening = run("ss -Hltnp sport = 445");
    let mut pids = listening.split("pid=").skip(1).filter_map(|rest| rest.split(',').next());
    // A child that has inherited the socket may have ended.
    pids.find_map(|pid| fs::read_link(format!("/proc/{pid}/ns/pid")).ok()).unwrap()
}

#[test]
fn obstacles_are_reported_and_recovery_brings_shares_back() {
    if !is_isolated("obstacles_are_reported_and_recovery_brings_shares_back") {
        return;
    }
    let mut lost = single_node();
    let cli = with_password(&lost.cli(1), "a long password");
    cli.ok("user create ada --role admin --output DIR/ada");
    let remote = lost.cli_without_cluster().with_variables(&[("HOLDFAST_SMB_PASSWORD", "a long password".to_owned())]);
    let join = "--config DIR/ada/config.toml smb join elsewhere.invalid --user me";
    remote.fails(join, "not a DNS search domain of the node");
    remote.fails(&format!("{join} --server 192.0.2.9"), "may not name a domain controller");
    remote.ok(&format!("--config DIR/ada/config.toml address create {ADDRESS}"));
    let webhook = Webhook::subscribe(&cli, "hook");
    let other_smbd = std::net::TcpListener::bind("0.0.0.0:445").unwrap();
    cli.ok(CREATE_SHARE);
    let alert = webhook.wait_for("firing", "smb_unavailable office");
    let has_problem = |text: &str| cli.json("export show office")["smb_problem"].to_string().contains(text);
    eventually(&alert.to_string(), || has_problem("own smbd service"));
    let advised = alert["remedy"].as_str().unwrap().split('`').find_map(|quoted| quoted.strip_prefix("holdfast "));
    cli.exits(0, advised.unwrap()).assert_stdout("own smbd service");
    drop(other_smbd);
    let dir = lost.dir().to_owned();
    let ann = Share { dir: &dir, address: ADDRESS, name: "office", login: ANN };
    ann.wait();
    fs::write(lost.path("data"), "data").unwrap();
    ann.ok("put data file");
    ann.run("smbcacls", &["file", "--set", "ACL:HOLDFAST\\ann:ALLOWED/0/FULL"]).unwrap();
    let acl = ann.run("smbcacls", &["file"]).unwrap();
    let own = Share { address: "192.0.2.1", name: "own", ..ann };
    check_own_address(&cli, own, ann);
    check_loss_of_link(&cli, [own, ann]);
    fs::create_dir(lost.path("bucket")).unwrap();
    cli.add_site("file://DIR/bucket");
    cli.all_ok(&["policy create p --site cloud /", "backup run p", "fs mkdir /other"]);

    for (wrapper, advice) in [
        (without_samba(&lost), "Samba is missing: install the package holdfast-smb"),
        ("setpriv --bounding-set -sys_admin".to_owned(), "lacks CAP_SYS_ADMIN: install the package holdfast-smb"),
    ] {
        restart(&mut lost, &wrapper);
        eventually(advice, || has_problem(advice));
        cli.fails(CREATE_OTHER, advice);
    }
    lost.node(1).terminate(Duration::from_mins(1)).unwrap();

    let rehearsal = Cluster::formed(1).unwrap();
    let cli = rehearsal.cli(1).in_dir(lost.dir());
    cli.run("cluster recover --kit DIR/kit --no-adopt").assert_code(0).assert_stderr("is not served over SMB");
    assert!(cli.json("export show own")["smb_address"].is_null());
    drop(rehearsal);

    // The new server has one of the floating addresses as its own.
    rename_interface();
    ip("address flush dev enp1s0");
    ip("address add 192.0.2.50/24 dev enp1s0");
    let mut recovered = Cluster::prepare(3, &testkit::cluster::Programs::find().unwrap()).unwrap();
    recovered.node(1).configure(NFS).unwrap();
    recovered.node(1).start().unwrap();
    let cli = with_password(&recovered.cli(1).in_dir(lost.dir()), "a long password");
    cli.all_ok(&["cluster init --bootstrap-expect 1", "cluster recover --kit DIR/kit"]);
    ann.wait();
    assert_eq!(ann.read("file"), b"data");
    assert_eq!(ann.run("smbcacls", &["file"]).unwrap(), acl);
    let own = Share { address: V4, ..own };
    own.wait();
    assert_eq!(own.read("file"), b"data");
    let connected = own.connect();
    // The server examines its connections before it applies a change.
    cli.ok("export update own --no-caching");
    finish(connected, "mkdir kept");
    cli.ok("fs stat /own/kept");
    check_moves(&cli, own, ann);

    let connected = own.connect();
    for node in [2, 3] {
        recovered.node(node).start().unwrap();
        recovered.join(node, 1).unwrap();
    }
    recovered.wait_until_ready().unwrap();
    finish(connected, "mkdir with-three-nodes");
    cli.ok("fs stat /own/with-three-nodes");
    assert_eq!(cli.json("export show own")["smb_node"], "n1");
    let cli = with_password(&recovered.cli(2), "a long password");
    eventually("three voters", || cli.rows("node list").iter().all(|node| node["role"] != "learner"));
    cli.all_ok(&["pool set default --replicas 2", "node remove n1"]);
    eventually("the next node to serve", || cli.json("export show own")["smb_node"] == "n2");
    assert_eq!(own.read("file"), b"data");
    cli.ok("user delete ann");
    assert_eq!(cli.json("user create bob")["uid"], 70_001);
}

/// A share without an address is served on all the node's own, and on none of its floating ones.
fn check_own_address(cli: &Cli, own: Share<'_>, floating: Share<'_>) {
    cli.ok("export create own /own --smb");
    own.wait();
    own.ok("put data file");
    assert!(cli.ok("export show own").contains("smb://192.0.2.1/own"));
    cli.run("node maintenance n1 --force").assert_code(0).assert_stderr("unavailable while it is stopped: own");
    cli.ok("node resume n1");
    Share { name: own.name, ..floating }.fails("ls", "NT_STATUS_BAD_NETWORK_NAME");
    let mut astray = TcpStream::connect((V4, 445)).unwrap();
    astray.set_read_timeout(Some(Duration::from_mins(1))).unwrap();
    assert_eq!(astray.read(&mut [0]).unwrap(), 0);
    ip("address add 198.51.100.1/24 dev eth0");
    Share { address: "198.51.100.1", ..own }.ok("ls");
    if Path::new("/usr/sbin/wsdd").exists() {
        eventually("WS-Discovery to answer", || TcpStream::connect((own.address, 5357)).is_ok());
    }
}

fn check_loss_of_link(cli: &Cli, shares: [Share<'_>; 2]) {
    let clients = shares.map(Share::connect);
    clients.iter().for_each(|client| writeln!(client.stdin.as_ref().unwrap(), "open file").unwrap());
    let open_files = || cli.ok("fs open").matches("/file").count();
    eventually("the files to be open", || open_files() == 2);
    for (state, has_link) in [("down", false), ("up", true)] {
        ip(&format!("link set far {state}"));
        eventually("the node to notice", || cli.ok(&format!("address show {ADDRESS}")).contains("no link") != has_link);
    }
    assert_eq!(open_files(), 2);
    clients.into_iter().for_each(|client| finish(client, "mkdir reconnected"));
    cli.all_ok(&["fs stat /own/reconnected", "fs stat /office/reconnected"]);
}

/// Shares follow their address, and fall back on the node's own when it is deleted.
fn check_moves(cli: &Cli, own: Share<'_>, floating: Share<'_>) {
    let changed = cli.json("address update 192.0.2.51 --to 192.0.2.52 --take-shares");
    assert_eq!(changed["shares"], serde_json::json!(["office", "own"]));
    for share in [own, floating] {
        Share { address: "192.0.2.52", ..share }.wait();
    }
    assert!(TcpStream::connect((own.address, 445)).is_err());
    cli.run("address delete 192.0.2.52").assert_code(0).assert_stderr("own addresses: office, own");
    cli.ok("address delete 192.0.2.50");
    for share in [own, floating] {
        Share { address: own.address, ..share }.wait();
    }
}

#[test]
fn share_fails_over_with_its_address() {
    if !is_isolated("share_fails_over_with_its_address") {
        return;
    }
    let mut lan = Lan::new();
    let dir = lan.cluster.dir().to_owned();
    let wrapper = format!("{} {}", lan.entering(3), without_samba(&lan.cluster));
    lan.cluster.node(3).terminate(Duration::from_mins(1)).unwrap();
    lan.cluster.node(3).run_through(&wrapper);
    lan.cluster.node(3).start().unwrap();
    lan.cluster.wait_until_ready().unwrap();
    let cli = with_password(&lan.cluster.cli(1), "sécret number one");
    cli.all_ok(&["fs mkdir -m 777 /office", "user create ann"]);
    cli.ok("export create office /office --smb --clients 2001:db8::100");
    let depends_on_one_node = || cli.run("status").text().contains("holdfast address create ADDRESS --take-shares");
    eventually("the warning", depends_on_one_node);
    let ann = Share { dir: &dir, address: V6, name: "office", login: ANN };
    wait_until_served(&cli, "office");

    // The share leaves the own addresses of a node that is down, whose server must lose its session first.
    lan.cluster.node(1).signal(Signal::STOP).unwrap();
    let other = lan.cluster.cli(2);
    eventually("the outage", || other.json("export show office")["smb_problem"].to_string().contains("is down"));
    other.ok(&format!("{CREATE_V6} --take-shares"));
    ann.wait();
    let listing = other.run("fs open").assert_code(0);
    assert!(!listing.stderr.contains("node n1, which did not list"), "{listing}");
    let connected = ann.connect();
    lan.cluster.node(1).signal(Signal::CONT).unwrap();
    eventually("the former server to stop", || !is_listening(&lan, 1));
    lan.cluster.wait_until_ready().unwrap();
    finish(connected, "mkdir kept");
    cli.ok("fs stat /office/kept");
    eventually("the end of the warning", || !depends_on_one_node());
    eventually("the node without Samba to decline", || {
        cli.ok(&format!("address show {V6}")).contains("n3 cannot serve SMB")
    });

    // It keeps an address that no other node can host, for the NFS clients.
    for arguments in
        ["link add eth1 up type veth peer name far", "link set far up", "address add 198.51.100.3/24 dev eth1"]
    {
        lan.ip(3, arguments);
    }
    cli.all_ok(&[
        "address create 198.51.100.50/24 --interface eth1",
        "fs mkdir /far",
        "export create far /far --smb --address 198.51.100.50",
    ]);
    let problem = || cli.json("export show far")["smb_problem"].to_string();
    eventually("the problem", || problem().contains("on node n3, Samba is missing"));
    fs::write(dir.join("data"), "new").unwrap();
    ann.ok("put data file");
    let acl = ann.run("smbcacls", &["file"]).unwrap();
    assert!(!cli.ok("address show 198.51.100.50").contains("n3 cannot serve SMB"));
    cli.all_ok(&["export delete far", "address delete 198.51.100.50"]);

    // The hung daemon's server is sent a change, and is still running when its successor has made another.
    let hung = lan.wait_for_holder(V6);
    wait_for_connections(&cli, V6, 0);
    let mut idle = TcpStream::connect((V6, 445)).unwrap();
    let mut stale = ann.connect();
    wait_for_connections(&cli, V6, 2);
    lan.cluster.node(hung).signal(Signal::STOP).unwrap();
    let started = Instant::now();
    writeln!(stale.stdin.as_ref().unwrap(), "del file").unwrap();
    lan.wait_for_move(&[V6], hung);
    ann.wait();
    ann.ok("put data file");
    eprintln!("the share was writable {:?} after its node hung", started.elapsed());
    assert_eq!(ann.run("smbcacls", &["file"]).unwrap(), acl);
    idle.set_read_timeout(Some(Duration::from_mins(1))).unwrap();
    assert_eq!(idle.read(&mut [0]).unwrap_err().kind(), std::io::ErrorKind::ConnectionReset);
    lan.cluster.node(hung).signal(Signal::CONT).unwrap();
    eventually("the deposed server to stop", || !is_listening(&lan, hung));
    stale.kill().and_then(|()| stale.wait()).unwrap();
    assert_eq!(ann.read("file"), b"new");

    lan.cluster.wait_until_ready().unwrap();
    let successor = lan.wait_for_holder(V6);
    eventually("a server", || is_listening(&lan, successor));
    ann.ok("mkdir folder; put data folder/draft; rename folder/draft folder/renamed; put data folder/closed");
    lan.cluster.node(successor).kill().unwrap();
    let started = Instant::now();
    eventually("the server to die with its daemon", || !is_listening(&lan, successor));
    lan.wait_for_move(&[V6], successor);
    ann.wait();
    ann.ok("put data another");
    eprintln!("the share was writable {:?} after its node was killed", started.elapsed());
    assert_eq!(["file", "folder/renamed", "folder/closed"].map(|path| ann.read(path)), [b"new"; 3]);
}

/// Returns whether a node's namespace has a socket that listens on the SMB port.
fn is_listening(lan: &Lan, node: usize) -> bool {
    !lan.run(node, "ss -Hltn sport = 445").is_empty()
}
