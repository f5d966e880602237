//! Maps changes to file events.
