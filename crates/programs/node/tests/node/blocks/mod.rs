//! The data path on a real file system.

mod full_disk;
