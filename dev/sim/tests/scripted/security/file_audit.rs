//! The commands for the file audit, open files and blocked users.
