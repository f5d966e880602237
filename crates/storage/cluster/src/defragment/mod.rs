//! Defragmentation: flushes tails to blocks, merges short extents, and replaces mostly dead blocks
//! (docs/protocols/storage-data.md#defragmentation).
//!
//! - [`Defragmenter`] is the leader's background task, and `schedule` decides when it examines what;
//! - [`Defragment`] is the job of `holdfast fs defragment`;
//! - `survey` reads the extents of a region, and `plan` chooses those to move;
//! - [`Rewriter`] moves them, in the bounded portions of `batch`.

mod batch;
mod job;
mod plan;
mod rewriter;
mod schedule;
mod survey;
mod task;

pub use job::Defragment;
pub use rewriter::Rewriter;
pub use task::Defragmenter;
