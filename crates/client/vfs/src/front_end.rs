//! The three uses of a [`Vfs`](crate::Vfs), which differ in when a change becomes durable.

use types::LeaseMode;

/// The protocol front end that a [`Vfs`](crate::Vfs) serves. It fixes the durability contract for the life of the session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrontEnd {
    /// A user's mount, which takes directory leases up to the given mode. As on a local disk, a change made under an exclusive
    /// lease is durable only after an `fsync`. With shared leases only, the contract is that of [`Self::NfsServer`].
    Mount(LeaseMode),
    /// The mount beneath Samba, which must be connected to a node's own socket. It takes exclusive leases, but closing a file
    /// makes it durable, and [`Vfs::durably`](crate::Vfs::durably) does so for other changes. One commit can carry the changes
    /// of several users.
    SmbServer,
    /// A node's NFS gateway, which takes no leases. Writes are durable once they have been flushed, and all other changes when
    /// they return.
    NfsServer,
}

impl FrontEnd {
    /// Returns the strongest directory lease that the client requests, or `None` if it requests none.
    pub(crate) const fn strongest_lease(self) -> Option<LeaseMode> {
        match self {
            Self::Mount(mode) => Some(mode),
            Self::SmbServer => Some(LeaseMode::Exclusive),
            Self::NfsServer => None,
        }
    }
}
