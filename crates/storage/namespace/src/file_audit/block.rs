//! Encodes blocks of file events and their summaries.
