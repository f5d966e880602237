//! One volume of the configuration, as far as its disk lets it be used.

use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use blockstore::BlockStore;
use types::{BlockId, VolumeId};

use super::READ_DEADLINE;
use super::opening::UnderWay;
use crate::NodeError;

/// A volume, open or not.
pub(super) struct Volume {
    pub(super) id: VolumeId,
    pub(super) dir: PathBuf,
    store: OnceLock<BlockStore>,
    /// Why it did not open, when that was tried last; none before the first try has come to its end.
    refusal: Mutex<Option<String>>,
    /// That try, if the start of the node did not wait for its end.
    opening: Mutex<Option<UnderWay>>,
    silence: Mutex<Option<Silence>>,
}

/// A disk did not give a block in time, and no other one either while that was waited for.
#[derive(Clone, Copy)]
struct Silence {
    /// The block that it was asked for last.
    asked: BlockId,
    /// How many reads it had answered before. It is over with the next one.
    answers: u64,
}

impl Volume {
    /// A volume that was opened, or why it was not.
    pub(super) fn new(id: VolumeId, dir: PathBuf, opened: Result<BlockStore, String>) -> Self {
        let volume = Self::unopened(id, dir, None);
        volume.take_up(opened);
        volume
    }

    /// A volume that is still being opened.
    pub(super) fn being_opened(id: VolumeId, dir: PathBuf, opening: UnderWay) -> Self {
        Self::unopened(id, dir, Some(opening))
    }

    fn unopened(id: VolumeId, dir: PathBuf, opening: Option<UnderWay>) -> Self {
        let (refusal, opening) = (Mutex::default(), Mutex::new(opening));
        Self { id, dir, store: OnceLock::new(), refusal, opening, silence: Mutex::default() }
    }

    /// Takes up what came of another try to open it.
    pub(super) fn take_up(&self, opened: Result<BlockStore, String>) {
        match opened {
            // It is tried by one task, and no more once it is open.
            Ok(store) => drop(self.store.set(store)),
            Err(reason) => *locked(&self.refusal) = Some(reason),
        }
    }

    /// The opening that is under way, for the one who waits for its end.
    pub(super) fn take_opening(&self) -> Option<UnderWay> {
        locked(&self.opening).take()
    }

    /// Whether it is still being opened for the first time.
    pub(super) fn is_being_opened(&self) -> bool {
        self.store.get().is_none() && locked(&self.refusal).is_none()
    }

    pub(super) fn store(&self) -> Result<&BlockStore, NodeError> {
        self.store.get().ok_or_else(|| {
            let (volume, path) = (self.id, self.dir.clone());
            match locked(&self.refusal).clone() {
                Some(reason) => NodeError::VolumeNotOpen { volume, path, reason },
                None => NodeError::VolumeOpening { volume, path },
            }
        })
    }

    pub(super) fn takes_writes(&self) -> Result<(), NodeError> {
        Ok(self.store()?.takes_writes()?)
    }

    /// What is said of it when it did not answer within a limit.
    pub(super) fn late(&self, limit: Duration) -> NodeError {
        NodeError::SlowVolume { path: self.dir.clone(), limit }
    }

    /// Fails while the disk hangs: it is not worth waiting for.
    pub(super) fn responds(&self) -> Result<(), NodeError> {
        self.unanswered().map_or(Ok(()), |_| Err(self.late(READ_DEADLINE)))
    }

    /// The block that the disk was asked for last, while it hangs. Any answer ends that, also an error, and one that comes
    /// when nobody waits for it any more.
    pub(super) fn unanswered(&self) -> Option<BlockId> {
        let answers = self.store.get()?.answers();
        let mut silence = locked(&self.silence);
        if silence.is_some_and(|silence| silence.answers != answers) {
            tracing::info!(volume = %self.id, path = %self.dir.display(), "a disk that hung answers again");
            *silence = None;
        }
        silence.map(|silence| silence.asked)
    }

    /// Notes that the disk did not give a block in time, which had answered so many reads when it was asked. If it has
    /// answered others since, it does not hang: that block lies on a bad sector, or the disk has too much to do.
    pub(super) fn note_late(&self, asked: BlockId, answers: u64) {
        if self.store.get().is_none_or(|store| store.answers() != answers) {
            return;
        }
        if locked(&self.silence).replace(Silence { asked, answers }).is_none() {
            tracing::warn!(volume = %self.id, path = %self.dir.display(), "a disk hangs, and is not waited for");
        }
    }

    /// Notes that there is nothing on the disk that it could be asked for.
    pub(super) fn end_silence(&self) {
        *locked(&self.silence) = None;
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
