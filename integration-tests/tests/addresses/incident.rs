//! A ransomware incident through SMB, NFS and a mount, from the alert to the undo.

use std::collections::BTreeMap;
use std::error::Error;
use std::fs::{self, File, Permissions};
use std::io::Write as _;
use std::net::{IpAddr, Ipv4Addr, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nfs3_types::nfs3::stable_how::UNSTABLE;
use serde_json::Value;
use testkit::cluster::{Cli, eventually, wait_for};

use super::lan::is_isolated_by;
use super::smb::{ADDRESS, ANN, DENIED, Share, can_serve, finish, single_node};
use crate::mount::Fixture;
use crate::nfs::client::Client;

const ALICE: u32 = 3001;
const BOB: u32 = 3002;
const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// The contents of a directory's files, by name.
type Files = BTreeMap<String, Vec<u8>>;

enum Step {
    Write(String, Vec<u8>),
    Rename(String, String),
    Remove(String),
}

/// How a user reaches the directory of one protocol, such as `/office/smb`.
enum Access<'a> {
    Smb(Share<'a>),
    Nfs(Client),
    Mount(PathBuf),
}

impl Access<'_> {
    fn perform(&self, steps: &[Step]) -> Result<(), Box<dyn Error>> {
        match self {
            Self::Smb(share) => Ok(over_smb(*share, steps)?),
            Self::Nfs(client) => steps.iter().try_for_each(|step| over_nfs(client, step)),
            Self::Mount(directory) => {
                steps.iter().try_for_each(|step| in_mount(directory, step))?;
                Ok(File::open(directory)?.sync_all()?)
            }
        }
    }
}

fn over_smb(share: Share<'_>, steps: &[Step]) -> Result<(), String> {
    let command = |step: &Step| match step {
        Step::Write(name, data) => {
            fs::write(share.dir.join(name), data).unwrap();
            format!("put {name} smb/{name}")
        }
        Step::Rename(from, to) => format!("rename smb/{from} smb/{to}"),
        Step::Remove(name) => format!("del smb/{name}"),
    };
    share.run("smbclient", &["-c", &steps.iter().map(command).collect::<Vec<_>>().join("; ")]).map(drop)
}

fn over_nfs(client: &Client, step: &Step) -> Result<(), Box<dyn Error>> {
    let root = client.mount("/office")?;
    let result = client.lookup(&root, "nfs").and_then(|directory| match step {
        Step::Write(name, data) => {
            let file = client.lookup(&directory, name).or_else(|_| client.create(&directory, name, 0o666))?;
            client.write(&file, 0, data, UNSTABLE).and_then(|_| client.commit(&file)).map(drop)
        }
        Step::Rename(from, to) => client.rename((&directory, from.as_str()), (&directory, to.as_str())),
        Step::Remove(name) => client.remove(&directory, name),
    });
    Ok(result.map_err(|status| status.to_string())?)
}

fn in_mount(directory: &Path, step: &Step) -> std::io::Result<()> {
    match step {
        Step::Write(name, data) => {
            let path = directory.join(name);
            let is_new = !path.exists();
            let mut file = File::create(path)?;
            if is_new {
                file.set_permissions(Permissions::from_mode(0o666))?;
            }
            file.write_all(data).and_then(|()| file.sync_all())
        }
        Step::Rename(from, to) => fs::rename(directory.join(from), directory.join(to)),
        Step::Remove(name) => fs::remove_file(directory.join(name)),
    }
}

fn name(number: u64) -> String {
    format!("{number:02}.pdf")
}

/// Later versions are longer, so that a write replaces all of an earlier one.
fn document(number: u64, version: usize) -> Vec<u8> {
    format!("%PDF-1.7\n{}", format!("version {version} of invoice {number}\n").repeat(80 + version)).into_bytes()
}

/// Performs legitimate work, and applies it to what the directory must hold in the end.
fn work(access: &Access<'_>, steps: Vec<Step>, expected: &mut Files) {
    access.perform(&steps).unwrap();
    for step in steps {
        match step {
            Step::Write(name, data) => drop(expected.insert(name, data)),
            Step::Rename(from, to) => {
                let data = expected.remove(&from).unwrap();
                expected.insert(to, data);
            }
            Step::Remove(name) => drop(expected.remove(&name)),
        }
    }
}

/// Bob encrypts 20 of Alice's documents, in place and into new files, while she works on others. Returns her view.
fn attack(cli: &Cli, protocol: &str, alice: &Access<'_>, bob: &Access<'_>) -> Files {
    let mut expected = Files::new();
    work(alice, (0..23).map(|number| Step::Write(name(number), document(number, 1))).collect(), &mut expected);
    cli.ok(&format!("snapshot create before-{protocol}"));

    let ciphertext = |number| testkit::noise(number, document(number, 1).len() + 32);
    let in_place: Vec<_> = (0..10).map(|number| Step::Write(name(number), ciphertext(number))).collect();
    bob.perform(&in_place).unwrap();
    work(alice, vec![Step::Write(name(20), document(20, 2)), Step::Write(name(30), document(30, 1))], &mut expected);
    let replace = |number| [Step::Write(name(number) + ".locked", ciphertext(number)), Step::Remove(name(number))];
    let note = Step::Write("ransom.txt".to_owned(), b"pay".to_vec());
    bob.perform(&(10..20).flat_map(replace).chain([note]).collect::<Vec<_>>()).unwrap();
    work(alice, vec![Step::Rename(name(21), name(31)), Step::Remove(name(22))], &mut expected);
    expected
}

fn stored_files(cli: &Cli, protocol: &str) -> Files {
    let entries = fs::read_dir(cli.download(&format!("fs get -r /office/{protocol}"))).unwrap().map(Result::unwrap);
    entries.map(|entry| (entry.file_name().into_string().unwrap(), fs::read(entry.path()).unwrap())).collect()
}

fn wait_for_alert(cli: &Cli) -> String {
    let summary = || {
        let status = cli.run_json("status").last_row();
        let alert = status["alerts"].as_array().unwrap().iter().find(|alert| alert["code"] == "ransomware_suspected");
        alert.map(|alert| alert["summary"].as_str().unwrap().to_owned()).ok_or("no alert")
    };
    wait_for("the alert", Duration::from_mins(2), summary).unwrap()
}

/// Goes from the attack to its undo, and leaves Bob blocked. `host` is his address.
fn check_incident(cli: &Cli, protocol: &str, host: IpAddr, alice: &Access<'_>, bob: &Access<'_>) {
    let mut expected = attack(cli, protocol, alice, bob);
    let alert = wait_for_alert(cli);
    assert!(alert.contains(&format!("bob at {host} ({protocol})")) && !alert.contains("alice"), "{alert}");

    cli.ok("user block bob");
    assert!(bob.perform(&[Step::Write("late.txt".to_owned(), b"late".to_vec())]).is_err());
    work(alice, vec![Step::Write(name(32), document(32, 1))], &mut expected);
    let undo = format!("snapshot rollback before-{protocol} /office/{protocol} --changed-by bob");
    let preview = cli.ok(&format!("{undo} --dry-run"));
    assert!(preview.contains("00.pdf") && preview.contains("ransom.txt") && !preview.contains("30.pdf"), "{preview}");
    cli.ok(&format!("fs stat /office/{protocol}/ransom.txt"));

    cli.ok(&undo);
    let stored = stored_files(cli, protocol);
    assert!(stored.keys().eq(expected.keys()), "{:?}", stored.keys());
    assert_eq!(expected.keys().find(|name| stored[*name] != expected[*name]), None);
    cli.ok("status --dismiss ransomware_suspected");
}

/// Waits for the newest file event that the options select, and returns its user, address and protocol.
fn actor_of(cli: &Cli, options: &str) -> String {
    let newest = || {
        let rows = cli.rows(&format!("audit --files {options}"));
        rows.into_iter().find(|row| row["action"].is_string()).ok_or("no event")
    };
    actor(&wait_for(options, Duration::from_mins(2), newest).unwrap())
}

fn actor(row: &Value) -> String {
    ["user", "address", "protocol"].map(|field| row[field].as_str().unwrap_or("-")).join(" ")
}

fn check_smb_audit(cli: &Cli, host: IpAddr, bob: Share<'_>) {
    let by = |user: &str| format!("{user} {host} smb");
    assert_eq!(actor_of(cli, "--path /office/smb/10.pdf --action delete"), by("bob"));
    cli.ok("fs mkdir -m 700 /office/private");
    bob.fails("mkdir private/by-bob", DENIED);
    assert_eq!(actor_of(cli, "--path /office/private --action denied"), by("bob"));
    // A file admin acts as root.
    Share { login: ANN, ..bob }.ok("put ransom.txt private/by-ann");
    assert_eq!(actor_of(cli, "--path /office/private/by-ann --action create"), by("ann"));
    bob.ok("get smb/00.pdf copy");
    assert_eq!(actor_of(cli, "--path /office/smb/00.pdf --action read --user bob"), by("bob"));
    bob.ok("scopy smb/20.pdf smb/copy.pdf");
    assert_eq!(actor_of(cli, "--path /office/smb/20.pdf --action read --user bob"), by("bob"));
    // Samba sets the times of someone else's file as root.
    bob.ok("tcon office; utimes smb/31.pdf -1 -1 2020:01:02-03:04:05 -1");
    assert_eq!(actor_of(cli, "--path /office/smb/31.pdf --action setattr"), by("bob"));
}

/// A share that contains an export which audits reads records the reads of that export's files, and no others.
fn check_smb_audit_of_inner_export(cli: &Cli, host: IpAddr, bob: Share<'_>) {
    cli.all_ok(&["export create inner /office/smb --audit-reads", "export update office --no-audit-reads"]);
    bob.ok("put ransom.txt native/outer; put ransom.txt smb/inner; get native/outer copy; get smb/inner copy");
    assert_eq!(actor_of(cli, "--path /office/smb/inner --action read"), format!("bob {host} smb"));
    let outer = cli.rows("audit --files --path /office/native/outer --action read");
    assert!(outer.iter().all(|row| row["gap"] == true), "{outer:?}");
    // The name by which he has read the file belongs to another one a moment later.
    bob.ok("put ransom.txt smb/ledger; hardlink smb/ledger native/alias; get native/alias copy; rename native/outer native/alias -f");
    assert_eq!(actor_of(cli, "--path /office/smb/ledger --action read"), format!("bob {host} smb"));
    cli.all_ok(&["export update office --audit-reads", "export delete inner", "fs rm /office/native/alias"]);
}

/// Each command ends Bob's connection, which closes the file that he holds.
fn check_smb_open_files(cli: &Cli, host: IpAddr, bob: Share<'_>) {
    let holder = || cli.rows("fs open /office/smb").into_iter().find(|row| row["path"] == "/office/smb/00.pdf");
    for command in ["fs open --close ID", &format!("export update office --block {host}")] {
        let mut client = bob.connect();
        writeln!(client.stdin.as_ref().unwrap(), "open smb/00.pdf").unwrap();
        let open = wait_for("the open file", Duration::from_mins(2), || holder().ok_or("none")).unwrap();
        assert_eq!((actor(&open), open["mode"].as_str()), (format!("bob {host} smb"), Some("write")));
        cli.ok(&command.replace("ID", open["id"].as_str().unwrap()));
        eventually("the file to be closed", || holder().is_none());
        client.kill().and_then(|()| client.wait()).unwrap();
    }
    bob.fails("ls", DENIED);
    cli.ok(&format!("export update office --unblock {host}"));
}

fn check_smb(cli: &Cli) {
    let [alice, bob] = ["alice%a long password", "bob%a long password"].map(|login| Share {
        dir: cli.dir(),
        address: ADDRESS,
        name: "office",
        login,
    });
    bob.wait();
    let host = TcpStream::connect((ADDRESS, 445)).unwrap().local_addr().unwrap().ip();
    let connected = bob.connect();
    check_incident(cli, "smb", host, &Access::Smb(alice), &Access::Smb(bob));
    cli.ok("user unblock bob");
    finish(connected, "mkdir late");
    cli.exits(3, "fs stat /office/late");
    check_smb_audit(cli, host, bob);
    check_smb_audit_of_inner_export(cli, host, bob);
    check_smb_open_files(cli, host, bob);

    // The share follows its directory through a removal and a restore.
    cli.all_ok(&["snapshot create whole", "fs rm -r --yes /office", "snapshot restore whole /office"]);
    eventually("the share to return", || alice.run("smbclient", &["-c", "get smb/30.pdf copy"]).is_ok());
}

#[test]
fn attack_is_attributed_blocked_and_undone_through_each_protocol() {
    if !can_serve() || !is_isolated_by("-n", "incident::attack_is_attributed_blocked_and_undone_through_each_protocol")
    {
        return;
    }
    let mut fixture = Fixture::of(single_node());
    let cli = fixture.cluster.cli(1);
    fixture.shell(&format!(
        "holdfast fs mkdir -m 777 /office/smb /office/nfs /office/native
        holdfast fs acl /office/smb --set group:users=write
        holdfast user update ann --file-admin
        holdfast export create office /office --smb --address {ADDRESS} --nfs --insecure --no-root-squash --audit-reads \
            --clients 127.0.0.0/8,192.0.2.0/24
        echo 'a long password' > password
        holdfast user create alice --uid {ALICE} --password-file password --role client --export office
        holdfast user create bob --uid {BOB} --password-file password --role client --export office"
    ));
    check_smb(&cli);

    let [alice, bob] = [ALICE, BOB].map(|uid| Access::Nfs(Client::connect(2049, uid)));
    check_incident(&cli, "nfs", LOOPBACK, &alice, &bob);
    cli.ok("user unblock bob");

    let [alice, bob] = [("nas-alice", "alice"), ("nas-bob", "bob")].map(|(mount, user)| {
        fixture.mount(mount, &["--context", user, "--export", "office"]);
        Access::Mount(fixture.cluster.path(mount).join("native"))
    });
    check_incident(&cli, "native", LOOPBACK, &alice, &bob);
}
