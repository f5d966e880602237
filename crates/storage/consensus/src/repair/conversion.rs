//! Replaces the log and the state of a stopped member by a converted state (docs/protocols/base.md#conversion).
//!
//! The log is replayed into a scratch copy of the state, so the release that wrote the files can still open them. The member
//! then converts that copy, or fetches the state of a member that has done so.
//!
//! The durable steps are: give the converted state the next store's name, make it current, raise the vote to its term, and
//! replace the log by an empty one. The second step commits the conversion on this member. After a crash before it, either
//! release removes what was prepared. After a later crash, [`Conversion::finish`] is repeated.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use namespace::View;
use runtime::{Files, blocking};
use types::{Author, Batch, Operation, Principal, Request};

use super::{DAMAGED, Findings, StateSource, link_file};
use crate::apply::store_entries;
use crate::member::force::is_forcing_term;
use crate::raft::{Position, position};
use crate::state::{Checkpoint, StateError, StateStore};
use crate::{ConsensusError, LogError, Options, Result};

/// The directory of the scratch copy. Every release removes directories with this prefix when it opens the state.
const SCRATCH: &str = "incoming-conversion";

/// The files of a stopped member, and a scratch copy of its state.
pub struct Conversion {
    found: Arc<Findings>,
    scratch: StateStore,
}

impl Conversion {
    /// Verifies the member's files, and copies its state as it was last flushed. Performs blocking I/O.
    ///
    /// # Errors
    /// [`ConsensusError::NotConvertible`] if the state is damaged.
    pub fn open(options: &Options, files: &Files) -> Result<Self> {
        let found = Findings::gather(options, files)?;
        if let Some(reason) = found.state_damage.clone() {
            return Err(ConsensusError::NotConvertible { reason });
        }
        let dir = scratch_dir(options);
        files.remove_dir_all(&dir).map_err(LogError::from)?;
        copy_store(files, &found.store.current, &StateStore::locate(files, &dir)?.current)?;
        Ok(Self { scratch: StateStore::open(files, &dir)?, found: Arc::new(found) })
    }

    /// Returns the state of the scratch copy.
    pub fn view(&self) -> Result<View> {
        Ok(self.scratch.view()?)
    }

    /// Returns the last entry that the member has, or `None` if it has none.
    pub fn log_end(&self) -> Option<Position> {
        self.found.log.entries.last.max(self.found.applied.position)
    }

    /// Applies the whole log to the scratch copy, including the entries that are not known to be committed. Performs blocking I/O.
    ///
    /// `admit` sees the state before each entry and after the last one, so it can refuse entries whose rules this release lacks.
    ///
    /// # Errors
    /// [`ConsensusError::NotConvertible`] if the log is damaged, or a repair or a forced new group is unfinished.
    pub fn replay<E: From<ConsensusError>>(&self, admit: impl Fn(&View) -> Result<(), E>) -> Result<(), E> {
        let found = &*self.found;
        let repair = found.incomplete.map(|_| "a repair of the metadata is unfinished".to_owned());
        let forcing =
            found.log.term.is_some_and(is_forcing_term).then(|| "--force-new-cluster is unfinished".to_owned());
        if let Some(reason) = found.damage().or(repair).or(forcing) {
            return Err(ConsensusError::NotConvertible { reason }.into());
        }
        let mut verdict = admit(&self.view()?);
        found.log.visit_reachable(found.applied.position, |entry| -> Result<()> {
            if verdict.is_ok() {
                self.scratch.apply(&store_entries(&[entry], &self.scratch)?)?;
                verdict = admit(&self.view()?);
            }
            Ok(())
        })?;
        verdict
    }

    /// Applies `operations` after the [replayed](Self::replay) log, and makes the result the member's state. Performs blocking I/O.
    ///
    /// The caller must know that every member is stopped, and that none has a later [log end](Self::log_end). The log then has
    /// every entry that was acknowledged, and nobody has used the positions after it.
    ///
    /// # Errors
    /// [`ConsensusError::NotConvertible`] if the state machine rejects an operation. The member's files are unchanged then.
    pub fn convert(&self, operations: Vec<Operation>) -> Result<()> {
        let node = self.found.options.node;
        let empty = || ConsensusError::NotConvertible { reason: "the Raft log is empty".to_owned() };
        let mut last = self.scratch.applied()?.position.ok_or_else(empty)?;
        // One entry for each operation, because only the first of an entry is exempt from the apply budget.
        for operation in operations {
            last.index += 1;
            let author = Some(Author { principal: Principal::Node(node), node, request_id: None, origin: None });
            let requests = vec![Request { key: None, author, operation }];
            let batch = Some(Batch { proposed_at: self.view()?.state_time(), requests });
            let position = position::encode(&last).into();
            let entry = namespace::Entry { index: last.index, position, membership: None, batch };
            if let Some(rejection) = self.scratch.apply(&[entry])?.into_iter().flatten().find_map(Result::err) {
                return Err(ConsensusError::NotConvertible { reason: rejection.to_string() });
            }
        }
        Ok(switch_to(&self.found, self.scratch.checkpoint()?)?)
    }

    /// Makes the state of a converted member this member's state. Returns false if that has not supplied an intact one.
    ///
    /// The caller must know that the log which was converted reaches this member's [log end](Self::log_end).
    ///
    /// # Errors
    /// The transfer has failed, or the disk has no room for the copy. The call can be repeated.
    #[runtime::boxed]
    pub async fn fetch(&self, source: &StateSource<'_>) -> Result<bool> {
        let offered = source.verify().await.ok().flatten();
        let Some(manifest) = offered.filter(|manifest| manifest.position > self.log_end()) else { return Ok(false) };
        let copy = source.download(&self.found, manifest).await?;
        let found = Arc::clone(&self.found);
        blocking(move || switch_to(&found, copy)).await?;
        Ok(true)
    }

    /// Discards the log that the converted state replaces, so that neither a new member nor a repair ever applies it. Performs
    /// blocking I/O.
    ///
    /// Call this once the member's state is converted, and every [`Conversion`] has been dropped.
    ///
    /// # Errors
    /// The member's files cannot be read or written. The call can be repeated.
    pub fn finish(options: &Options, files: &Files) -> Result<()> {
        let mut found = Findings::gather(options, files)?;
        // A log that reaches the converted state was written after the conversion.
        if let Some(converted) = found.applied.position.filter(|converted| found.log.entries.last < Some(*converted)) {
            found.log.follow(converted)?;
            // A follower's uncommitted entries can have higher indexes than the converted state.
            found.log.give_up_entries();
            found.replace_log(Some(converted))?;
        }
        Ok(files.remove_dir_all(&options.dir.join(DAMAGED)).map_err(LogError::from)?)
    }
}

fn scratch_dir(options: &Options) -> PathBuf {
    options.dir.join("state").join(SCRATCH)
}

/// Copies a closed store, if it exists. RocksDB never changes a table, so the copy shares those.
fn copy_store(files: &Files, from: &Path, to: &Path) -> Result<(), StateError> {
    if !files.exists(from)? {
        return Ok(());
    }
    files.create_dirs(to)?;
    for entry in files.list(from)? {
        let target = to.join(&entry.name);
        if entry.path.extension().is_some_and(|extension| extension == "sst") {
            link_file(&entry.path, &target)?;
        } else if !entry.name.to_string_lossy().starts_with("LOG") {
            files.create(&target)?.write_all_at(0, &files.read(&entry.path)?)?;
        }
    }
    Ok(())
}

/// Durably makes a checkpoint the member's state. The next start removes the former one.
fn switch_to(found: &Findings, converted: Checkpoint) -> Result<(), StateError> {
    converted.verify()?;
    StateStore::replace_closed(&found.files, &found.options.dir.join("state"), converted)
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use openraft::entry::RaftEntry as _;
    use openraft::storage::RaftLogStorageExt as _;
    use runtime::{Clock, FileHook, FileOperation, Metrics, Tasks};
    use types::{NodeId, Timestamp};

    use super::*;
    use crate::member::tests::NoPeers;
    use crate::raft::{EncodedRequests, Entry, EntryPayload, Payload, payload};
    use crate::{Context, Stopped};

    /// Fails every file operation after a number of them, as if the process had been killed there.
    struct CrashAfter(AtomicUsize);

    impl FileHook for CrashAfter {
        fn before(&self, _: FileOperation, _: &Path) -> io::Result<()> {
            let counted = self.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1));
            counted.map(drop).map_err(|_| io::Error::other("crashed"))
        }
    }

    fn open_session(label: &str) -> Operation {
        Operation::OpenSession { label: label.to_owned() }
    }

    fn labels(view: &View) -> Vec<String> {
        view.sessions(None, usize::MAX).unwrap().into_iter().map(|session| session.label).collect()
    }

    /// Opens the member as a start does, and closes it after `work`.
    async fn with_member<T>(options: &Options, work: impl AsyncFnOnce(&mut Stopped) -> T) -> T {
        let tasks = Tasks::new("test");
        let transport = Arc::new(NoPeers);
        let context = Context {
            tasks: tasks.clone(),
            clock: Clock::real(),
            files: Files::real(),
            metrics: Metrics::new(),
            transport,
        };
        let mut member = Stopped::open(options.clone(), context).await.unwrap();
        let result = work(&mut member).await;
        drop(member);
        tasks.close(std::time::Duration::from_secs(60)).await.unwrap();
        result
    }

    /// Creates a member whose log has two entries, of which none is known to be committed.
    async fn killed_member(dir: &Path) -> Options {
        let options = Options::new(NodeId(1), "nowhere:1".to_owned(), dir.join("raft"), dir.join("raft.marker"));
        crate::create(&options, &Files::real()).unwrap();
        let entries = (0..).zip(["first", "second"]).map(|(index, label)| {
            let requests = EncodedRequests::new(&[Request { key: None, author: None, operation: open_session(label) }]);
            let batch = payload::assemble(Timestamp::default(), [requests].iter());
            Entry::new(Position { term: 3, leader: 2, index }.into(), EntryPayload::Normal(Payload(batch)))
        });
        let entries: Vec<_> = entries.collect();
        with_member(&options, async |member| member.log.blocking_append(entries).await.unwrap()).await;
        options
    }

    fn convert(options: &Options, files: &Files) -> Result<()> {
        let conversion = Conversion::open(options, files)?;
        if !labels(&conversion.view()?).contains(&"converted".to_owned()) {
            conversion.replay(|_| Ok::<_, ConsensusError>(()))?;
            conversion.convert(vec![open_session("converted")])?;
        }
        drop(conversion);
        Conversion::finish(options, files)
    }

    #[tokio::test]
    async fn crash_at_any_step_is_followed_by_one_conversion_of_the_whole_log() {
        for operations in 0.. {
            let dir = tempfile::tempdir().unwrap();
            let options = killed_member(dir.path()).await;
            let crashing = Files::with_hook(Arc::new(CrashAfter(AtomicUsize::new(operations))));
            let has_crashed = convert(&options, &crashing).is_err();
            convert(&options, &Files::real()).unwrap();
            with_member(&options, async |member| {
                assert_eq!(labels(&member.view().unwrap()), ["first", "second", "converted"], "after {operations}");
                assert_eq!(member.log.purged(), Some(Position { term: 3, leader: 2, index: 2 }));
                assert_eq!(member.log.vote().map(|vote| vote.leader_id.term), Some(3));
            })
            .await;
            if !has_crashed {
                return;
            }
        }
    }

    #[tokio::test]
    async fn refused_replay_leaves_the_member_as_it_was() {
        let dir = tempfile::tempdir().unwrap();
        let options = killed_member(dir.path()).await;
        let conversion = Conversion::open(&options, &Files::real()).unwrap();
        let refusal = || ConsensusError::NotConvertible { reason: "too old".to_owned() };
        conversion.replay(|view| if labels(view).is_empty() { Ok(()) } else { Err(refusal()) }).unwrap_err();
        assert_eq!(labels(&conversion.view().unwrap()), ["first"]);
        drop(conversion);

        with_member(&options, async |member| {
            assert!(labels(&member.view().unwrap()).is_empty());
            assert_eq!((member.log.purged(), member.log_end()), (None, 1));
        })
        .await;
        assert!(!scratch_dir(&options).exists());
    }
}
