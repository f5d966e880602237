//! Random histories of files and of the policy: every backup must restore to exactly what the model selects.

use std::collections::{BTreeMap, BTreeSet};

use runtime::Seed;
use types::{
    Append, AttributeChanges, Change, Content, FileKind, Job, JobOperation, Lin, Name, Operation, Outcome, Removal,
    Rename, RenameMode, SetDefinition, Shrinkage,
};

use crate::cluster::Cluster;
use crate::model::{PATTERNS, SIGNATURE, TAG, select};
use crate::tree::{Tree, assert_same, lins, of_cluster, restored, small};

const ROUNDS: u64 = 12;
const INITIAL_CHANGES: u64 = 200;
const CHANGES_MAX: u64 = 30;

/// An existing directory entry.
#[derive(Clone, Debug)]
struct Dirent {
    parent: Lin,
    name: Name,
    lin: Lin,
    kind: FileKind,
}

/// Makes random changes to the files of a cluster.
pub struct History {
    pub cluster: Cluster,
    pub seed: Seed,
    pub counter: u64,
}

#[tokio::test(flavor = "multi_thread")]
async fn random_history_restores_match_model() {
    let mut cluster = Cluster::new().await;
    let policy = cluster.policy("nightly", &[(Lin::ROOT, "/")]);
    cluster.start_all(backup::Options { shrunk_lins_min: u64::MAX, ..small() });
    let mut history = History { cluster, seed: testkit::seed(), counter: 0 };
    let mut definition = policy.spec.definition.clone();
    let mut backups: Vec<(Job, Tree)> = Vec::new();
    for round in 0..testkit::steps(ROUNDS) {
        // Make few changes to a large tree, so that many inodes enter and leave the set unmodified.
        for _ in 0..if round == 0 { INITIAL_CHANGES } else { history.seed.below(CHANGES_MAX) } {
            history.change().await;
        }
        let tree = of_cluster(&history.cluster, &history.cluster.view(), Lin::ROOT).await;
        let exists = |path: &String| tree.contains_key(path.trim_end_matches('/').as_bytes());
        if history.seed.below(4) == 0 || !definition.paths.iter().all(exists) {
            definition = history.definition(&tree);
            history.cluster.update_policy(&policy, |spec| spec.definition = definition.clone());
        }
        let coordinator = history.cluster.nodes[0];
        let full = history.seed.below(12) == 0 || round == ROUNDS - 2;
        let start = JobOperation::Start { policy: policy.id, coordinator, shrinkage: Shrinkage::Reject, full };
        let Outcome::Job(job) = history.cluster.apply(Operation::Job(start)) else { panic!("no job was started") };
        backups.push((history.cluster.succeed(&job).await, select(tree, &definition)));
    }
    history.cluster.check_rows().await;
    for (job, expected) in &backups {
        println!("backup {}: {} paths of {:?}", job.epoch, expected.len(), job.definition);
        let mut found = restored(&history.cluster, job, "/").await;
        found.remove(&Vec::new());
        assert_same(expected, &found);
        assert_eq!(job.totals.lins_in_set, lins(expected) + 1);
    }
    history.cluster.stop().await;
}

impl History {
    pub fn definition(&self, tree: &Tree) -> SetDefinition {
        let all: Vec<_> = tree.keys().map(|path| String::from_utf8_lossy(path)).collect();
        let root = |depth| {
            let names: Vec<_> = self.pick(&all).split('/').skip(1).take(depth).collect();
            format!("/{}", names.join("/"))
        };
        let paths: BTreeSet<_> = (0..3).map(|_| root(*self.pick(&[0, 1, 1, 1, 2, 3, 9]))).collect();
        let coin = || self.seed.below(2) == 0;
        SetDefinition {
            paths: paths.into_iter().collect(),
            excludes: (0..*self.pick(&[0, 2, 6])).map(|_| (*self.pick(&PATTERNS)).to_owned()).collect(),
            exclude_larger_than: coin().then_some(100_000),
            exclude_caches: coin(),
        }
    }

    /// Creates a cache tag, or rewrites one in place; half of them get a wrong signature.
    async fn tag(&mut self, parent: Lin, entries: &[Dirent]) {
        let content = *self.pick(&[SIGNATURE, b"Signature: none"]);
        let tags: Vec<_> = entries.iter().filter(|dirent| dirent.name.as_bytes() == TAG.as_bytes()).collect();
        if tags.iter().all(|tag| tag.parent != parent) && (tags.is_empty() || self.seed.below(3) == 0) {
            self.cluster.file(parent, TAG, content).await;
        } else {
            let write =
                Change::Write { lin: self.pick(&tags).lin, content: Content::Inline(content.into()), mtime: None };
            // Rejected if a rename has put a directory there.
            let _ = self.cluster.shared.try_apply(Operation::Change(write));
        }
    }

    /// Attempts a random change.
    pub async fn change(&mut self) {
        let entries = self.entries();
        let directories: Vec<Lin> = std::iter::once(Lin::ROOT)
            .chain(entries.iter().filter(|dirent| dirent.kind == FileKind::Directory).map(|dirent| dirent.lin))
            .collect();
        let parent = *self.pick(&directories);
        let dirent = if entries.is_empty() { None } else { Some(self.pick(&entries).clone()) };
        let change = match (self.seed.below(18), dirent) {
            (0 | 1, _) | (_, None) => return self.make_directory(parent),
            (2..=4, _) => return self.make_file(parent).await,
            (12 | 13, _) => return self.tag(parent, &entries).await,
            (5, Some(dirent)) => self.write(&dirent).await,
            (6, Some(dirent)) => {
                let changes = AttributeChanges { size: Some(self.seed.below(900_000)), ..AttributeChanges::default() };
                Change::SetAttributes { lin: dirent.lin, changes }
            }
            (7, Some(dirent)) => {
                let mode = Some(0o600 + u32::try_from(self.seed.below(0o177)).unwrap());
                Change::SetAttributes { lin: dirent.lin, changes: AttributeChanges { mode, ..Default::default() } }
            }
            (8, Some(dirent)) => Change::Link { lin: dirent.lin, parent, name: self.name(parent) },
            (9, Some(dirent)) => {
                let directory = dirent.kind == FileKind::Directory;
                let expect = if directory { Removal::Directory } else { Removal::NotDirectory };
                Change::Remove { parent: dirent.parent, name: dirent.name, expect }
            }
            (10 | 11, Some(dirent)) => {
                let mut bytes = vec![0; usize::try_from(self.seed.below(9000)).unwrap()];
                self.seed.fill(&mut bytes);
                Change::Append(Append { lin: dirent.lin, content: Content::Inline(bytes.into()), mtime: None })
            }
            (_, Some(dirent)) => {
                let mode = if self.seed.below(3) == 0 { RenameMode::Exchange } else { RenameMode::Replace };
                let other = self.pick(&entries).clone();
                let onto = self.seed.below(2) == 0;
                let (to_parent, to_name) = if onto { (other.parent, other.name) } else { (parent, self.name(parent)) };
                Change::Rename(Rename { from_parent: dirent.parent, from_name: dirent.name, to_parent, to_name, mode })
            }
        };
        // Invalid changes, such as moving a directory below itself, are expected and have no effect.
        let _ = self.cluster.shared.try_apply(Operation::Change(change));
    }

    fn make_directory(&mut self, parent: Lin) {
        let name = self.name(parent).to_string();
        self.cluster.mkdir(parent, &name);
    }

    async fn make_file(&mut self, parent: Lin) {
        let name = self.name(parent).to_string();
        let mut content = vec![0; usize::try_from(self.seed.below(700_000) >> self.seed.below(12)).unwrap()];
        self.seed.fill(&mut content);
        self.cluster.file(parent, &name, &content).await;
    }

    async fn write(&mut self, dirent: &Dirent) -> Change {
        let mut content = vec![0; 1 + usize::try_from(self.seed.below(50_000)).unwrap()];
        self.seed.fill(&mut content);
        let content = self.cluster.content(self.seed.below(600_000), &content).await;
        Change::Write { lin: dirent.lin, content, mtime: None }
    }

    /// Lists every entry in the file system.
    fn entries(&self) -> Vec<Dirent> {
        let view = self.cluster.view();
        let mut entries: BTreeMap<(Lin, Name), Dirent> = BTreeMap::new();
        let mut waiting = vec![Lin::ROOT];
        while let Some(parent) = waiting.pop() {
            for entry in view.read_directory(parent, None, usize::MAX).unwrap() {
                if entry.kind == FileKind::Directory {
                    waiting.push(entry.lin);
                }

                let dirent = Dirent { parent, name: entry.name.clone(), lin: entry.lin, kind: entry.kind };
                entries.insert((parent, entry.name), dirent);
            }
        }
        entries.into_values().collect()
    }

    /// Returns an unused name, preferably one that the patterns match.
    fn name(&mut self, parent: Lin) -> Name {
        let name = Name::new(*self.pick(&["a", "b", "c", "build", "x.tmp", "keep.tmp"])).unwrap();
        if self.cluster.view().lookup(parent, &name).is_err() {
            return name;
        }
        self.counter += 1;
        Name::new(format!("n{}", self.counter)).unwrap()
    }

    pub fn pick<'a, T>(&self, from: &'a [T]) -> &'a T {
        &from[usize::try_from(self.seed.below(from.len() as u64)).unwrap()]
    }
}
