//! The warnings that accompany the cluster's responses, which the CLI prints.

use std::fmt;
use std::sync::Arc;

use client::Client;
use parking_lot::Mutex;

/// The warnings that a client has received. They are displayed as sentences to append to a notice.
pub struct Warnings(Arc<Mutex<String>>);

impl Warnings {
    /// Starts collecting. Only the first call for a client has an effect.
    pub fn of(client: &Client) -> Self {
        let text = Arc::new(Mutex::new(String::new()));
        let collected = Arc::clone(&text);
        client.on_warning(move |warning| collected.lock().extend([" Warning: ", warning, "."]));
        Self(text)
    }
}

impl fmt::Display for Warnings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.lock())
    }
}
