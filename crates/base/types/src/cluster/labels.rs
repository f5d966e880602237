//! Node labels, and the constraints that select nodes by them.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::Record;
use crate::named::named_enum;

/// A grade of reliability and performance. A better grade compares as greater.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, derive_more::Display,
)]
pub enum Rank {
    /// No guarantees.
    #[default]
    C,
    /// Standard.
    B,
    /// The best.
    A,
}

/// The text is not a [`Rank`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid rank {0:?}: expected A, B or C")]
pub struct ParseRankError(String);

impl FromStr for Rank {
    type Err = ParseRankError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "A" | "a" => Ok(Self::A),
            "B" | "b" => Ok(Self::B),
            "C" | "c" => Ok(Self::C),
            _ => Err(ParseRankError(text.to_owned())),
        }
    }
}

named_enum! {
    /// The kind of device that a volume is on.
    #[serde(rename_all = "lowercase")]
    DiskClass {
        /// A solid-state drive.
        Ssd = "ssd",
        /// A hard disk.
        Hdd = "hdd",
    }
}

/// The text is not a [`DiskClass`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid disk class: expected ssd or hdd")]
pub struct ParseDiskClassError;

impl FromStr for DiskClass {
    type Err = ParseDiskClassError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::from_name(&text.to_ascii_lowercase()).ok_or(ParseDiskClassError)
    }
}

/// What an administrator has declared about a node. The record's name is the node ID.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Labels {
    /// Who operates the node; empty if unknown.
    pub organization: String,
    /// Its failure domain, such as a city or a building; empty if unknown.
    pub location: String,
    /// The rank that placement rules compare with.
    pub rank: Rank,
    /// The class of the building that houses it.
    pub building: Rank,
    /// The class of its power supply.
    pub power: Rank,
}

impl Record for Labels {
    const KIND: &'static str = "node labels";
}

impl fmt::Display for Labels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "rank {}", self.rank)?;
        let names = [("location", &self.location), ("organization", &self.organization)];
        names.iter().filter(|(_, name)| !name.is_empty()).try_for_each(|(what, name)| write!(f, ", {what} {name}"))
    }
}

/// The text cannot name an organization or a location.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid label {0:?}: use 1 to 63 bytes, without commas, control characters or surrounding spaces")]
pub struct InvalidLabel(String);

impl Labels {
    /// Checks the name of an organization or a location.
    ///
    /// # Errors
    /// The name is empty or too long, or could not be written in a comma-separated list.
    pub fn check_name(name: &str) -> Result<(), InvalidLabel> {
        let is_valid = (1..=63).contains(&name.len())
            && name.trim() == name
            && !name.contains(|character: char| character == ',' || character.is_control());
        if is_valid { Ok(()) } else { Err(InvalidLabel(name.to_owned())) }
    }

    /// Checks the organization and the location.
    pub fn check(&self) -> Result<(), InvalidLabel> {
        let mut names = [&self.organization, &self.location].into_iter().filter(|name| !name.is_empty());
        names.try_for_each(|name| Self::check_name(name))
    }
}

/// The nodes on which data may be stored. The default allows all nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Constraint {
    /// The lowest allowed rank.
    pub rank: Rank,
    /// The allowed locations; empty allows all.
    pub locations: BTreeSet<String>,
    /// The allowed organizations; empty allows all.
    pub organizations: BTreeSet<String>,
    /// The longest allowed round trip between any two replicas of a block, in microseconds; see [`crate::Distances`].
    pub max_distance_us: Option<u64>,
    /// The class of the disks to use on those nodes. Unlike the other fields, it gives way if redundancy needs another disk.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub class: Option<DiskClass>,
}

impl Constraint {
    /// Returns whether a node with these labels may store the data. Distances and classes are checked separately.
    pub fn admits(&self, labels: &Labels) -> bool {
        let allows = |allowed: &BTreeSet<String>, name: &String| allowed.is_empty() || allowed.contains(name);
        labels.rank >= self.rank
            && allows(&self.locations, &labels.location)
            && allows(&self.organizations, &labels.organization)
    }

    /// Returns whether every set of disks satisfies the constraint.
    pub fn allows_all(&self) -> bool {
        *self == Self::default()
    }
}

impl fmt::Display for Constraint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |what: &str, names: &BTreeSet<String>| {
            (!names.is_empty()).then(|| format!("{what} {}", Vec::from_iter(names.iter().cloned()).join(",")))
        };
        let distance = |micros| format!("max distance {:?}", std::time::Duration::from_micros(micros));
        let parts = [
            (self.rank > Rank::C).then(|| format!("rank {}", self.rank)),
            list("locations", &self.locations),
            list("organizations", &self.organizations),
            self.max_distance_us.map(distance),
            self.class.map(|class| format!("class {class}")),
        ];
        let parts: Vec<String> = parts.into_iter().flatten().collect();
        if parts.is_empty() { f.write_str("any node") } else { f.write_str(&parts.join("; ")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn constraint_admits_equal_or_better_rank_in_allowed_places() {
        let constraint = Constraint { rank: Rank::B, locations: ["tokyo".to_owned()].into(), ..Constraint::default() };
        let node = |rank, location: &str| Labels { rank, location: location.to_owned(), ..Labels::default() };
        assert!(constraint.admits(&node(Rank::A, "tokyo")) && constraint.admits(&node(Rank::B, "tokyo")));
        assert!(!constraint.admits(&node(Rank::C, "tokyo")) && !constraint.admits(&node(Rank::A, "")));
        assert!(Constraint::default().admits(&Labels::default()));
        assert_eq!(constraint.to_string(), "rank B; locations tokyo");
    }
}
