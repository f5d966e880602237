//! File data: extents, tails, patches and clones.

mod allocation;
mod clones;
mod fragmentation;
mod holes;
mod imports;
mod patches;
mod tails;
mod truncate;
