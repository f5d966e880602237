//! Share links: read-only pages for files and directories.
