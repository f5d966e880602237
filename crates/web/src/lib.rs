//! HTTP listeners and response helpers for the console, share links and metrics.
