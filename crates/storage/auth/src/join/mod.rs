//! Joining a cluster with a one-time token.
//!
//! The token authenticates both sides: its CA pin identifies the cluster to the new node, and its secret authorizes
//! the node to have its key certified.

mod pinned;
mod presence;
pub(crate) mod token;
pub(crate) mod token_store;

pub use pinned::{PinnedError, fetch_authority};
pub use presence::{is_member_at, next_calling_node};
pub use token::{Token, TokenError, token_fingerprint};
pub use token_store::{Inviter, TokenStore, TokenStoreError};
