//! Users, groups, passwords and certificates: the `Accounts` and `Users` gRPC services, and the sign-in to the console.
//!
//! An `Account` joins the records of one name. A `LocalUser` is its identity in the file system, with a UID and groups. A `User`
//! is its role in the API, with its certificates and console password. docs/protocols/management.md says why they are two.
//!
//! A password's hash is distributed to the nodes as a secret before its record is committed. A crash in between leaves a secret
//! that nothing refers to, which the nodes delete.
//!
//! | module | responsibility |
//! | --- | --- |
//! | `handlers`, `users` | the `Accounts` and the `Users` service |
//! | `context` | the handles that they use |
//! | `account`, `catalog` | one account, and all the records that changes are based on |
//! | `ids`, `plan` | the choice of IDs, and the writes of each change; both are pure |
//! | `blocking` | the changes of the blocklist, and what a block leaves open; pure too |
//! | `roles` | the change of a role |
//! | `history` | which admins have given access to an account, and what the revocation of one ends |
//! | `access` | the list of every way in that a user has |
//! | `editor` | distributes secrets, commits, and waits for the effect |
//! | `listing` | the responses |
//! | `passwords` | hashes, one-time codes, the limit on failures, and the steps of a sign-in |

mod access;
mod account;
mod blocking;
mod catalog;
mod context;
mod editor;
mod handlers;
mod history;
mod ids;
mod listing;
mod passwords;
mod plan;
mod roles;
mod users;

pub use self::context::AccountContext;
pub use self::editor::Editor;
pub use self::handlers::AccountsService;
pub use self::passwords::{Passwords, PendingCode, SignInOutcome, SmbPassword, check_rules as check_password};
pub use self::users::{Invitation, certifiers};

/// A result whose error is a [`cluster::ClusterError`], unless it names another.
type Result<T, E = cluster::ClusterError> = std::result::Result<T, E>;
