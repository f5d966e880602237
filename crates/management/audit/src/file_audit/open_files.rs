//! Lists the files that clients have open. Those of mounts and NFSv4 clients are read from the replicated state. Those
//! of SMB clients are known only to each SMB server, so the nodes that run one are asked.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use cluster::leases::Holders;
use cluster::net::Traffic;
use control::optional;
use futures::future::join_all;
use namespace::{OpenHandle, SessionState, View};
use smb::SmbOpenFile;
use types::{Actor, Directory, Export, FileKind, Lin, Name, Node, Origin, Principal, Protocol, SessionId};
use wire::{actor_message, invalid_setting, v1};

use super::holders::{Holder, PEER_TIMEOUT, is_server_session, smb_servers};
use crate::{Context, Result};

/// The most files in one listing. Beyond that, the response is marked as truncated.
const FILES_MAX: usize = 10_000;
/// How many open handles or directory leases are read from the state at a time.
const PAGE: usize = 1024;

/// An inode, and a session that has it open, locked or leased.
type Hold = (Lin, SessionId);

/// Lists the open files at or beneath a normalized path, on all nodes.
pub async fn list(context: &Context, path: Bytes) -> Result<v1::ListOpenFilesResponse> {
    let state = &context.state;
    if !path.is_empty() {
        // A mount may have created the path without committing it yet, so make mounts commit their changes there first.
        Box::pin(state.flush_holders(Holders::OnPaths(vec![path.to_vec()]))).await?;
    }
    let read = || {
        let (path, replicated) = (path.clone(), state.clone());
        state.read(move |view| -> Result<_> {
            let sessions = Sessions::read(&view, replicated.directory(&view)?, resolve_unleased(&view, &path)?)?;
            Ok((sessions.files()?, smb_servers(&view)?))
        })
    };
    let (files, servers) = Box::pin(state.recalling(read)).await?;
    let nodes: BTreeMap<_, _> = servers.into_iter().map(|server| (server.node.id, server.node)).collect();
    let answers = join_all(nodes.values().map(|node| query(context, node, path.clone()))).await;
    let mut listing = v1::ListOpenFilesResponse { files, ..Default::default() };
    for (node, answer) in nodes.into_values().zip(answers) {
        match answer {
            Ok(answer) => {
                listing.truncated |= answer.truncated;
                listing.files.extend(answer.files);
            }
            Err(error) => {
                tracing::warn!(node = node.name, %error, "cannot list the open files of SMB clients");
                listing.unreachable_nodes.push(node.name);
            }
        }
    }
    Ok(sorted_and_limited(listing))
}

async fn query(context: &Context, node: &Node, path: Bytes) -> Result<v1::ListOpenFilesResponse> {
    if node.id == context.state.node {
        return Box::pin(list_local(context, path)).await;
    }
    let mut client = context.peers.channel(node, Traffic::Bulk)?.file_audit();
    let listing = client.list_open_files(v1::ListOpenFilesRequest { path, local: true });
    Ok(Box::pin(context.peers.call(node.id, PEER_TIMEOUT, listing)).await?)
}

/// Lists the files at or beneath a normalized path that clients of this node's SMB servers have open.
pub async fn list_local(context: &Context, path: Bytes) -> Result<v1::ListOpenFilesResponse> {
    let opened = Box::pin(context.smb.open_files()).await?;
    let state = context.state.clone();
    let read = move |view: View| -> Result<_> {
        let directory = state.directory(&view)?;
        let roots = share_roots(&view)?;
        let files = opened.into_iter().filter_map(|file| smb_file(file, &roots, &directory));
        let files = files.filter(|file| is_within(&file.path, &path)).collect();
        Ok(sorted_and_limited(v1::ListOpenFilesResponse { files, ..Default::default() }))
    };
    context.state.read_local(read).await
}

fn is_within(path: &[u8], top: &[u8]) -> bool {
    path.strip_prefix(top).is_some_and(|rest| rest.is_empty() || rest.starts_with(b"/"))
}

/// Sorts a listing by path and cuts it to [`FILES_MAX`] entries. Directory leases sort last, so that they are cut
/// before any open file is.
fn sorted_and_limited(mut listing: v1::ListOpenFilesResponse) -> v1::ListOpenFilesResponse {
    listing.files.sort_by_cached_key(|file| (file.mode == "lease", file.path.clone(), file.id.clone()));
    listing.truncated |= listing.files.len() > FILES_MAX;
    listing.files.truncate(FILES_MAX);
    listing
}

/// Returns the current path of each export's directory, by the export's name. Samba reports open files relative to
/// these.
fn share_roots(view: &View) -> Result<BTreeMap<String, Bytes>> {
    let mut roots = BTreeMap::new();
    for export in view.records::<Export>()? {
        let current = optional(view.directory_path(export.value.root))?.flatten();
        roots.insert(export.name, current.unwrap_or_else(|| export.value.path.into()));
    }
    Ok(roots)
}

fn smb_file(file: SmbOpenFile, roots: &BTreeMap<String, Bytes>, directory: &Directory) -> Option<v1::OpenFile> {
    let origin = Origin { protocol: Protocol::Smb, uid: Some(file.uid), address: file.address, is_verified: true };
    Some(v1::OpenFile {
        id: Holder::Smb { process: file.process, server: file.server }.to_string(),
        path: joined(roots.get(&file.share)?, &file.path),
        actor: Some(actor_message(&Actor { principal: None, origin }, directory)),
        mode: if file.is_writing { "write" } else { "read" }.to_owned(),
        locked: file.is_locked,
        label: format!("share {}", file.share),
    })
}

/// Joins a directory's path and a relative path. If the latter is empty or `.`, returns the directory's path.
fn joined(directory: &[u8], below: &[u8]) -> Bytes {
    match below {
        b"" | b"." => Bytes::copy_from_slice(directory),
        _ => [directory.strip_suffix(b"/").unwrap_or(directory), b"/", below].concat().into(),
    }
}

/// Resolves a path to its inode, without following symbolic links.
///
/// # Errors
/// `Leased` for a file in a directory that a mount has leased. The mount may have opened it without telling the
/// cluster, so the caller recalls the lease, which makes the mount commit its open handles, and tries again.
fn resolve_unleased(view: &View, path: &[u8]) -> Result<Lin> {
    let mut lin = Lin::ROOT;
    for name in types::path_components(path) {
        lin = view.lookup(lin, &Name::new(name.to_vec()).map_err(invalid_setting)?)?.lin;
    }
    if view.attributes(lin)?.kind != FileKind::Directory {
        view.check_unleased(lin)?;
    }
    Ok(lin)
}

/// Collects what the live sessions of mounts and NFSv4 clients have open at or beneath one inode. Its methods perform
/// blocking I/O.
struct Sessions<'a> {
    view: &'a View,
    /// The users and groups, for showing names in place of UIDs.
    directory: Arc<Directory>,
    /// The file or directory to which the listing is limited.
    top: Lin,
    live: BTreeMap<SessionId, SessionState>,
}

impl<'a> Sessions<'a> {
    fn read(view: &'a View, directory: Arc<Directory>, top: Lin) -> Result<Self> {
        let live = view.find_sessions(|session| !session.has_expired && !is_server_session(session))?;
        Ok(Self { view, directory, top, live: live.into_iter().map(|session| (session.id, session)).collect() })
    }

    /// Returns the open and the locked files, followed by the leased directories. It stops early only after it has more
    /// than [`FILES_MAX`], so the caller can tell that the list is incomplete.
    fn files(&self) -> Result<Vec<v1::OpenFile>> {
        let mut held: BTreeMap<Hold, Option<Actor>> = self.locked()?.into_iter().map(|hold| (hold, None)).collect();
        let mut page = self.view.open_handles(None, PAGE)?;
        while let Some(last) = page.last().map(|last| (last.lin, last.session)).filter(|_| held.len() <= FILES_MAX) {
            for OpenHandle { lin, session, actor } in page {
                if self.is_listed((lin, session))? {
                    held.insert((lin, session), actor);
                }
            }
            page = self.view.open_handles(Some(last), PAGE)?;
        }
        let opened = held.into_iter().map(|(hold, actor)| self.message(hold, actor, "open"));
        let leased = self.leased()?.into_iter().take(FILES_MAX + 1).map(|hold| self.message(hold, None, "lease"));
        opened.chain(leased).collect()
    }

    fn is_listed(&self, (lin, session): Hold) -> Result<bool> {
        if !self.live.contains_key(&session) {
            return Ok(false);
        }
        // A deleted file that is still open is beneath no directory, so it appears only in a listing of the root.
        Ok(self.top == Lin::ROOT || lin == self.top || optional(self.view.is_beneath(lin, self.top))? == Some(true))
    }

    fn is_locked(&self, (lin, session): Hold) -> Result<bool> {
        let locks = optional(self.view.locks(lin))?.unwrap_or_default();
        Ok(locks.iter().any(|lock| lock.held.session == session))
    }

    /// Returns the files on which a session holds a lock. They are looked up separately, because a session with a
    /// directory lease can lock a file without committing an open handle.
    fn locked(&self) -> Result<BTreeSet<Hold>> {
        let mut locked = BTreeSet::new();
        for session in self.live.values().filter(|session| session.locks > 0) {
            for lin in self.view.locked_by(session.id)? {
                let hold = (lin, session.id);
                if locked.len() <= FILES_MAX && self.is_listed(hold)? && self.is_locked(hold)? {
                    locked.insert(hold);
                }
            }
        }
        Ok(locked)
    }

    /// Returns the directories that sessions have leased, except those whose parent the same session has leased too. A
    /// session may have files open there that the cluster does not know of.
    fn leased(&self) -> Result<Vec<Hold>> {
        let mut leased = BTreeSet::new();
        let mut page = self.view.leases(Lin(0), PAGE)?;
        while let Some(last) = page.last().map(|lease| lease.directory) {
            for lease in page {
                if self.is_listed((lease.directory, lease.session))? {
                    leased.insert((lease.directory, lease.session));
                }
            }
            page = self.view.leases(last, PAGE)?;
        }
        let mut topmost = Vec::new();
        for &(lin, session) in &leased {
            if self.first_link(lin)?.is_none_or(|(parent, _)| !leased.contains(&(parent, session))) {
                topmost.push((lin, session));
            }
        }
        Ok(topmost)
    }

    fn first_link(&self, lin: Lin) -> Result<Option<(Lin, Name)>> {
        Ok(optional(self.view.links(lin))?.and_then(|links| links.into_iter().next()))
    }

    fn path(&self, lin: Lin) -> Result<Bytes> {
        let Some((parent, name)) = self.first_link(lin)? else {
            return Ok(if lin == Lin::ROOT { "/".into() } else { format!("<deleted inode {lin}>").into() });
        };
        let above = self.view.directory_path(parent)?.unwrap_or_else(|| format!("<inode {parent}>").into());
        Ok(joined(&above, name.as_bytes()))
    }

    fn message(&self, hold: Hold, opener: Option<Actor>, mode: &str) -> Result<v1::OpenFile> {
        let (lin, id) = hold;
        let session = self.live.get(&id);
        Ok(v1::OpenFile {
            id: Holder::Session(id).to_string(),
            path: self.path(lin)?,
            actor: opener.or_else(|| session.map(owner)).map(|actor| actor_message(&actor, &self.directory)),
            mode: mode.to_owned(),
            locked: self.is_locked(hold)?,
            label: session.map(|session| session.label.clone()).unwrap_or_default(),
        })
    }
}

/// Returns the owner and address of a session, for an entry that does not record which user opened the file.
fn owner(session: &SessionState) -> Actor {
    // Only the sessions of NFSv4 clients have an anonymous owner, because those clients present no certificate.
    let is_nfs = session.owner == Some(Principal::Anonymous);
    let protocol = if is_nfs { Protocol::Nfs } else { Protocol::Native };
    let address = session.address.as_ref().and_then(|address| address.parse().ok());
    let origin = Origin { protocol, uid: None, address, is_verified: false };
    Actor { principal: session.owner.clone().filter(|_| !is_nfs), origin }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_of_a_share_are_compared_by_whole_names() {
        let path = joined(b"/finance", b"2026/plan.xlsx");
        for (top, expected) in [("", true), ("/finance", true), ("/finance/2026/plan.xlsx", true), ("/fin", false)] {
            assert_eq!(is_within(&path, top.as_bytes()), expected, "{top}");
        }
        assert_eq!([joined(b"/", b"a"), joined(b"/", b"."), joined(b"/a", b"")], ["/a", "/", "/a"]);
    }
}
