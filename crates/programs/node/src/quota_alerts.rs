//! Alerts for quotas that are nearly full.
