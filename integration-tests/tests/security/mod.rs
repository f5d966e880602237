//! The attacks of each role in `SECURITY.md`.

mod audit;
mod confinement;
mod credentials;
mod history;
mod nfs;
mod nodes;
mod ransomware;
