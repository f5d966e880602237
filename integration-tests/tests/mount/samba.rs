//! The shipped Samba configuration over a mount.

use std::fs;
use std::process::Command;

use testkit::cluster::free_ports;

use super::Fixture;

const SHARE: &str = include_str!("../../../packaging/smb.conf");

#[test]
fn application_saves_by_write_rename_and_delete() {
    if ["smbd", "smbclient"].iter().any(|program| Command::new(program).arg("--version").output().is_err()) {
        return testkit::skip("needs the packages samba and smbclient");
    }
    let Some(fixture) = Fixture::new(1, &["a", "b"]) else { return };
    let port = free_ports(1).unwrap()[0];
    let state = fixture.cluster.path("samba").display().to_string();
    let directories =
        ["private dir", "lock directory", "state directory", "cache directory", "pid directory", "ncalrpc dir"];
    let directories = directories.map(|key| format!("{key} = {state}\n")).concat();
    let global =
        format!("[global]\ninterfaces = 127.0.0.1\nbind interfaces only = yes\nsmb ports = {port}\n{directories}");
    let share = SHARE.replace("/mnt/nas", fixture.cluster.path("a").to_str().unwrap());
    fs::write(fixture.cluster.path("smb.conf"), global + &share).unwrap();
    fixture.shell(&format!(
        "mkdir samba; printf 'secret\\nsecret\\n' | pdbedit -s smb.conf -t -a -u root > /dev/null
        setsid smbd -s smb.conf -l samba --foreground --no-process-group &> samba/output & trap \"kill -- -$!\" EXIT
        smb() {{ smbclient -s smb.conf -p {port} -U root%secret //127.0.0.1/holdfast -c \"$1\"; }}
        for attempt in $(seq 150); do smb ls && break; sleep 0.2; done
        head -c 3000000 /dev/urandom > old; head -c 2000000 /dev/urandom > new
        smb 'mkdir docs; cd docs; put old report'
        smb 'cd docs; put new temporary; rename report backup; rename temporary report; del backup; get report copy'
        cmp new copy; cmp new b/docs/report; test $(ls b/docs) = report"
    ));
}
