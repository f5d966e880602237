//! Undoing the changes of one user.
