//! Applies the access lists to what is answered from caches or logged (docs/protocols/storage-cluster.md#access-lists).
//!
//! The cluster tells a client the lowest limit that a user has anywhere in an export. Within that limit only ACLs decide, which
//! the client can check by itself. It leaves everything else to the cluster.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use client::ClientError;
use rustix::io::Errno;
use tokio::time::Instant;
use types::{Acl, Change, Credentials, Grant, Permissions};
use wire::{Requester, v1};

use crate::{CACHE_TTL, Node, Result, Vfs};

/// The most users whose limits are cached. On overflow they are all dropped.
const LIMITS_MAX: usize = 4096;

/// What a client knows of one version of the access lists.
#[derive(Default)]
pub struct KnownLists {
    version: u64,
    is_enforced: bool,
    aliases: BTreeMap<u32, Vec<Grant>>,
    limits: HashMap<Visitor, Limit>,
}

/// A user in an export.
#[derive(PartialEq, Eq, Hash)]
struct Visitor {
    export: String,
    credentials: Credentials,
}

#[derive(Clone, Copy)]
struct Limit {
    permissions: Permissions,
    has_nested_lists: bool,
    /// Memberships change and directories move without a new version.
    expires: Instant,
}

impl KnownLists {
    /// Makes the next request of each user ask for its limit.
    pub fn forget_limits(&mut self) {
        self.limits.clear();
    }
}

impl Vfs {
    /// Fetches the current access lists. A mount otherwise learns of a change within about a second.
    ///
    /// # Errors
    /// The cluster is unreachable.
    pub async fn refresh_access_lists(&self) -> Result<(), ClientError> {
        Box::pin(self.resolve_access(v1::ResolveAccessRequest::default())).await.map(drop)
    }

    /// Fetches the access lists if `version` is newer than the known one.
    pub(crate) async fn learn_access_version(&self, version: u64) -> Result<(), ClientError> {
        let known = self.access_lists.lock().version;
        if version > known { self.refresh_access_lists().await } else { Ok(()) }
    }

    /// Asks the cluster on behalf of the current task, and caches the answer. Returns the limit for the request's inode.
    async fn resolve_access(&self, request: v1::ResolveAccessRequest) -> Result<Permissions, ClientError> {
        let visitor = self.credentials().map(|who| self.visitor(who));
        let known_version = self.access_lists.lock().version;
        let response = self.client.resolve_access(v1::ResolveAccessRequest { known_version, ..request }).await?;
        let mut known = self.access_lists.lock();
        if response.version > known.version {
            let decode =
                |alias: &v1::AccessListAlias| Acl::decode(&alias.acl).map(|acl| (alias.gid, acl.grants(acl.mode())));
            let aliases = response.aliases.iter().filter_map(decode).collect();
            let v1::ResolveAccessResponse { version, is_enforced, .. } = response;
            *known = KnownLists { version, is_enforced, aliases, limits: HashMap::new() };
        }
        if let Some(visitor) = visitor.filter(|_| response.version == known.version) {
            if known.limits.len() >= LIMITS_MAX {
                known.limits.clear();
            }
            let permissions = Permissions::of_bits(response.export_limit);
            let expires = self.clock.now() + CACHE_TTL;
            known.limits.insert(visitor, Limit { permissions, has_nested_lists: response.has_nested_lists, expires });
        }
        Ok(Permissions::of_bits(response.inode_limit))
    }

    fn visitor(&self, credentials: Credentials) -> Visitor {
        let export = self.export().map(str::to_owned).or_else(|| Some(Requester::confining()?.export));
        Visitor { export: export.unwrap_or_default(), credentials }
    }

    /// Returns whether no list is enforced, or the user's limit is cached and passes `test`.
    fn has_limit(&self, who: &Credentials, test: impl FnOnce(&Limit) -> bool) -> bool {
        let known = self.access_lists.lock();
        !known.is_enforced || known.limits.get(&self.visitor(who.clone())).is_some_and(test)
    }

    /// Returns whether the lists are known to give a user `wanted` throughout the export.
    pub(crate) fn is_known_as_listed(&self, who: &Credentials, wanted: Permissions) -> bool {
        self.has_limit(who, |limit| limit.permissions.contains(wanted))
    }

    /// Returns whether the lists give `wanted` throughout the export to `who`, which must be the current task's user.
    pub async fn is_listed(&self, who: &Credentials, wanted: Permissions) -> bool {
        if !self.has_limit(who, |limit| self.clock.now() < limit.expires) {
            let request = v1::ResolveAccessRequest { may_lag: true, ..Default::default() };
            if Box::pin(self.resolve_access(request)).await.is_err() {
                return false;
            }
        }
        self.is_known_as_listed(who, wanted)
    }

    /// Returns whether the lists are certain to permit a change.
    pub(crate) fn lists_permit(&self, who: &Credentials, change: &Change) -> bool {
        let may_cross = match change {
            Change::Unlock { .. } => return true,
            Change::Link { .. } => true,
            Change::Rename(rename) => rename.from_parent != rename.to_parent,
            _ => false,
        };
        self.has_limit(who, |limit| limit.permissions == Permissions::ALL && !(may_cross && limit.has_nested_lists))
    }

    /// Checks what the front end cannot see in an inode's ACL: the access lists and, in a snapshot, today's permissions.
    ///
    /// # Errors
    /// `EACCES`.
    pub async fn check_limit(&self, node: Node, wanted: Permissions) -> Result<()> {
        let Some(who) = self.credentials() else { return Ok(()) };
        let snapshot = node.snapshot().map(|id| id.0);
        if snapshot.is_none() {
            // A change of a list waits only for the SMB servers and the holders of leases.
            let is_current =
                self.is_smb_server() || self.leases().is_some_and(|local| local.tree.covered(node.lin).is_some());
            let is_enforced = self.access_lists.lock().is_enforced;
            if !is_enforced || (is_current && self.is_listed(&who, wanted).await) {
                return Ok(());
            }
            Box::pin(self.drain_changes_to(node.lin)).await?;
        }
        let request = v1::ResolveAccessRequest { lin: Some(node.lin.0), snapshot, ..Default::default() };
        if Box::pin(self.resolve_access(request)).await?.contains(wanted) { Ok(()) } else { Err(Errno::ACCESS.into()) }
    }

    /// Replaces the alias in a stored ACL by the entries of its list.
    pub(crate) fn expand(&self, acl: Acl) -> Acl {
        let known = self.access_lists.lock();
        acl.expanded(|alias| known.aliases.get(&alias).map(Vec::as_slice))
    }

    /// Like [`Self::find_xattr`], but returns ACLs as a front end must check and show them: with their aliases expanded.
    ///
    /// # Errors
    /// `ESTALE` if the inode has been deleted.
    pub async fn shown_xattr(&self, node: Node, name: &[u8]) -> Result<Option<Bytes>> {
        let value = self.find_xattr(node, name).await?;
        let acl = value.as_deref().filter(|_| name == Acl::ACCESS || name == Acl::DEFAULT).and_then(Acl::decode);
        Ok(acl.map(|acl| self.expand(acl).encode()).or(value))
    }

    /// Returns an ACL as it is stored.
    pub(crate) async fn stored_acl(&self, node: Node, name: &[u8]) -> Result<Option<Acl>> {
        Ok(self.find_xattr(node, name).await?.and_then(|value| Acl::decode(&value)))
    }

    /// Returns what to store for an ACL that a program sets; see [`Acl::keeping_alias`].
    pub(crate) async fn keep_alias(&self, node: Node, name: &[u8], new: Acl) -> Result<Acl> {
        if new.is_minimal() {
            return Ok(new);
        }
        let Some(stored) = self.stored_acl(node, name).await? else { return Ok(new) };
        Ok(new.keeping_alias(&stored, &self.expand(stored.clone())))
    }
}
