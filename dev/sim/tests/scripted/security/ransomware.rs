//! The detection of ransomware, and automatic blocking.
