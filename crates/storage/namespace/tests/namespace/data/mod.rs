//! File data: extents, tails, patches and clones.

mod clones;
mod holes;
mod patches;
mod tails;
mod truncate;
