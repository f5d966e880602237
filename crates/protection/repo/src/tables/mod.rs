//! The tables: their rows, the sorted runs that store them, and how rows are sorted, merged and read across backups.

pub(crate) mod history;
pub(crate) mod merge;
pub(crate) mod rows;
pub(crate) mod run;
pub mod sort;
