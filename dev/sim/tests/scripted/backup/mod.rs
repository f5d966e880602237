//! Backups: what they contain, when they run and where they go.

mod apply;
mod copies;
mod restores;
mod schedules;
mod sets;
mod space;
