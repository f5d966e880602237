//! Tickets and sessions, and the table that holds such tokens. It is in memory, so a restart of the node ends them.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use auth::Delegation;
use parking_lot::Mutex;
use runtime::{Clock, Seed};

use crate::prompts::Prompt;

/// A working day. It is not extended by use, because live pages are always in use.
pub const SESSION_LIFETIME: Duration = Duration::from_secs(12 * 3600);
/// Long enough to install an authenticator app.
const TICKET_LIFETIME: Duration = Duration::from_secs(10 * 60);
/// The most tokens in one table.
const ENTRIES_MAX: usize = 256;

/// A signed-in browser.
pub struct Login {
    pub delegation: Delegation,
    /// Must accompany every request that changes something.
    pub csrf_token: String,
    /// A message for the next page, about the action that redirected to it.
    pub notice: Mutex<Option<String>>,
    /// The table of users whose preview was shown last.
    pub pending_import: Mutex<Option<crate::pages::users::import::Pending>>,
}

/// The tickets and the sessions of a node.
pub struct Sessions {
    /// The permissions for the forms that follow a right password, where that does not open a session.
    pub tickets: Issuer<Prompt>,
    pub logins: Issuer<Arc<Login>>,
}

impl Sessions {
    pub fn new(clock: &Clock, seed: &Seed) -> Self {
        Self { tickets: Issuer::new(clock, seed), logins: Issuer::new(clock, seed) }
    }

    /// Returns the token of a new session.
    pub fn open(&self, delegation: Delegation) -> String {
        let login = Login {
            delegation,
            csrf_token: random_token(&self.logins.seed),
            notice: Mutex::new(None),
            pending_import: Mutex::new(None),
        };
        self.logins.issue(login.delegation.caller().to_string(), SESSION_LIFETIME, Arc::new(login))
    }

    /// Returns a new ticket of `user`.
    pub fn ticket(&self, user: &str, prompt: Prompt) -> String {
        self.tickets.issue(user.to_owned(), TICKET_LIFETIME, prompt)
    }
}

/// Issues the tokens that stand for one kind of value.
pub struct Issuer<T> {
    clock: Clock,
    seed: Seed,
    tokens: Mutex<Tokens<T>>,
}

impl<T: Clone> Issuer<T> {
    pub fn new(clock: &Clock, seed: &Seed) -> Self {
        Self { clock: clock.clone(), seed: seed.clone(), tokens: Mutex::new(Tokens::new()) }
    }

    fn issue(&self, owner: String, lifetime: Duration, value: T) -> String {
        let token = random_token(&self.seed);
        let expires = self.clock.wall().seconds.saturating_add_unsigned(lifetime.as_secs());
        self.insert(blake3::hash(token.as_bytes()), owner, expires, value);
        token
    }

    /// Adds the token with this digest. `expires` is in seconds since the Unix epoch.
    pub fn insert(&self, digest: blake3::Hash, owner: String, expires: i64, value: T) {
        self.tokens.lock().insert(digest, Entry { owner, expires, value }, self.clock.wall().seconds);
    }

    pub fn find(&self, token: &str) -> Option<T> {
        self.tokens.lock().get(token, self.clock.wall().seconds).cloned()
    }

    /// Ends a token, and returns its value if it was valid.
    pub fn take(&self, token: &str) -> Option<T> {
        self.tokens.lock().remove(token, self.clock.wall().seconds)
    }

    /// Ends every token whose value is selected.
    pub fn end_all(&self, is_selected: impl Fn(&T) -> bool) {
        self.tokens.lock().entries.retain(|_, entry| !is_selected(&entry.value));
    }
}

pub fn random_token(seed: &Seed) -> String {
    hex::encode(seed.bytes::<32>())
}

/// A bounded map from secret tokens to values that expire. Times are seconds since the Unix epoch.
struct Tokens<T> {
    /// Keyed by digest, so that the duration of a lookup reveals nothing about a token.
    entries: HashMap<blake3::Hash, Entry<T>>,
}

struct Entry<T> {
    owner: String,
    expires: i64,
    value: T,
}

impl<T> Tokens<T> {
    fn new() -> Self {
        Self { entries: HashMap::new() }
    }

    fn insert(&mut self, digest: blake3::Hash, entry: Entry<T>, now: i64) {
        self.entries.retain(|_, entry| now < entry.expires);
        if self.entries.len() >= ENTRIES_MAX {
            self.evict();
        }
        self.entries.insert(digest, entry);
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

    fn insert<T>(tokens: &mut Tokens<T>, token: &str, owner: &str, value: T, expires: i64) {
        tokens.insert(blake3::hash(token.as_bytes()), Entry { owner: owner.to_owned(), expires, value }, 0);
    }

    #[test]
    fn token_expires() {
        let mut tokens = Tokens::new();
        insert(&mut tokens, "a", "ada", 1, 110);
        assert_eq!((tokens.get("a", 109), tokens.get("a", 110), tokens.get("b", 100)), (Some(&1), None, None));
        assert_eq!(tokens.remove("a", 110), None);
    }

    #[test]
    fn flood_evicts_only_its_owners_oldest_entries() {
        let mut tokens = Tokens::new();
        insert(&mut tokens, "first", "ada", (), 1000);
        (1..=300_i64).for_each(|time| insert(&mut tokens, &time.to_string(), "eve", (), 1000 + time));
        assert_eq!(tokens.entries.len(), ENTRIES_MAX);
        assert_eq!(["first", "45", "46"].map(|token| tokens.get(token, 300).is_some()), [true, false, true]);
    }
}
