//! Power-loss tests for the log, vote and commit hint (acknowledged writes survive power loss).
//!
//! A random command history runs on a recording disk. Power loss is simulated at every point of the history and during
//! recovery. The reopened log must match a model state at or after the last acknowledged command.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use runtime::{Clock, Files, Metrics, Seed};
use testkit::power::{self, Disk, Moment, Recorder};
use tokio::sync::{mpsc, oneshot};
use types::NodeId;

use super::committed_file::CommittedFile;
use super::journal::Journal;
use super::record::{Kind, Record};
use super::store::LogDir;
use super::tests::contents;
use super::vote_file::{VoteFile, VoteRecord};
use super::writer::{Command, Writer};
use crate::metrics::LogMetrics;
use crate::raft::BusyTimer;
use crate::raft::position::Position;
use crate::{Options, create};

const NODE: NodeId = NodeId(3);
/// A few pages, so that there are many segments and writes can tear within one.
const SEGMENT_BYTES: u64 = 12 << 10;
const GROUPS: u64 = 40;
/// One in this many recoveries is interrupted by a second power loss.
const SECOND_LOSSES: u64 = 6;

/// The model of the log's contents.
#[derive(Clone, Debug, Default)]
struct State {
    /// The last entry of an installed snapshot; the log has nothing before it.
    base: Option<Position>,
    entries: Vec<Record>,
    /// The highest position that may have been purged.
    purged: Option<Position>,
    vote: Option<VoteRecord>,
}

/// The contents of a reopened log.
#[derive(Debug, PartialEq)]
struct Recovered {
    purged: Option<Position>,
    entries: Vec<Record>,
    vote: Option<VoteRecord>,
    hint: Option<Position>,
}

impl State {
    fn last(&self) -> Option<Position> {
        self.entries.last().map(|record| record.position).or(self.base)
    }

    fn next_index(&self) -> u64 {
        self.last().map_or(0, |last| last.index + 1)
    }

    /// The end must match exactly; the front may still include purged entries.
    fn matches(&self, found: &Recovered) -> bool {
        let before = |first: usize| match first.checked_sub(1) {
            Some(before) => self.entries.get(before).map(|record| record.position),
            None => self.base,
        };
        let kept = (0..=self.entries.len()).find(|first| before(*first) == found.purged);
        self.vote == found.vote
            && found.purged.map(|found| found.index) <= self.purged.map(|purged| purged.index)
            && kept.is_some_and(|first| self.entries[first..] == found.entries)
    }
}

/// The commands issued so far and their acknowledgements.
struct History {
    seed: Seed,
    term: u64,
    bodies: u64,
    committed: Option<Position>,
    hints: Vec<Option<Position>>,
    /// Successive model states, one per appended or removed entry.
    store: Vec<State>,
    /// For each acknowledgement, its moment and the earliest state allowed from then on.
    acknowledged: Arc<Mutex<Vec<(Moment, usize)>>>,
    /// Commands that are acknowledged when their group completes.
    waiting: Vec<(oneshot::Receiver<Result<(), super::LogError>>, usize)>,
}

impl History {
    fn new(seed: &Seed) -> Self {
        Self {
            seed: seed.child("commands"),
            term: 1,
            bodies: 0,
            committed: None,
            hints: vec![None],
            store: vec![State::default()],
            acknowledged: Arc::default(),
            waiting: Vec::new(),
        }
    }

    fn state(&self) -> &State {
        self.store.last().unwrap()
    }

    fn change(&mut self, change: impl FnOnce(&mut State)) {
        let mut state = self.state().clone();
        change(&mut state);
        self.store.push(state);
    }

    fn command(&mut self, recorder: &Arc<Recorder>) -> Command {
        match self.seed.below(20) {
            0..=11 => self.append(recorder),
            12..=13 => self.truncate(),
            14 => self.purge(),
            15 => self.install(),
            16..=17 => self.vote(),
            _ => self.hint(),
        }
    }

    fn append(&mut self, recorder: &Arc<Recorder>) -> Command {
        let count = 1 + self.seed.below(6);
        let records: Vec<_> = (0..count).map(|_| self.record()).collect();
        let recorder = Arc::clone(recorder);
        let acknowledged = Arc::clone(&self.acknowledged);
        let reached = self.store.len() - 1;
        let done = move |result: Result<(), super::LogError>| {
            result.unwrap();
            acknowledged.lock().push((recorder.now(), reached));
        };
        Command::Append { records, done: Box::new(done) }
    }

    /// Returns the next entry. Bodies are unique, and some span pages.
    fn record(&mut self) -> Record {
        self.bodies += 1;
        let length = 8 + self.seed.below([60, 900, 6000][usize::try_from(self.bodies % 3).unwrap()]);
        let mut body = self.bodies.to_le_bytes().repeat(usize::try_from(length / 8 + 1).unwrap());
        body.truncate(usize::try_from(length).unwrap());
        let position = Position { term: self.term, leader: 1, index: self.state().next_index() };
        let record = Record { position, kind: Kind::Batch, body: Bytes::from(body) };
        self.change(|state| state.entries.push(record.clone()));
        record
    }

    /// Truncates uncommitted entries, as a follower does after a conflict.
    fn truncate(&mut self) -> Command {
        let first = self.state().base.map_or(0, |base| base.index + 1);
        let kept = self.committed.or(self.state().base).map_or(0, |settled| settled.index + 1) - first;
        let length = self.state().entries.len() as u64;
        let remaining = kept + self.seed.below(length - kept + 1);
        for _ in remaining..length {
            self.change(|state| drop(state.entries.pop()));
        }
        self.term += 1;
        let after = self.state().last().map(|last| last.index);
        self.acknowledge_with_group(|done| Command::Truncate { after, done })
    }

    fn purge(&mut self) -> Command {
        let Some(committed) = self.committed else { return self.vote() };
        let settled =
            self.state().entries.iter().map(|record| record.position).filter(|at| at.index <= committed.index);
        let settled: Vec<_> = settled.collect();
        let Some(&upto) = settled.get(usize::try_from(self.seed.below(settled.len() as u64)).unwrap()) else {
            return self.vote();
        };
        self.change(|state| state.purged = state.purged.max(Some(upto)));
        self.acknowledge_with_group(|done| Command::Purge { upto, done })
    }

    /// Purges past the end, as a follower does after installing a snapshot.
    fn install(&mut self) -> Command {
        if self.seed.below(3) > 0 {
            return self.vote();
        }
        self.term += 1;
        let upto = Position { term: self.term, leader: 1, index: self.state().next_index() + 10 };
        self.committed = Some(upto);
        let vote = self.state().vote;
        self.store.push(State { base: Some(upto), entries: Vec::new(), purged: Some(upto), vote });
        self.acknowledge_with_group(|done| Command::Purge { upto, done })
    }

    fn vote(&mut self) -> Command {
        self.term += 1;
        let vote = VoteRecord { term: self.term, leader: 1 + self.seed.below(3), elected: self.seed.below(2) == 0 };
        self.change(|state| state.vote = Some(vote));
        self.acknowledge_with_group(|done| Command::Vote { vote, done })
    }

    fn hint(&mut self) -> Command {
        let Some(last) = self.state().last() else { return self.vote() };
        self.committed = Some(last);
        self.hints.push(Some(last));
        Command::Committed { position: last }
    }

    fn acknowledge_with_group(
        &mut self,
        command: impl FnOnce(oneshot::Sender<Result<(), super::LogError>>) -> Command,
    ) -> Command {
        let (done, response) = oneshot::channel();
        self.waiting.push((response, self.store.len() - 1));
        command(done)
    }

    #[expect(clippy::disallowed_methods, reason = "this test runs on real threads")]
    fn finish_group(&mut self, now: Moment) {
        for (response, reached) in self.waiting.drain(..) {
            response.blocking_recv().unwrap().unwrap();
            self.acknowledged.lock().push((now, reached));
        }
    }

    /// Returns the states allowed at `moment`.
    fn possible(&self, moment: Moment) -> &[State] {
        let acknowledged = self.acknowledged.lock();
        let reached = acknowledged.iter().filter(|(at, _)| *at <= moment).map(|(_, reached)| *reached).max();
        &self.store[reached.unwrap_or(0)..]
    }

    fn check(&self, moment: Moment, found: &Recovered) {
        let possible = self.possible(moment);
        assert!(
            possible.iter().any(|state| state.matches(found)),
            "found {:?} to {:?}, {:?}; earliest allowed: {:?} to {:?}, {:?}",
            found.purged,
            found.last(),
            found.vote,
            possible[0].purged,
            possible[0].last(),
            possible[0].vote,
        );
        assert!(self.hints.contains(&found.hint), "hint {:?} was never written", found.hint);
        let index = |position: Option<Position>| position.map(|position| position.index);
        assert!(index(found.hint) <= index(found.last()), "hint {:?} is past the end of the log", found.hint);
    }
}

impl Recovered {
    fn last(&self) -> Option<Position> {
        self.entries.last().map(|record| record.position).or(self.purged)
    }
}

fn options(root: &Path) -> Options {
    let options = Options::new(NODE, "127.0.0.1:1".to_owned(), root.join("raft"), root.join("raft.marker"));
    Options { segment_bytes: SEGMENT_BYTES, ..options }
}

fn parts(root: &Path) -> LogDir {
    LogDir::new(&options(root).dir)
}

fn writer(files: &Files, root: &Path) -> Writer {
    let parts = parts(root);
    Writer {
        hinted: Arc::default(),
        journal: Journal::open(files, &parts.segments, NODE, SEGMENT_BYTES).unwrap(),
        vote: VoteFile::new(files, parts.vote, NODE),
        committed: CommittedFile::open(files, &parts.committed).unwrap().0,
        metrics: LogMetrics::new(&Metrics::new()),
        clock: Clock::real(),
        progress: BusyTimer::default(),
        failed: None,
    }
}

/// Opens the log and returns its contents and journal.
fn open(files: &Files, root: &Path) -> (Recovered, Journal) {
    let parts = parts(root);
    assert_eq!(parts.missing(files).unwrap(), None, "the marker implies a complete log");
    let journal = Journal::open(files, &parts.segments, NODE, SEGMENT_BYTES).unwrap();
    let vote = VoteFile::new(files, parts.vote, NODE).read().unwrap();
    let (_, hint) = CommittedFile::open(files, &parts.committed).unwrap();
    let purged = journal.table().read().purged;
    (Recovered { purged, entries: contents(&journal), vote, hint }, journal)
}

/// Runs one random history on a recording disk.
fn run(seed: &Seed) -> (tempfile::TempDir, Arc<Recorder>, History) {
    let dir = power::dir();
    let recorder = Recorder::new(dir.path());
    let files = recorder.files();
    let mut history = History::new(seed);
    create(&options(dir.path()), &files).unwrap();
    let mut running = writer(&files, dir.path());
    for _ in 0..GROUPS {
        let count = 1 + seed.below(6);
        let (sender, mut queue) = mpsc::channel(16);
        for _ in 0..count {
            sender.try_send(history.command(&recorder)).unwrap();
        }
        let first = queue.try_recv().unwrap();
        running.run_group(first, &mut queue);
        history.finish_group(recorder.now());
        if seed.below(8) == 0 {
            drop(running);
            running = writer(&files, dir.path());
        }
    }
    recorder.check_mirror().unwrap();
    (dir, recorder, history)
}

/// Simulates power loss and recovery, sometimes with a second loss during recovery or after one more append.
fn lose_power(disk: &Disk, history: &History, moment: Moment, seed: &Seed) {
    let remaining = disk.after_power_loss(seed);
    let dir = power::dir();
    let root = dir.path();
    let recorder = Recorder::materialize(root, remaining).unwrap();
    let files = recorder.files();
    if !files.exists(&options(root).marker).unwrap() {
        assert!(
            history.possible(moment).len() == history.store.len(),
            "a write was acknowledged before the marker was durable"
        );
        return;
    }
    let (found, mut journal) = open(&files, root);
    history.check(moment, &found);
    if seed.below(SECOND_LOSSES) > 0 {
        return;
    }

    let opened = recorder.now();
    let index = found.last().map_or(0, |last| last.index + 1);
    let position = Position { term: u64::MAX, leader: 1, index };
    let more = Record { position, kind: Kind::Blank, body: Bytes::new() };
    journal.append(std::slice::from_ref(&more)).unwrap();
    journal.sync().unwrap();
    let during = Moment::FIRST.later(seed.below(recorder.moments_from(Moment::FIRST).count() as u64));
    for again in [during, opened, recorder.now()] {
        let scratch = power::dir();
        let remaining = Recorder::materialize(scratch.path(), recorder.disk(again).after_power_loss(seed)).unwrap();
        let (mut second, _) = open(&remaining.files(), scratch.path());
        if again >= opened {
            // Whatever a reopened log exposed must persist, even if it was never acknowledged.
            assert_eq!(second.purged, found.purged);
            if second.entries.last() == Some(&more) {
                second.entries.pop();
            } else {
                assert!(again < recorder.now(), "entry synced after recovery was lost");
            }
            assert_eq!((&second.entries, second.vote), (&found.entries, found.vote));
        } else {
            history.check(moment, &second);
        }
    }
}

/// Simulates a process kill, then recovery, then power loss.
fn kill(disk: &Disk, history: &History, moment: Moment, seed: &Seed) {
    let dir = power::dir();
    let recorder = Recorder::materialize(dir.path(), disk.clone()).unwrap();
    let files = recorder.files();
    if !files.exists(&options(dir.path()).marker).unwrap() {
        return;
    }
    let (shown, _) = open(&files, dir.path());
    history.check(moment, &shown);
    let scratch = power::dir();
    let remaining = recorder.disk(recorder.now()).after_power_loss(seed);
    let remaining = Recorder::materialize(scratch.path(), remaining).unwrap();
    let (found, _) = open(&remaining.files(), scratch.path());
    assert_eq!(found.vote, shown.vote, "the vote read at startup must persist");
    assert_eq!((found.purged, found.entries), (shown.purged, shown.entries));
}

#[test]
fn acknowledged_writes_survive_power_loss() {
    let root = testkit::seed();
    let losses_per_moment = if testkit::uses_fixed_seeds() { 1 } else { 3 };
    for round in 0..testkit::rounds(1) {
        let seed = root.child(&format!("round {round}"));
        let (_dir, recorder, history) = run(&seed);
        let mut moments = 0;
        for moment in recorder.moments_from(Moment::FIRST) {
            let disk = recorder.disk(moment);
            moments += 1;
            for loss in 0..losses_per_moment {
                lose_power(&disk, &history, moment, &seed.child(&format!("{moment:?}, loss {loss}")));
            }
            kill(&disk, &history, moment, &seed.child(&format!("{moment:?}, killed")));
        }
        let last = history.state();
        println!("round {round}: {moments} moments, {} states, last entry {:?}", history.store.len(), last.last());
        assert!((moments > 166 && history.store.len() > 100) || !testkit::uses_fixed_seeds(), "history is too short");
    }
}
