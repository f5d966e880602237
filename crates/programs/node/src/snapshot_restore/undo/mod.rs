//! Undoes the changes of one user since a snapshot.

mod apply;
mod plan;
