//! How many commits common work takes over SMB.

use std::fs;
use std::process::Command;

use testkit::cluster::Cluster;

use super::Share;

const FILES: u64 = 20;

/// Copies files into a share with a default ACL. Counts the requests that commit, because the node also commits on timers.
pub fn check_commits(cluster: &Cluster, user: Share<'_>) {
    let calls = |method| {
        cluster.nodes()[0].metric(&format!("holdfast_grpc_requests_total{{method=\"/holdfast.v1.{method}\"}}"))
    };
    let commits = || {
        ["Leases/ApplyLog", "Namespace/Execute", "Namespace/RaiseBlockMark"].into_iter().filter_map(calls).sum::<u64>()
    };
    fs::create_dir(user.dir.join("letters")).unwrap();
    for number in 0..FILES {
        let length = if number.is_multiple_of(2) { 100 } else { 20_000 };
        fs::write(user.dir.join(format!("letters/{number}")), testkit::noise(number, length)).unwrap();
    }
    user.ok("mkdir letters");
    let before = commits();
    user.ok("lcd letters; cd letters; prompt; mput *");
    let used = commits() - before;
    // With fewer, a file would have been closed before it was durable.
    assert!((FILES..=2 * FILES).contains(&used), "{used} commits for {FILES} files");

    let before = commits();
    let commands: Vec<_> = (0..FILES).map(|number| format!("mkdir letters/folder-{number}")).collect();
    user.ok(&commands.join("; "));
    let used = commits() - before;
    assert!(used >= FILES, "{used} commits for {FILES} directories");
    // Earlier versions set the ACL of a directory that clients can already see.
    let version = Command::new("smbclient").arg("--version").output().unwrap().stdout;
    assert!(
        used < 2 * FILES || version.as_slice() < b"Version 4.22".as_slice(),
        "{used} commits for {FILES} directories"
    );
}
