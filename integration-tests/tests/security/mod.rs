//! The attacks of each role in `SECURITY.md`.

mod audit;
mod clients;
mod confinement;
mod limits;
mod history;
mod nfs;
mod nodes;
mod locks;
mod ransomware;
