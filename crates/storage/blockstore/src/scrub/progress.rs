//! Persistent scrub progress.
//!
//! It has its own file because the index rolls back in a crash and is rebuilt after corruption, which is when a timely
//! scrub matters most. Losing the file only restarts the pass.

use std::path::PathBuf;

use runtime::Files;
use types::VolumeId;

use super::ScrubCursor;
use crate::Result;
use crate::format::envelope::{Envelope, FileType};
use crate::store::BlockStore;

pub(crate) const VERSION: u8 = 2;
const FILE_TYPE: FileType = FileType { magic: *b"HFSC", version: VERSION };
const FILE_MODE: u32 = 0o600;

/// Progress of a scrub pass. Times are Unix seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrubProgress {
    /// The position after the last block checked, or `None` at the start of the pass.
    pub after: Option<ScrubCursor>,
    /// Stored bytes read in this pass.
    pub bytes: u64,
    /// When the pass started, or is scheduled to start.
    pub started_seconds: i64,
    /// When the last full pass completed.
    pub completed_seconds: Option<i64>,
}

impl BlockStore {
    /// Loads the saved scrub progress. Returns `None` if it is missing or corrupt.
    pub async fn scrub_progress(&self) -> Result<Option<ScrubProgress>> {
        let (files, path, volume) = self.progress_file();
        let read = self.read(move |_| match files.read(&path) {
            Ok(bytes) => {
                let progress = ScrubProgress::parse(&bytes, volume);
                if progress.is_none() {
                    tracing::warn!(path = %path.display(), "scrub progress file is corrupt; restarting the pass");
                }
                Ok(progress)
            }
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(error.into()),
        });
        let progress = read.await?;
        self.update_completed_metric(progress);
        Ok(progress)
    }

    /// Durably saves the scrub progress.
    pub async fn save_scrub_progress(&self, progress: ScrubProgress) -> Result<()> {
        let (files, path, volume) = self.progress_file();
        // The directory of an unmounted disk may be that of its replacement, which must stay empty.
        if self.check_not_deleted().is_ok() {
            self.read(move |_| Ok(files.write_atomic(&path, &progress.to_bytes(volume), FILE_MODE)?)).await?;
        }
        self.update_completed_metric(Some(progress));
        Ok(())
    }

    fn progress_file(&self) -> (Files, PathBuf, VolumeId) {
        let (files, dir) = self.files_and_dir();
        (files, dir.join("scrub"), self.volume())
    }

    fn update_completed_metric(&self, progress: Option<ScrubProgress>) {
        if let Some(seconds) = progress.and_then(|progress| progress.completed_seconds) {
            self.inner.metrics.scrub_completed.set(seconds);
        }
    }
}

impl ScrubProgress {
    pub(crate) fn to_bytes(self, volume: VolumeId) -> Vec<u8> {
        let flags = [self.after.is_some(), self.completed_seconds.is_some(), false].map(u8::from);
        let ScrubCursor { segment, offset } = self.after.unwrap_or_default();
        let body = [
            &segment.to_le_bytes()[..],
            &offset.to_le_bytes(),
            &self.bytes.to_le_bytes(),
            &self.started_seconds.to_le_bytes(),
            &self.completed_seconds.unwrap_or_default().to_le_bytes(),
        ];
        FILE_TYPE.encode(flags, volume, &body.concat())
    }

    pub(crate) fn parse(bytes: &[u8], volume: VolumeId) -> Option<Self> {
        let Envelope { flags: [has_after, has_completed, _], body: mut fields, .. } =
            FILE_TYPE.decode_for(bytes, volume)?;
        let after = Some(ScrubCursor { segment: fields.u64()?, offset: fields.u64()? }).filter(|_| has_after == 1);
        let bytes = fields.u64()?;
        let started_seconds = fields.i64()?;
        let completed_seconds = Some(fields.i64()?).filter(|_| has_completed == 1);
        fields.0.is_empty().then_some(Self { after, bytes, started_seconds, completed_seconds })
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::format::envelope::tests::assert_detects_corruption;

    #[test]
    fn round_trips_and_rejects_corrupt_or_foreign_files() {
        let volume = VolumeId(Uuid::from_u128(7));
        let after = Some(ScrubCursor { segment: 3, offset: 4 });
        let started = ScrubProgress { after, bytes: 5, started_seconds: -6, completed_seconds: Some(7) };
        for progress in [ScrubProgress::default(), started] {
            let bytes = progress.to_bytes(volume);
            assert_eq!(ScrubProgress::parse(&bytes, volume), Some(progress));
            assert_eq!(ScrubProgress::parse(&bytes, VolumeId(Uuid::from_u128(8))), None);
            assert_detects_corruption(&bytes, |bytes| ScrubProgress::parse(bytes, volume));
        }
    }
}
