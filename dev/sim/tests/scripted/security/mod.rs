//! The attacks of each role in `SECURITY.md`.

mod history;
mod locks;
mod nodes;
