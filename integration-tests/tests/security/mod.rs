//! The attacks of each role in `SECURITY.md`.

mod clients;
mod nfs;
mod nodes;
