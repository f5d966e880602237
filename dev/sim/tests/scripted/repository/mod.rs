//! Repositories made by the CLI survive damage and clutter, and restore faithfully on an ordinary machine.
