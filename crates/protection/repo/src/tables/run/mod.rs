//! Runs: sorted tables stored as encrypted Parquet, which DuckDB and Arrow can read with one key per file.
//!
//! A table is written one row group at a time and split into several runs so that each fits in one request. Readers
//! fetch a row group with one range request.
//!
//! The `parquet` crate decrypts columns only through its Arrow reader, which would add minutes to a clean build.
//! [`decrypt`] therefore decrypts column chunks itself and passes plaintext pages to the crate's decoder.
//!
//! Every page is authenticated before it is parsed, but under a key that all nodes hold. [`thrift`] and [`pages`] keep
//! a run from a compromised or faulty node from hanging or aborting the process that reads it.

mod cursor;
pub(crate) mod decrypt;
mod pages;
pub(crate) mod reader;
mod reference;
pub(crate) mod thrift;
pub(crate) mod writer;

pub(crate) use cursor::{GroupCache, RunCursor};
pub(crate) use reader::RunReader;
pub use reference::RunReference;
pub(crate) use writer::{FinishedRun, RunWriter};
pub use writer::{RunOptions, TableWriter};
