//! Backups: what they contain, when they run and where they go.

mod apply;
mod continuous;
mod copies;
mod sites;
