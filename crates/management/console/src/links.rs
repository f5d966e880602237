//! The links that `holdfast console` prints (docs/protocols/management.md#console-links).
//!
//! All links are in one table and lead to one address. They differ only in their [`Grant`].

use std::sync::Arc;
use std::time::Duration;

use auth::Delegation;
use parking_lot::Mutex;
use runtime::FileError;

use crate::Environment;
use crate::sessions::{Issuer, random_token};

/// What the holder of a link may do.
#[derive(Clone)]
pub enum Grant {
    /// Open one session with these rights.
    SignIn(Delegation),
    /// Submit the setup form as this user of the admin socket, until the node has a cluster.
    SetUp { uid: u32 },
    /// The same, after the link has created a cluster that has no password yet.
    Finish { uid: u32 },
}

impl Grant {
    /// Returns how long a link may remain unused.
    pub const fn lifetime(&self) -> Duration {
        match self {
            // That is long enough to set up an SSH tunnel.
            Self::SignIn(_) => Duration::from_mins(10),
            // An admin can install the package in the evening, and go on the next morning.
            Self::SetUp { .. } | Self::Finish { .. } => Duration::from_hours(24),
        }
    }

    pub const fn is_setup(&self) -> bool {
        matches!(self, Self::SetUp { .. } | Self::Finish { .. })
    }

    /// Returns the name under which the link counts towards the table's limit.
    fn owner(&self) -> String {
        match self {
            Self::SignIn(delegation) => delegation.caller().to_string(),
            Self::SetUp { .. } | Self::Finish { .. } => "the setup".to_owned(),
        }
    }
}

/// The unused links of a node.
pub struct Links {
    environment: Arc<Environment>,
    table: Issuer<Grant>,
    /// The content of the file. The lock is held while it changes, so that the file and the table agree on the newest setup link.
    saved: Mutex<Option<SavedLink>>,
}

impl Links {
    /// Returns the table with the setup link that an earlier process has saved, if any. Performs blocking I/O.
    pub fn load(environment: Arc<Environment>) -> Self {
        let table = Issuer::new(&environment.clock, &environment.seed);
        let bytes = environment.files.read(&environment.setup_link_path).unwrap_or_default();
        let saved = SavedLink::parse(&String::from_utf8_lossy(&bytes));
        if let Some(SavedLink { uid, expires, digest, .. }) = saved {
            let grant = Grant::SetUp { uid };
            table.insert(digest, grant.owner(), expires, grant);
        }
        let links = Self { environment, table, saved: Mutex::new(saved) };
        // The node had stopped before it created anything, so a cluster that it gets later is not the link's.
        if !links.environment.was_member
            && let Err(error) = links.set_bootstrapping(false)
        {
            tracing::warn!(%error, "cannot update the setup link");
        }
        links
    }

    /// Saves whether the holder of the setup link is creating a cluster. While that is so, the link outlasts the cluster's creation,
    /// until an admin has a password. Performs blocking I/O.
    pub fn set_bootstrapping(&self, is_bootstrapping: bool) -> Result<(), FileError> {
        let mut saved = self.saved.lock();
        let Some(link) = saved.as_mut().filter(|link| link.is_bootstrapping != is_bootstrapping) else { return Ok(()) };
        link.is_bootstrapping = is_bootstrapping;
        self.save(link)
    }

    fn save(&self, link: &SavedLink) -> Result<(), FileError> {
        self.environment.files.write_atomic(&self.environment.setup_link_path, link.to_string().as_bytes(), 0o600)
    }

    /// Returns the token of a new link. A setup link replaces the earlier one, and is saved with blocking I/O.
    pub fn issue(&self, grant: Grant) -> Result<String, FileError> {
        let Environment { clock, seed, .. } = &*self.environment;
        let token = random_token(seed);
        let digest = blake3::hash(token.as_bytes());
        let expires = clock.wall().seconds.saturating_add_unsigned(grant.lifetime().as_secs());
        let mut saved = self.saved.lock();
        if let Grant::SetUp { uid } = grant {
            let link = SavedLink { uid, expires, digest, is_bootstrapping: false };
            self.save(&link)?;
            *saved = Some(link);
            self.table.end_all(Grant::is_setup);
        }
        self.table.insert(digest, grant.owner(), expires, grant);
        Ok(token)
    }

    /// Returns what a link grants, if it is valid. A link that signs in is used up by this. A setup link ends when the node
    /// gets a cluster by any means, so one that stays in the log of an installation is worthless. The exception is
    /// a cluster of its own making that has no password.
    pub fn redeem(&self, token: &str) -> Option<Grant> {
        match self.table.find(token)? {
            Grant::SignIn(_) => self.table.take(token),
            setup @ Grant::SetUp { .. } if (self.environment.is_unjoined)() => Some(setup),
            Grant::SetUp { uid } | Grant::Finish { uid } => {
                let is_bootstrapping = self.saved.lock().is_some_and(|link| link.is_bootstrapping);
                (is_bootstrapping && !self.environment.passwords.is_enabled()).then_some(Grant::Finish { uid })
            }
        }
    }
}

/// The entry of the setup link, which outlasts a restart. It is stored as one line, with the fields in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{uid} {expires} {digest}{}", if *is_bootstrapping { " bootstrapping" } else { "" })]
struct SavedLink {
    uid: u32,
    /// The end of its lifetime, in seconds since the Unix epoch.
    expires: i64,
    /// The digest of its token.
    digest: blake3::Hash,
    /// See [`Links::set_bootstrapping`].
    is_bootstrapping: bool,
}

impl SavedLink {
    fn parse(line: &str) -> Option<Self> {
        let mut words = line.split(' ');
        let uid = words.next()?.parse().ok()?;
        let (expires, digest) = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
        Some(Self { uid, expires, digest, is_bootstrapping: words.next() == Some("bootstrapping") })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saved_link_is_read_only_if_it_is_complete() {
        let link = SavedLink { uid: 0, expires: 100, digest: blake3::hash(b"secret"), is_bootstrapping: false };
        let line = format!("0 100 {}", link.digest);
        assert_eq!(link.to_string(), line);
        assert_eq!(SavedLink::parse(&line), Some(link));
        let bootstrapping = SavedLink { is_bootstrapping: true, ..link };
        assert_eq!(SavedLink::parse(&bootstrapping.to_string()), Some(bootstrapping));
        assert!(SavedLink::parse(&line[..line.len() - 1]).is_none() && SavedLink::parse("").is_none());
    }
}
