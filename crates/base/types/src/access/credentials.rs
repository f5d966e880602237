//! The POSIX identity of a calling process.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::Attributes;

/// The user and groups of a process, as asserted by its host (`AUTH_SYS`, RFC 5531, appendix A).
///
/// The text form is `UID:GID`, or `UID:GID:GROUP,GROUP,…` with supplementary groups.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Credentials {
    /// The effective user ID.
    pub uid: u32,
    /// The effective group ID.
    pub gid: u32,
    /// The supplementary groups, at most [`Self::GROUPS_MAX`].
    pub groups: Vec<u32>,
}

impl Credentials {
    /// The superuser.
    pub const ROOT: Self = Self::new(0, 0);
    /// The anonymous user, to which root is squashed.
    pub const NOBODY: Self = Self::new(65_534, 65_534);
    /// The maximum number of supplementary groups. They are replicated with every change.
    pub const GROUPS_MAX: usize = 512;

    /// Returns credentials without supplementary groups.
    pub const fn new(uid: u32, gid: u32) -> Self {
        Self { uid, gid, groups: Vec::new() }
    }

    /// Returns whether this is the superuser.
    pub const fn is_root(&self) -> bool {
        self.uid == 0
    }

    /// Returns whether this is the file's owner or the superuser.
    pub const fn owns(&self, file: &Attributes) -> bool {
        self.is_root() || self.uid == file.uid
    }

    /// Returns whether `gid` is the effective group or a supplementary one.
    pub fn is_in_group(&self, gid: u32) -> bool {
        self.gid == gid || self.groups.contains(&gid)
    }

    /// Maps user and group 0 to [`Self::NOBODY`], like `root_squash` in `exports(5)`.
    #[must_use]
    pub fn squashed(self) -> Self {
        let squash = |id| if id == 0 { Self::NOBODY.uid } else { id };
        Self { uid: squash(self.uid), gid: squash(self.gid), groups: self.groups.into_iter().map(squash).collect() }
    }
}

impl fmt::Display for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.uid, self.gid)?;
        for (index, group) in self.groups.iter().take(Self::GROUPS_MAX).enumerate() {
            write!(f, "{}{group}", if index == 0 { ':' } else { ',' })?;
        }
        Ok(())
    }
}

impl FromStr for Credentials {
    type Err = ParseCredentialsError;

    fn from_str(text: &str) -> Result<Self, ParseCredentialsError> {
        let id = |digits: &str| digits.parse::<u32>().map_err(|_| ParseCredentialsError);
        let (uid, rest) = text.split_once(':').ok_or(ParseCredentialsError)?;
        let (gid, groups) = rest.split_once(':').unwrap_or((rest, ""));
        let groups = groups.split_terminator(',').map(id).collect::<Result<Vec<_>, _>>()?;
        if groups.len() > Self::GROUPS_MAX {
            return Err(ParseCredentialsError);
        }
        Ok(Self { uid: id(uid)?, gid: id(gid)?, groups })
    }
}

/// The error returned when parsing [`Credentials`] fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("invalid credentials: expected UID:GID, or UID:GID:GROUP,GROUP with at most 512 groups")]
pub struct ParseCredentialsError;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_round_trip_through_text() {
        for text in ["0:0", "1000:100:4", "7:8:9,4294967295"] {
            assert_eq!(text.parse::<Credentials>().unwrap().to_string(), text);
        }
        for text in ["", "1", "1:", "a:1", "1:1:,2", "-1:0", &format!("1:1:{}", "2,".repeat(513))] {
            assert_eq!(text.parse::<Credentials>(), Err(ParseCredentialsError), "{text:?}");
        }
    }

    #[test]
    fn squashing_maps_every_zero() {
        let squashed = |text: &str| text.parse::<Credentials>().unwrap().squashed().to_string();
        assert_eq!(squashed("0:0"), "65534:65534");
        assert_eq!(squashed("5:6:0,7"), "5:6:65534,7");
    }
}
