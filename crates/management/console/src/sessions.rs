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
    pub links: Issuer<Delegation>,
    /// For the forms that follow a right password, where that does not open a session.
    pub tickets: Issuer<Prompt>,
    pub logins: Issuer<Arc<Login>>,
}

impl Sessions {
    pub fn new(clock: &Clock, seed: &Seed) -> Self {
        let links = Issuer::new(clock, seed, LINK_LIFETIME);
        let tickets = Issuer::new(clock, seed, TICKET_LIFETIME);
        Self { links, tickets, logins: Issuer::new(clock, seed, SESSION_LIFETIME) }
    }

    /// Returns the token of a new session.
    pub fn open(&self, delegation: Delegation) -> String {
        let login = Login { delegation, csrf_token: random_token(&self.logins.seed), notice: Mutex::new(None) };
        self.logins.issue(login.delegation.caller().to_string(), Arc::new(login))
    }
}

/// Issues the tokens that stand for one kind of value.
pub struct Issuer<T> {
    clock: Clock,
    seed: Seed,
    tokens: Mutex<Tokens<T>>,
}

impl<T: Clone> Issuer<T> {
    fn new(clock: &Clock, seed: &Seed, lifetime: Duration) -> Self {
        Self { clock: clock.clone(), seed: seed.clone(), tokens: Mutex::new(Tokens::new(lifetime)) }
    }

    pub fn issue(&self, owner: String, value: T) -> String {
        let token = random_token(&self.seed);
        self.tokens.lock().insert(&token, owner, value, self.clock.wall().seconds);
        token
    }

    pub fn find(&self, token: &str) -> Option<T> {
        self.tokens.lock().get(token, self.clock.wall().seconds).cloned()
    }

    /// Ends a token, and returns its value if it was valid.
    pub fn take(&self, token: &str) -> Option<T> {
        self.tokens.lock().remove(token, self.clock.wall().seconds)
    }
}

fn random_token(seed: &Seed) -> String {
    hex::encode(seed.bytes::<32>())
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
        let entry = self.entries.remove(&blake3::hash(token.as_bytes()))?;
        (now < entry.expires).then_some(entry.value)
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
