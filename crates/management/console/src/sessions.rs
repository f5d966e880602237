//! Login links, tickets and sessions. All are held in memory, so a restart of the node ends them.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use auth::Delegation;
use parking_lot::Mutex;
use runtime::{Clock, Seed};

use crate::prompts::Prompt;

/// Long enough to set up an SSH tunnel.
pub const LINK_LIFETIME: Duration = Duration::from_secs(10 * 60);
/// A working day. It is not extended by use, because live pages are always in use.
pub const SESSION_LIFETIME: Duration = Duration::from_secs(12 * 3600);
/// Long enough to install an authenticator app.
const TICKET_LIFETIME: Duration = Duration::from_secs(10 * 60);
/// Of links, of tickets and of sessions.
const ENTRIES_MAX: usize = 256;

/// A signed-in browser.
pub struct Login {
    pub delegation: Delegation,
    /// Must accompany every request that changes something.
    pub csrf_token: String,
    /// A message for the next page, about the action that redirected to it.
    pub notice: Mutex<Option<String>>,
}

/// The unused links and the sessions of a node.
pub struct Sessions {
    clock: Clock,
    seed: Seed,
    links: Mutex<Tokens<Delegation>>,
    /// For the forms that follow a right password, where that does not open a session.
    tickets: Mutex<Tokens<Prompt>>,
    sessions: Mutex<Tokens<Arc<Login>>>,
}

impl Sessions {
    pub fn new(clock: Clock, seed: Seed) -> Self {
        let links = Tokens::new(LINK_LIFETIME);
        let sessions = Tokens::new(SESSION_LIFETIME);
        let tickets = Mutex::new(Tokens::new(TICKET_LIFETIME));
        Self { clock, seed, links: Mutex::new(links), tickets, sessions: Mutex::new(sessions) }
    }

    /// Returns the token of a new link.
    pub fn create_link(&self, delegation: Delegation) -> String {
        let token = self.random_token();
        self.links.lock().insert(&token, delegation.caller().to_string(), delegation, self.now());
        token
    }

    /// Consumes a link.
    pub fn redeem(&self, link: &str) -> Option<Delegation> {
        self.links.lock().remove(link, self.now())
    }

    /// Returns the token of a new ticket.
    pub fn create_ticket(&self, prompt: Prompt) -> String {
        let token = self.random_token();
        self.tickets.lock().insert(&token, prompt.user().to_owned(), prompt, self.now());
        token
    }

    pub fn find_ticket(&self, ticket: &str) -> Option<Prompt> {
        self.tickets.lock().get(ticket, self.now()).cloned()
    }

    pub fn end_ticket(&self, ticket: &str) {
        self.tickets.lock().remove(ticket, self.now());
    }

    /// Returns the token of a new session.
    pub fn open(&self, delegation: Delegation) -> String {
        let token = self.random_token();
        let owner = delegation.caller().to_string();
        let session = Login { delegation, csrf_token: self.random_token(), notice: Mutex::new(None) };
        self.sessions.lock().insert(&token, owner, Arc::new(session), self.now());
        token
    }

    pub fn find(&self, token: &str) -> Option<Arc<Login>> {
        self.sessions.lock().get(token, self.now()).cloned()
    }

    pub fn end(&self, token: &str) {
        self.sessions.lock().remove(token, self.now());
    }

    fn random_token(&self) -> String {
        hex::encode(self.seed.bytes::<32>())
    }

    fn now(&self) -> i64 {
        self.clock.wall().seconds
    }
}

/// A bounded map from secret tokens to values that expire. Times are seconds since the Unix epoch.
struct Tokens<T> {
    lifetime: Duration,
    /// Keyed by digest, so that the duration of a lookup reveals nothing about a token.
    entries: HashMap<blake3::Hash, Entry<T>>,
}

struct Entry<T> {
    owner: String,
    expires: i64,
    value: T,
}

impl<T> Tokens<T> {
    fn new(lifetime: Duration) -> Self {
        Self { lifetime, entries: HashMap::new() }
    }

    fn insert(&mut self, token: &str, owner: String, value: T, now: i64) {
        self.entries.retain(|_, entry| now < entry.expires);
        if self.entries.len() >= ENTRIES_MAX {
            self.evict();
        }
        let expires = now.saturating_add_unsigned(self.lifetime.as_secs());
        self.entries.insert(blake3::hash(token.as_bytes()), Entry { owner, expires, value });
    }

    /// Removes the oldest entry of the owner who has the most, so that one user cannot sign the others out.
    fn evict(&mut self) {
        let mut counts = HashMap::<&str, usize>::new();
        self.entries.values().for_each(|entry| *counts.entry(entry.owner.as_str()).or_default() += 1);
        let rank = |entry: &Entry<T>| (counts.get(entry.owner.as_str()).copied(), std::cmp::Reverse(entry.expires));
        let victim = self.entries.iter().max_by_key(|(_, entry)| rank(entry)).map(|(digest, _)| *digest);
        self.entries.retain(|digest, _| Some(*digest) != victim);
    }

    fn get(&self, token: &str, now: i64) -> Option<&T> {
        self.entries.get(&blake3::hash(token.as_bytes())).filter(|entry| now < entry.expires).map(|entry| &entry.value)
    }

    fn remove(&mut self, token: &str, now: i64) -> Option<T> {
        self.entries
            .remove(&blake3::hash(token.as_bytes()))
            .filter(|entry| now < entry.expires)
            .map(|entry| entry.value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_expires() {
        let mut tokens = Tokens::new(Duration::from_secs(10));
        tokens.insert("a", "ada".to_owned(), 1, 100);
        assert_eq!((tokens.get("a", 109), tokens.get("a", 110), tokens.get("b", 100)), (Some(&1), None, None));
        assert_eq!(tokens.remove("a", 110), None);
    }

    #[test]
    fn flood_evicts_only_its_owners_oldest_entries() {
        let mut tokens = Tokens::new(SESSION_LIFETIME);
        tokens.insert("first", "ada".to_owned(), (), 0);
        (1..=300).for_each(|time| tokens.insert(&time.to_string(), "eve".to_owned(), (), time));
        assert_eq!(tokens.entries.len(), ENTRIES_MAX);
        assert_eq!(["first", "45", "46"].map(|token| tokens.get(token, 300).is_some()), [true, false, true]);
    }
}
