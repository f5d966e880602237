//! The data path: writes to replicas, fetches, repair and garbage collection.

mod full_disk;
