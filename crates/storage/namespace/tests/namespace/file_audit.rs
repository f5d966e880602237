//! The file audit, and guarded changes.
