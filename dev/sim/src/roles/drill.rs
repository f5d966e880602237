//! A test of a standby leaves nothing behind, and keeps the standby's history.

use super::cluster::Cluster;
use super::files::content;
use crate::Failure;
use crate::cluster::Output;
use crate::workloads::operator::text;

const CHECKER: &str = "test";
/// Part of the name of everything that a test creates.
const MARK: &str = "drill";
/// The limit of the quota that a test sets, as it is listed. The path of that quota changes when the test ends.
const QUOTA: &str = "\"inodes_limit\":7777";
const FILE: &str = "/a/drill";
const FILE_BYTES: usize = 9001;
/// What people do in a test, besides writing [`FILE`].
const CHANGES: [&str; 6] = [
    "fs mv /a /drill",
    "fs mkdir /a",
    "user create drill --no-password",
    "export create drill /drill --nfs --clients 10.0.0.0/8",
    "quota set /drill --inodes 7777",
    "export delete office",
];
/// The export that every primary has, and that a test deletes.
pub(super) const CREATE_EXPORT: &str = "export create office /a --nfs --clients 10.0.0.0/8";
const LISTINGS: [&str; 5] = ["fs ls -R /", "user list", "export list", "quota list", "snapshot list"];

/// A test in which people have worked.
pub(super) struct Drill {
    /// The names that the listings must have afterwards: the export, and the snapshots of the history.
    lasting: Vec<String>,
}

impl Drill {
    /// Changes the files and settings of a cluster whose test has just begun.
    pub(super) fn work(cluster: &Cluster) -> Result<Self, Failure> {
        let mut lasting = snapshots(cluster)?;
        lasting.retain(|name| name.starts_with("standby-"));
        lasting.push("office".to_owned());
        CHANGES.iter().try_for_each(|line| cluster.require(line).map(drop))?;
        cluster.attempt(&format!("fs put - {FILE}"), &content(FILE_BYTES))?.into_result()?;
        Ok(Self { lasting })
    }

    /// Checks a cluster whose test has ended in either way.
    pub(super) fn check_end(&self, cluster: &Cluster) -> Result<(), Failure> {
        let list = |line: &&str| cluster.require(line).map(|output| output.text());
        self.check_listings(&LISTINGS.iter().map(list).collect::<Result<String, _>>()?)
    }

    fn check_listings(&self, listings: &str) -> Result<(), Failure> {
        if let Some(line) = listings.lines().find(|line| line.contains(MARK) || line.contains(QUOTA)) {
            return Err(Failure::new(CHECKER, format!("the test has left {line}")));
        }
        match self.lasting.iter().find(|name| !listings.contains(name.as_str())) {
            Some(name) => Err(Failure::new(CHECKER, format!("{name} is missing after the test"))),
            None => Ok(()),
        }
    }
}

/// Checks that the promotion which has ended a test names a snapshot with the files of the test.
pub(super) fn check_kept_files(cluster: &Cluster, promotion: &Output) -> Result<(), Failure> {
    let printed = promotion.to_string();
    for name in snapshots(cluster)?.iter().filter(|name| printed.contains(name.as_str())) {
        if cluster.attempt(&format!("fs cat --at {name} {FILE}"), &[])?.stdout == content(FILE_BYTES) {
            return Ok(());
        }
    }
    Err(Failure::new(CHECKER, format!("no snapshot with the files of the test is named: {printed}")))
}

fn snapshots(cluster: &Cluster) -> Result<Vec<String>, Failure> {
    Ok(cluster.require("snapshot list")?.rows().iter().map(|row| text(row, "name").to_owned()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leftovers_and_lost_history_are_noticed() {
        let drill = Drill { lasting: vec!["standby-1".to_owned()] };
        assert!(drill.check_listings("standby-1").is_ok());
        assert!(drill.check_listings("standby-1\n/drill").is_err());
        assert!(drill.check_listings("standby-2").is_err());
    }
}
