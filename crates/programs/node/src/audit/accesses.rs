//! Counts reads and denials, and commits them to the file audit.
