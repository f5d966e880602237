//! An admin deletes trees by a job, while a user goes on writing into them, and rescues a directory from each.
//!
//! Every acknowledged file must afterwards be live or in the snapshot of its deletion. A rescued file must be somewhere too.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use client::{Client, ClientError, FilePath, LastLink, Options, Session};
use futures::future::join;
use runtime::{Clock, Seed, Tasks};
use types::{Change, Create, FileKind, Lin, NewInode, Outcome, RenameMode};
use wire::v1;

use super::name;
use super::operator::{Operator, text};
use crate::checkers::exclusive;
use crate::{Failure, Process, Run, Workload};

const CHECKER: &str = "deletions";
const TOP: &str = "deletions";
const TREES: u64 = 6;
/// In each of the two directories of a tree. The second half is created beside the deletion.
const FILES: usize = 8;
const PAUSE_MS_MAX: u64 = 150;
const THINK_TIME: Duration = Duration::from_secs(4);
const LIMIT: Duration = Duration::from_mins(5);

/// The workload.
pub struct Deletions {
    operator: Operator,
    /// The inodes of the acknowledged files.
    files: Rc<RefCell<BTreeSet<Lin>>>,
    client: Option<Process<()>>,
}

/// What the admin and the user share.
struct Office {
    session: Session,
    seed: Seed,
    files: Rc<RefCell<BTreeSet<Lin>>>,
}

impl Office {
    async fn create(&self, parent: Lin, text: &str, kind: FileKind) -> Result<Lin, ClientError> {
        let change = Change::Create(Create::new(parent, name(text), NewInode::new(kind, 0o755)));
        let Outcome::Inode(created) = self.session.execute_one("create", change).await? else {
            unreachable!("a creation returns its inode");
        };
        self.files.borrow_mut().extend((kind == FileKind::File).then_some(created.lin));
        Ok(created.lin)
    }

    async fn pause(&self) {
        Clock::real().sleep(Duration::from_millis(self.seed.below(PAUSE_MS_MAX))).await;
    }

    async fn delete_tree(&self, number: u64) -> Result<(), ClientError> {
        let client = self.session.client();
        let top = client.resolve(&FilePath::new(format!("/{TOP}"))?, LastLink::Keep, None).await?.lin;
        let tree = self.create(top, &format!("tree-{number}"), FileKind::Directory).await?;
        let inner = self.create(tree, "inner", FileKind::Directory).await?;
        for file in 0..FILES {
            self.create(if file % 2 == 0 { tree } else { inner }, &format!("old-{file}"), FileKind::File).await?;
        }
        let request =
            v1::DeleteTreeRequest { path: format!("/{TOP}/tree-{number}").into(), lin: tree.0, ..Default::default() };
        let working = async {
            let rescue_at = self.seed.below(FILES as u64) as usize;
            for file in 0..FILES {
                self.pause().await;
                // Either directory may be gone.
                let _ =
                    self.create(if file % 2 == 0 { tree } else { inner }, &format!("new-{file}"), FileKind::File).await;
                if file == rescue_at {
                    let rescue = Change::rename(
                        (tree, name("inner")),
                        (top, name(&format!("rescued-{number}"))),
                        RenameMode::NoReplace,
                    );
                    let _ = self.session.execute_one("rescue", rescue).await;
                }
            }
        };
        Box::pin(join(client.delete_tree(request), working)).await.0.map(drop)
    }
}

/// Returns the inodes below the workload's directory, live or in any snapshot that precedes a deletion.
async fn survivors(client: Client) -> anyhow::Result<BTreeSet<Lin>> {
    let top = client.resolve(&FilePath::new(format!("/{TOP}"))?, LastLink::Keep, None).await?.lin;
    let snapshots =
        client.snapshots().await?.into_iter().filter(|snapshot| snapshot.name.starts_with("before-delete-"));
    let mut pending =
        Vec::from_iter(snapshots.map(|snapshot| (snapshot.directory(), Some(snapshot.id))).chain([(top, None)]));
    let mut found = BTreeSet::new();
    while let Some((directory, snapshot)) = pending.pop() {
        for entry in client.read_entries(directory, None, 100, snapshot).await?.0 {
            pending.extend((entry.kind == FileKind::Directory).then_some((entry.lin, snapshot)));
            found.insert(entry.lin);
        }
    }
    Ok(found)
}

impl Deletions {
    /// Creates the workload.
    pub fn new(run: &Run) -> Self {
        Self { operator: Operator::new(run, CHECKER, THINK_TIME), files: Rc::default(), client: None }
    }
}

impl Workload for Deletions {
    fn start(&mut self, run: &Run) -> Result<(), Failure> {
        self.operator.require(&format!("fs mkdir /{TOP}"))?;
        let (endpoints, seed, files) =
            (run.endpoints(0..run.nodes.count()), run.world.seed(CHECKER), Rc::clone(&self.files));
        self.client = Some(run.world.spawn(&run.add_client_machine(CHECKER), &[], async move {
            for number in 0..TREES {
                let round = async {
                    let client = Client::connect(Options::new(endpoints.clone(), Tasks::new(CHECKER))).await?;
                    let session = client.open_session(CHECKER).await?;
                    let office = Office { session, seed: seed.child(&number.to_string()), files: Rc::clone(&files) };
                    Box::pin(office.delete_tree(number)).await?;
                    office.session.close().await
                };
                // Any step may fail during the faults.
                let _ = Box::pin(round).await;
                Clock::real().sleep(THINK_TIME * seed.below(200) as u32 / 100).await;
            }
        }));
        Ok(())
    }

    fn check(&mut self, run: &Run) -> Result<(), Failure> {
        run.world.wait(self.client.take().expect("the workload has started"), LIMIT)?;
        exclusive::jobs_end(&self.operator)?;
        let jobs = self.operator.insist("job list", &[])?.rows();
        jobs.iter().filter(|job| text(job, "kind") == "delete").for_each(|_| run.world.count("tree-deletion"));
        let found = run.ask(CHECKER, self.operator.any_node(), LIMIT, survivors)?;
        match self.files.borrow().difference(&found).next() {
            Some(lost) => Err(Failure::new(CHECKER, format!("file {lost} is neither live nor in a snapshot"))),
            None => Ok(()),
        }
    }

    fn remove_data(&mut self, _: &Run) -> Result<bool, Failure> {
        let snapshots = self.operator.insist("snapshot list", &[])?.rows();
        for name in snapshots.iter().map(|row| text(row, "name")).filter(|name| name.starts_with("before-delete-")) {
            self.operator.delete(&format!("snapshot delete {name}"))?;
        }
        Ok(true)
    }
}
