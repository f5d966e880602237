//! Every backup restores, from the site and the kit alone, to what its directory held when it ran.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use serde_json::Value;

use crate::cluster::{Cli, Output};
use crate::workloads::operator::{number, succeed};
use crate::{Failure, Run};

const CHECKER: &str = "restorable";
const DEADLINE: Duration = Duration::from_mins(5);

/// The digests of a directory's files, by name.
type Tree = BTreeMap<String, blake3::Hash>;

/// The history of a directory that one user changes and backs up, one step at a time.
#[derive(Default)]
pub(crate) struct History {
    current: Tree,
    /// The states since the first failed attempt after the last success. The next success may have joined or resumed that job.
    unresolved: Vec<Tree>,
    /// The states that each successful backup may hold, by its number.
    backups: BTreeMap<u64, Vec<Tree>>,
    /// The names whose changes were all acknowledged. A failed change can take effect at any time.
    certain: BTreeSet<String>,
}

impl History {
    /// Records that a file was written, or removed if there is no `content`.
    pub(crate) fn changed(&mut self, name: &str, content: Option<&[u8]>) {
        self.certain.insert(name.to_owned());
        match content {
            Some(content) => self.current.insert(name.to_owned(), blake3::hash(content)),
            None => self.current.remove(name),
        };
        if !self.unresolved.is_empty() {
            self.unresolved.push(self.current.clone());
        }
    }

    /// Records a change with an unknown outcome. The name must not be used again.
    pub(crate) fn forget(&mut self, name: &str) {
        self.certain.remove(name);
    }

    /// Records an attempt to back up, with the backup's number if it has succeeded.
    pub(crate) fn attempted(&mut self, backup: Option<u64>) {
        self.unresolved.push(self.current.clone());
        if let Some(backup) = backup {
            self.backups.insert(backup, std::mem::take(&mut self.unresolved));
        }
    }

    /// Restores `path` from each backup, on a machine without a node. The policy retains the newest `kept` backups.
    pub(crate) fn check(&self, run: &Run, path: &str, kept: usize) -> Result<(), Failure> {
        let machine = run.world.add_machine("rescue");
        let cli = Cli::without_socket(&run.world, &machine);
        let listed = offline(&cli, "repo list")?.rows();
        let numbers: BTreeSet<u64> = listed.iter().map(|row| number(row, "backup")).collect();
        let is_lost = |backup: &&u64| !numbers.contains(*backup) && numbers.range(**backup..).count() < kept;
        if let Some(backup) = self.backups.keys().find(is_lost) {
            return Err(Failure::new(CHECKER, format!("backup {backup} is gone; the site has {numbers:?}")));
        }
        let must_restore = |row: &&Value| {
            row.get("partial") != Some(&Value::Bool(true)) || self.backups.contains_key(&number(row, "backup"))
        };
        for row in listed.iter().filter(must_restore) {
            let backup = number(row, "backup");
            let target = machine.dir().join(backup.to_string());
            offline(&cli, &format!("restore --backup {backup} --path {path} {}", target.display()))?;
            self.compare(backup, &self.read(&target))?;
        }
        offline(&cli, "repo check --deep").map(drop)
    }

    fn read(&self, dir: &Path) -> Tree {
        let digest = |name: &String| Some((name.clone(), blake3::hash(&std::fs::read(dir.join(name)).ok()?)));
        self.certain.iter().filter_map(digest).collect()
    }

    fn compare(&self, backup: u64, restored: &Tree) -> Result<(), Failure> {
        // The job of a failed command may have taken its snapshot at any time, so only its restore is checked.
        let Some(candidates) = self.backups.get(&backup) else { return Ok(()) };
        let differences = |tree: &Tree| -> Vec<String> {
            self.certain.iter().filter(|name| tree.get(*name) != restored.get(*name)).cloned().collect()
        };
        match candidates.iter().map(differences).min_by_key(Vec::len) {
            Some(names) if !names.is_empty() => {
                Err(Failure::new(CHECKER, format!("backup {backup} differs in {names:?}")))
            }
            _ => Ok(()),
        }
    }
}

fn offline(cli: &Cli, line: &str) -> Result<Output, Failure> {
    let command = cli.start(&format!("--json {line} --kit DIR/kit"));
    succeed(command, DEADLINE).map_err(|failure| Failure::new(CHECKER, failure.message))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tree(content: &[u8]) -> Tree {
        Tree::from([("a".to_owned(), blake3::hash(content))])
    }

    #[test]
    fn backup_holds_a_state_since_the_first_unresolved_attempt() {
        let mut history = History::default();
        for (content, backup) in [(b"1", Some(1)), (b"2", None), (b"3", Some(2)), (b"4", Some(3))] {
            history.changed("a", Some(content.as_slice()));
            history.attempted(backup);
        }
        let accepted = |backup| [b"1", b"2", b"3", b"4"].map(|content| history.compare(backup, &tree(content)).is_ok());
        assert_eq!(accepted(1), [true, false, false, false]);
        assert_eq!(accepted(2), [false, true, true, false]);
        assert_eq!(accepted(3), [false, false, false, true]);
        assert!(history.compare(3, &Tree::new()).is_err());
    }
}
