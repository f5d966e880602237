//! Backups: what they contain, when they run and where they go.

mod apply;
pub mod bucket;
mod continuous;
mod copies;
mod long;
mod outages;
mod restores;
mod schedules;
mod sets;
mod space;
mod tiering;
