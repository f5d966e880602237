//! The recovery kit, which is stored outside the cluster.

use std::str::FromStr;

use thiserror::Error;
use types::{RepositoryId, Site};

use super::hex_array::Hex;
use super::{PrivateKey, Secret};

const TITLE: &str = "Holdfast recovery kit, version 1";

/// Everything needed to restore without the cluster: site URL, repository ID and private key. Its text form can be
/// printed and typed back in.
#[derive(Clone, derive_more::Debug)]
#[debug("RecoveryKit({repository} at {url})")]
pub struct RecoveryKit {
    /// Site URL.
    pub url: String,
    /// Repository ID.
    pub repository: RepositoryId,
    /// Private data key.
    pub private: PrivateKey,
}

/// An error parsing a recovery kit.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum KitError {
    /// The title line is missing.
    #[error("not a recovery kit: the first line must be {TITLE:?}")]
    NotAKit,
    /// A line is missing or malformed.
    #[error("the recovery kit's {field:?} line is missing or malformed")]
    Line {
        /// The line's label.
        field: &'static str,
    },
    /// The checksum does not match, usually because of a typo.
    #[error("recovery kit checksum mismatch: compare the kit with the original for typos")]
    Checksum,
}

impl RecoveryKit {
    /// Returns the kit of a site, given its private key.
    pub fn of_site(record: &Site, private: PrivateKey) -> Self {
        Self { url: site::settings::to_kit_url(&record.url, &record.settings), repository: record.repository, private }
    }

    /// Returns whether the kit has the key to which the backups at a site are encrypted.
    pub fn opens(&self, record: &Site) -> bool {
        self.repository == record.repository && self.private.public() == record.data_key_public
    }

    /// Formats the kit. The text contains the private key and must never be logged.
    pub fn to_text(&self) -> String {
        let key = Hex(*self.private.expose()).to_string();
        let groups: Vec<&str> = key.as_bytes().chunks(8).filter_map(|group| std::str::from_utf8(group).ok()).collect();
        let (first, second) = groups.split_at(groups.len() / 2);
        format!(
            "{TITLE}\n\nAnyone with this key can read all backups in the repository. Keep it away from the cluster.\n\n\
             repository url: {}\nrepository id:  {}\nprivate key:    {}\n                {}\nchecksum:       {}\n",
            self.url,
            self.repository,
            first.join(" "),
            second.join(" "),
            self.checksum()
        )
    }

    fn checksum(&self) -> Hex<4> {
        let mut hasher = blake3::Hasher::new_derive_key("holdfast recovery kit checksum v1");
        hasher.update(self.private.expose()).update(self.repository.0.as_bytes()).update(self.url.as_bytes());
        let mut checksum = [0; 4];
        hasher.finalize_xof().fill(&mut checksum);
        Hex(checksum)
    }
}

impl FromStr for RecoveryKit {
    type Err = KitError;

    fn from_str(text: &str) -> Result<Self, KitError> {
        if text.trim_start().lines().next().map(str::trim) != Some(TITLE) {
            return Err(KitError::NotAKit);
        }
        let line = |field: &'static str| value(text, field).ok_or(KitError::Line { field });
        let repository = line("repository id")?.parse().map_err(|_| KitError::Line { field: "repository id" })?;
        let key = Hex::parse(&digits(&line("private key")?));
        let private = PrivateKey::new(Secret::new(key.ok_or(KitError::Line { field: "private key" })?.0));
        let checksum = Hex::parse(&digits(&line("checksum")?));
        let kit = Self { url: line("repository url")?, repository, private };
        let checksum = checksum.ok_or(KitError::Line { field: "checksum" })?;
        if checksum == kit.checksum() { Ok(kit) } else { Err(KitError::Checksum) }
    }
}

/// Returns the text after a field's colon, joined with any continuation lines (those without a colon).
fn value(text: &str, field: &str) -> Option<String> {
    let mut lines = text.lines().skip_while(|line| line.split(':').next().map(str::trim) != Some(field));
    let (_, first) = lines.next()?.split_once(':')?;
    let more = lines.take_while(|line| !line.contains(':') && !line.trim().is_empty());
    Some(std::iter::once(first).chain(more).map(str::trim).collect::<Vec<_>>().join(" "))
}

/// Normalizes typed hex digits by dropping whitespace and lowercasing.
fn digits(text: &str) -> String {
    text.split_whitespace().collect::<String>().to_lowercase()
}

#[cfg(test)]
mod tests {
    use runtime::Seed;

    use super::*;

    fn example() -> RecoveryKit {
        let seed = Seed::fixed(1);
        let private = PrivateKey::new(Secret::random(&seed));
        RecoveryKit { url: "file:///srv/backup".into(), repository: RepositoryId(seed.uuid()), private }
    }

    #[test]
    fn text_round_trips_with_any_whitespace() {
        let kit = example();
        let text = kit.to_text();
        for typed in [text.clone(), text.replace('\n', "\r\n"), format!("\n{text}\n"), text.replace("  ", " ")] {
            let read: RecoveryKit = typed.parse().unwrap();
            assert_eq!((read.url.as_str(), read.repository), (kit.url.as_str(), kit.repository));
            assert_eq!(read.private.expose(), kit.private.expose());
        }
    }

    #[test]
    fn detects_mistyped_digit() {
        let text = example().to_text();
        let start = text.find("private key:").unwrap() + 16;
        for (place, digit) in text.char_indices().skip(start).filter(|(_, digit)| digit.is_ascii_hexdigit()) {
            let other = if digit == '0' { '1' } else { '0' };
            let mistyped: String =
                text.char_indices().map(|(at, kept)| if at == place { other } else { kept }).collect();
            assert!(mistyped.parse::<RecoveryKit>().is_err(), "{place}");
        }
    }

    #[test]
    fn reports_reason_for_invalid_kit() {
        assert_eq!("".parse::<RecoveryKit>().unwrap_err(), KitError::NotAKit);
        let text = example().to_text();
        let without_key = text.replace("private key", "key");
        assert_eq!(without_key.parse::<RecoveryKit>().unwrap_err(), KitError::Line { field: "private key" });
        let elsewhere = text.replace("/srv/backup", "/srv/other");
        assert_eq!(elsewhere.parse::<RecoveryKit>().unwrap_err(), KitError::Checksum);
    }
}
