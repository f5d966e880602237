//! The attacks of each role in `SECURITY.md`.

mod access_lists;
mod accounts;
mod audit;
mod clients;
mod credentials;
mod file_audit;
mod history;
mod limits;
mod locks;
mod nodes;
mod ransomware;
