//! The attacks of each role in `SECURITY.md`.

mod audit;
mod clients;
mod history;
mod limits;
mod locks;
mod nodes;
