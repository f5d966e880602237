//! The roles of a cluster that shares a repository with another one, as a pure state machine (docs/standby.md#roles).
//!
//! [`Role::after`] is the table of transitions, and every change of role goes through it. Its callers check what depends on
//! the outside world, such as credentials, and store the result: a standby in its job, and other clusters as a [`ClusterRole`].

mod refusal;

use serde::{Deserialize, Serialize};
use types::{ClusterId, ClusterRole};

pub use self::refusal::{COMMANDS, Command, Refusal};

/// What a cluster is to its repositories.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// It is writable, and backs up to its sites. A new cluster has this role.
    #[default]
    Primary,
    /// It is writable, but was promoted without adopting its sites.
    Detached,
    /// It collects the changes that mounts have buffered, and grants no leases.
    Demoting,
    /// An administrator has made it read-only. It still runs backups.
    Demoted,
    /// It is read-only, because it has found that a standby was promoted.
    Superseded(Takeover),
    /// A new standby makes its first copy.
    Copying,
    /// A former primary serves its own files read-only, until it has reached a recovery point of the new primary.
    Returning,
    /// A standby serves a recovery point, and applies the later ones.
    Following,
    /// A standby has fenced the primary. It applies the last changes, and adopts the repository.
    Promoting(Promotion),
    /// A standby becomes writable with the files that it serves, without contacting any site.
    Detaching {
        /// See [`Promotion::new_authority`].
        new_authority: bool,
    },
    /// A standby prepares a test.
    StartingTest,
    /// A standby accepts changes that it will discard, and does not follow.
    Testing,
    /// A standby discards the changes of a test.
    EndingTest {
        /// The next role: following, promoting or detaching.
        then: Box<Role>,
    },
}

/// The promotion of another cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Takeover {
    /// The name of the site at which it was found.
    pub site: String,
    /// The cluster that now owns that site's repository.
    pub owner: ClusterId,
}

/// The options of a promotion that adopts the repository.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promotion {
    /// The fingerprint of the credentials that may write. Only a node that has them continues the promotion.
    pub grant: [u8; 32],
    /// Whether to give up the changes that cannot be applied.
    pub is_forced: bool,
    /// Whether to leave out the primary's certificates, passwords and other secrets.
    pub new_authority: bool,
}

/// A cause of a change of role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// `cluster follow` on an empty cluster or a standby.
    Follow,
    /// `cluster follow` on a former primary.
    Return,
    /// `cluster promote --test`.
    Test,
    /// `cluster promote`.
    Promote(Promotion),
    /// `cluster promote --no-adopt`.
    Detach {
        /// See [`Promotion::new_authority`].
        new_authority: bool,
    },
    /// `cluster demote`.
    Demote,
    /// `site adopt`.
    Adopt,
    /// `job cancel` for the job of a standby.
    Cancel,
    /// The cluster has found that another one was promoted.
    Supersede(Takeover),
    /// The work of a transitional role is complete.
    Done,
}

impl Role {
    /// Returns the role that `event` leads to, or a refusal that advises the commands which this role accepts.
    ///
    /// A repeated promotion replaces the credentials, and keeps the options of the earlier requests.
    pub fn after(&self, event: &Event) -> Result<Self, Refusal> {
        use Event::{Adopt, Cancel, Demote, Detach, Done, Follow, Promote, Return, Supersede, Test};
        use Role::{Copying, Demoted, Demoting, Detached, Detaching, EndingTest, Following, Primary};
        use Role::{Promoting, Returning, StartingTest, Superseded, Testing};

        let new_authority =
            matches!(event, Promote(Promotion { new_authority: true, .. }) | Detach { new_authority: true });
        let refusal = || Refusal { new_authority, ..Refusal::of(self.clone()) };
        let end_test = |then: &Self| Ok(EndingTest { then: Box::new(then.after(event).map_err(|_| refusal())?) });
        Ok(match (self, event) {
            (Primary | Detached, Adopt) => Primary,
            (Primary | Demoting, Demote) => Demoting,
            (Demoting, Done) | (Demoted, Demote) => Demoted,
            (Primary | Detached | Demoting | Demoted, Supersede(takeover)) => Superseded(takeover.clone()),
            (Demoting | Demoted, Promote(Promotion { is_forced: false, .. })) => Primary,
            (Demoting | Demoted | Superseded(_), Promote(Promotion { is_forced: true, .. }) | Detach { .. }) => {
                Detached
            }

            (Primary | Copying, Follow) => Copying,
            (Primary | Detached | Demoting | Demoted | Superseded(_), Return) | (Returning, Follow) => Returning,
            (Copying | Returning, Done) | (Following, Follow) | (Promoting(_), Supersede(_)) => Following,
            (Copying, Cancel) | (Promoting(_), Done) => Primary,
            (Following, Promote(promotion)) => Promoting(*promotion),
            (Promoting(earlier), Promote(later)) => Promoting(Promotion {
                grant: later.grant,
                is_forced: earlier.is_forced || later.is_forced,
                new_authority: earlier.new_authority || later.new_authority,
            }),
            (Returning | Following | Promoting(_) | Detaching { .. }, Detach { new_authority }) => {
                Detaching { new_authority: *new_authority || self.has_new_authority() }
            }
            (Detaching { .. }, Done) => Detached,

            (Following | StartingTest, Test) => StartingTest,
            (StartingTest, Done) | (Testing, Test) => Testing,
            (StartingTest | Testing, Follow | Promote(_) | Detach { .. }) => return end_test(&Following),
            (EndingTest { then }, Follow | Promote(_) | Detach { .. }) => return end_test(then),
            (EndingTest { then }, Done) => (**then).clone(),
            _ => return Err(refusal()),
        })
    }

    /// Returns the role that the cluster has once all transitional roles have done their work.
    pub fn settled(&self) -> Self {
        self.after(&Event::Done).map_or_else(|_| self.clone(), |next| next.settled())
    }

    /// Returns the promotion with adoption that has been requested, even if a test has to end first.
    pub fn promotion(&self) -> Option<Promotion> {
        match self {
            Self::Promoting(promotion) => Some(*promotion),
            Self::EndingTest { then } => then.promotion(),
            _ => None,
        }
    }

    /// Returns whether a promotion of either kind has been requested with `--new-authority`.
    pub fn has_new_authority(&self) -> bool {
        match self {
            Self::Promoting(Promotion { new_authority, .. }) | Self::Detaching { new_authority } => *new_authority,
            Self::EndingTest { then } => then.has_new_authority(),
            _ => false,
        }
    }

    /// Returns the record that stores this role. A writable cluster has none, and a standby's job holds its own.
    pub fn record(self) -> Option<ClusterRole> {
        match self {
            Self::Demoting => Some(ClusterRole::Demoting),
            Self::Demoted => Some(ClusterRole::Demoted),
            Self::Superseded(Takeover { site, owner }) => Some(ClusterRole::Superseded { site, owner }),
            _ => None,
        }
    }
}

/// The record does not tell the roles of a standby apart: only its job does.
impl From<Option<ClusterRole>> for Role {
    fn from(record: Option<ClusterRole>) -> Self {
        match record {
            None => Self::Primary,
            Some(ClusterRole::Standby { .. }) => Self::Following,
            Some(ClusterRole::Testing { .. }) => Self::Testing,
            Some(ClusterRole::Demoting) => Self::Demoting,
            Some(ClusterRole::Demoted) => Self::Demoted,
            Some(ClusterRole::Superseded { site, owner }) => Self::Superseded(Takeover { site, owner }),
        }
    }
}
