//! Backups: what they contain, when they run and where they go.

mod apply;
mod bandwidth;
pub mod bucket;
mod continuous;
mod copies;
mod downloads;
mod long;
mod moves;
mod outages;
mod protect;
mod restores;
mod schedules;
mod sets;
mod space;
mod tiering;
mod upkeep;
