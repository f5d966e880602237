//! What happens to the data directories and the copies, and what the runbooks say to do about it.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use consensus::FoundCopy;
use runtime::Files;
use serde_json::Value;

use super::data_files::files_under;
use super::ledger::Loss;
use super::{DEADLINE, History};
use crate::Failure;
use crate::cluster::patient::wait_for;
use crate::cluster::sleep;
use crate::run::pick;

type Disaster = fn(&mut History) -> Result<Loss, Failure>;

const ON_ONE_NODE: [Disaster; 8] = [
    History::lose_all_directories,
    History::lose_all_directories,
    History::revert_and_import,
    History::lose_copy,
    History::damage_file,
    History::damage_file,
    History::damage_file,
    History::damage_file,
];
const ON_TWO_NODES: [Disaster; 3] = [History::lose_all_directories, History::lose_copy, History::damage_state];
const ON_MORE_NODES: [Disaster; 6] = [
    History::lose_all_directories,
    History::lose_all_directories,
    History::lose_one_directory,
    History::revert_one_directory,
    History::lose_copy,
    History::damage_state,
];

impl History {
    /// Causes a disaster, and brings the cluster back.
    pub(super) fn disaster(&mut self) -> Result<Loss, Failure> {
        let choices: &[Disaster] = match self.members {
            1 => &ON_ONE_NODE,
            2 => &ON_TWO_NODES,
            _ => &ON_MORE_NODES,
        };
        pick(&self.seed, choices)(self)
    }

    pub(super) fn data_dir(&self, node: usize) -> PathBuf {
        self.cluster.path(&format!("n{node}/data"))
    }

    pub(super) fn disks_of(&self, node: usize) -> Vec<String> {
        if node == 1 { self.disks.clone() } else { vec![format!("n{node}/volume")] }
    }

    /// Kills a node, and counts what that interrupts.
    pub(super) fn kill(&mut self, node: usize) -> Result<(), Failure> {
        if self.is_writing_checkpoint(node) {
            self.note("kill during a checkpoint");
        }
        if self.is_receiving_snapshot(node) {
            self.note("kill during a Raft snapshot");
        }
        self.cluster.node(node).kill()
    }

    fn lose_directory(&mut self, node: usize) -> Result<(), Failure> {
        self.kill(node)?;
        Files::real().remove_dir_all(&self.data_dir(node)).map_err(|error| Failure::new("file", error))
    }

    pub(super) fn restart(&mut self, node: usize) -> Result<(), Failure> {
        self.end_partition();
        self.cluster.node(node).start()?;
        let cli = self.cluster.cli(node);
        let daemon = self.cluster.node(node);
        let serves =
            || daemon.failure().map_or_else(|| cli.try_ok("fs ls /").map(|_| None), |failure| Ok(Some(failure)));
        wait_for("the node to serve", DEADLINE, serves)?.map_or(Ok(()), Err)
    }

    fn lose_all_directories(&mut self) -> Result<Loss, Failure> {
        self.note("loss of all data directories");
        (1..=self.members).try_for_each(|node| self.lose_directory(node))?;
        self.end_partition();
        let end = |dir: &String| FoundCopy::read(&Files::real(), &self.cluster.path(dir).join("metadata")).ok()?;
        let newest = |node: &usize| self.disks_of(*node).iter().filter_map(end).map(|copy| copy.end()).max();
        let first = (1..=self.members).max_by_key(newest).expect("there is a member");
        self.import(first)?;
        for node in (1..=self.members).filter(|node| *node != first) {
            self.cluster.node(node).start()?;
            if self.one_in(5) {
                self.interrupt_join(node, first)?;
                return self.lose_all_directories();
            }
            self.cluster.join(node, first)?;
        }
        Ok(Loss::LastSeconds)
    }

    /// Lets a node join until it receives the imported state, which no log leads to.
    fn interrupt_join(&self, node: usize, through: usize) -> Result<(), Failure> {
        let token = wait_for("a token", DEADLINE, || self.cluster.cli(through).try_ok("cluster token"))?.text();
        let join = self.cluster.cli(node).start(&["cluster", "join", token.trim()]);
        self.watch(|| self.is_receiving_snapshot(node));
        join.kill();
        Ok(())
    }

    /// Imports the disks of a node. A disk that the copy does not list is left out, as the refusal advises.
    fn import(&mut self, node: usize) -> Result<(), Failure> {
        let mut disks = self.disks_of(node);
        // A node that has just joined may be in the copy already.
        let consent = (self.members > 1).then(|| "--accept-loss".to_owned());
        loop {
            let paths = disks.iter().map(|dir| format!("--import={}", self.cluster.path(dir).display()));
            let options: Vec<String> = paths.chain(consent.clone()).collect();
            let cli = self.cluster.cli(node);
            let daemon = self.cluster.node(node);
            // The admin socket may open before a refusal.
            let _started = daemon.start_with(&Vec::from_iter(options.iter().map(String::as_str)));
            let ended =
                || daemon.failure().map_or_else(|| cli.try_ok("fs ls /").map(|_| None), |failure| Ok(Some(failure)));
            let Some(refusal) = wait_for("the import", DEADLINE, ended)? else { break };
            let is_unlisted = |dir: &String| refusal.to_string().contains(&format!("{dir} is a disk of no node"));
            let unlisted = disks.iter().position(is_unlisted).ok_or_else(|| refusal.clone())?;
            self.note("import without an unlisted disk");
            disks.remove(unlisted);
        }
        if node == 1 {
            self.disks = disks;
        }
        Ok(())
    }

    fn lose_one_directory(&mut self) -> Result<Loss, Failure> {
        self.note("loss of one data directory");
        self.until_settled()?;
        let node = self.any_member();
        self.lose_directory(node)?;
        self.cluster.node(node).start()?;
        let join = || {
            // Only voters issue tokens.
            let token = self.cluster.cli(self.any_member()).try_ok("cluster token")?.text();
            self.cluster.cli(node).try_ok(&["cluster", "join", token.trim()])
        };
        wait_for("the node to join again", DEADLINE, join)?;
        Ok(Loss::Nothing)
    }

    /// Waits until the cluster survives the loss of any node, which it does not while it grows or is partitioned.
    pub(super) fn until_settled(&mut self) -> Result<(), Failure> {
        self.end_partition();
        self.make_room()?;
        let is_settled = || {
            let nodes = self.cli().run_json("node list").rows();
            let voters = nodes.iter().filter(|node| node["role"] != "learner").count();
            let status = self.cli().run_json("cluster status").rows().pop().unwrap_or_default();
            let is_safe = status.pointer("/survival/nodes").and_then(Value::as_u64) > Some(0)
                && status.get("health").is_some_and(|health| health == "healthy");
            if voters >= 3 && is_safe && nodes.len() == self.members { Ok(()) } else { Err(status) }
        };
        Ok(wait_for("the cluster to settle", DEADLINE, is_settled)?)
    }

    /// Takes an image of a node's data directory, changes files, and then kills the node and puts the image back.
    fn revert(&mut self, node: usize) -> Result<(), Failure> {
        let (dir, image) = (self.data_dir(node), self.cluster.path("image"));
        self.kill(node)?;
        copy_tree(&dir, &image).map_err(file_failure)?;
        self.restart(node)?;
        self.change_files()?;
        self.pause(6000);
        self.read_lag();
        self.lose_directory(node)?;
        fs::rename(image, dir).map_err(file_failure)?;
        self.restart(node)
    }

    fn revert_one_directory(&mut self) -> Result<Loss, Failure> {
        self.note("revert of one data directory");
        self.until_settled()?;
        self.revert(self.any_member()).map(|()| Loss::Nothing)
    }

    /// The reverted node must not overwrite the newer copy, which is one of the ways on.
    fn revert_and_import(&mut self) -> Result<Loss, Failure> {
        self.note("revert of the only data directory");
        self.revert(1)?;
        sleep(Duration::from_secs(self.seed.below(10)));
        self.lose_directory(1)?;
        self.import(1).map(|()| Loss::LastSeconds)
    }

    fn lose_copy(&mut self) -> Result<Loss, Failure> {
        self.note("loss of a copy");
        let node = self.any_member();
        self.kill(node)?;
        let _may_have_none =
            fs::remove_dir_all(self.cluster.path(&pick(&self.seed, &self.disks_of(node))).join("metadata"));
        self.restart(node).map(|()| Loss::Nothing)
    }

    fn damage_state(&mut self) -> Result<Loss, Failure> {
        self.note("damaged state");
        let node = self.any_member();
        self.kill(node)?;
        let mut tables = files_under(&self.data_dir(node).join("raft/state"));
        tables.retain(|path| path.extension().is_some_and(|kind| kind == "sst"));
        if !tables.is_empty() {
            self.flip_bit(&pick(&self.seed, &tables))?;
        }
        self.restart(node).map(|()| Loss::Nothing)
    }
}

fn copy_tree(from: &Path, to: &Path) -> std::io::Result<()> {
    fs::create_dir(to)?;
    fs::set_permissions(to, from.metadata()?.permissions())?;
    for entry in fs::read_dir(from)? {
        let (path, target) = entry.map(|entry| (entry.path(), to.join(entry.file_name())))?;
        if path.is_dir() { copy_tree(&path, &target) } else { fs::copy(&path, &target).map(drop) }?;
    }
    Ok(())
}

pub(super) fn file_failure(error: std::io::Error) -> Failure {
    Failure::new("file", error)
}
