//! The fixed workloads that a node performs for its probers.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use cluster::ClusterError;
use futures::future::try_join_all;
use runtime::{FileError, Files, Seed, blocking};
use wire::InvalidMessage;
use wire::peer::{ProbeRequest, ProbeResponse, Workload};

/// The longest padding of a request or response, in bytes.
pub(crate) const PADDING_MAX: u32 = 4 << 20;
/// The bytes that [`Workload::Encode`] encodes, and that [`Workload::Write`] writes to each volume.
pub(crate) const WORK_BYTES: usize = 16 << 20;
/// The writes of [`Workload::Sync`].
pub(crate) const SYNCS: u32 = 8;
const CHUNK_BYTES: usize = 1 << 20;
const PAGE_BYTES: usize = 4096;

/// The resources of the node that performs the workloads. It need not be a member yet.
pub struct Subject {
    /// The file system of the volumes.
    pub files: Files,
    /// The source of the data that is encoded and written.
    pub seed: Seed,
    /// The directories of the volumes.
    pub volumes: Vec<PathBuf>,
    /// The most bytes that the node may use of each volume, if its configuration limits that.
    pub volume_bytes_max: Option<u64>,
}

/// Performs a workload.
///
/// # Errors
/// The requested response is too long, or a volume cannot be written.
pub async fn run(subject: &Subject, request: ProbeRequest) -> Result<ProbeResponse, ClusterError> {
    if request.response_length > PADDING_MAX {
        return Err(InvalidMessage::Range { field: "response_length", value: request.response_length.into() }.into());
    }
    let seed = subject.seed.clone();
    let mut capacity_bytes = 0;
    match request.workload() {
        Workload::Unspecified => {}
        Workload::Encode => blocking(move || encode(&seed)).await,
        Workload::Write => drop(on_each_volume(subject, write).await?),
        Workload::Sync => drop(on_each_volume(subject, sync).await?),
        Workload::Capacity => {
            let limit = subject.volume_bytes_max.unwrap_or(u64::MAX);
            let sizes = on_each_volume(subject, |files, dir, _| Ok(files.free_space(dir)?.total)).await?;
            capacity_bytes = sizes.into_iter().map(|size| size.min(limit)).sum();
        }
    }
    Ok(ProbeResponse { padding: padding(request.response_length), capacity_bytes })
}

/// Returns bytes to send. TLS keeps the network from compressing them.
pub(crate) fn padding(length: u32) -> Bytes {
    vec![0; length as usize].into()
}

async fn on_each_volume<T: Send + 'static>(
    subject: &Subject,
    work: fn(&Files, &Path, &Seed) -> Result<T, FileError>,
) -> Result<Vec<T>, FileError> {
    let start = |dir: PathBuf| {
        let files = subject.files.clone();
        let seed = subject.seed.clone();
        blocking(move || work(&files, &dir, &seed))
    };
    let running: Vec<_> = subject.volumes.iter().cloned().map(start).collect();
    try_join_all(running).await
}

fn random(seed: &Seed, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    seed.fill(&mut bytes);
    bytes
}

/// Encodes data that compresses to about half its size.
fn encode(seed: &Seed) {
    let chunk: Vec<u8> =
        random(seed, CHUNK_BYTES / 2).chunks(256).flat_map(|run| [run, run]).collect::<Vec<_>>().concat();
    for _ in 0..WORK_BYTES / CHUNK_BYTES {
        drop(std::hint::black_box(block::encode(&chunk)));
    }
}

fn write(files: &Files, dir: &Path, seed: &Seed) -> Result<(), FileError> {
    let file = scratch_file(files, dir, seed)?;
    let chunk = random(seed, CHUNK_BYTES);
    (0..WORK_BYTES).step_by(CHUNK_BYTES).try_for_each(|offset| file.write_all_at(offset as u64, &chunk))?;
    file.sync_data()
}

fn sync(files: &Files, dir: &Path, seed: &Seed) -> Result<(), FileError> {
    let file = scratch_file(files, dir, seed)?;
    let page = random(seed, PAGE_BYTES);
    (0..u64::from(SYNCS)).try_for_each(|index| {
        file.write_all_at(index * PAGE_BYTES as u64, &page)?;
        file.sync_data()
    })
}

/// Creates a file and unlinks it at once, so that nothing remains on the volume.
fn scratch_file(files: &Files, dir: &Path, seed: &Seed) -> Result<runtime::File, FileError> {
    let path = dir.join(format!(".probe-{:x}", seed.u64()));
    let file = files.create(&path)?;
    files.remove(&path)?;
    Ok(file)
}
