//! Disaster recovery, and restores into a running cluster.
