//! What only the mounts of a file server do: durable changes, Windows ACLs, the group and mode of new files, and other
//! spellings of names.

use std::collections::BTreeSet;
use std::ffi::OsStr;

use bytes::Bytes;
use fuser::INodeNo;
use icu_normalizer::{ComposingNormalizerBorrowed, DecomposingNormalizerBorrowed};
use rustix::io::Errno;
use types::{AttributeChanges, Credentials, FileKind, Name, Permissions, XattrMode};
use vfs::{NewFile, Node, Relay, Requester, Result, View, WINDOWS_ACL};

use super::State;
use super::call::Process;
use super::inodes::Stale;

/// Samba's `glusterfs_fuse` module reads this extended attribute of a directory, with a name appended, to learn the case in which
/// that is stored. Samba would otherwise read the whole directory whenever it misses a name, as it does before every creation.
const REAL_NAME_PREFIX: &str = "glusterfs.get_real_filename:";

/// Samba creates everything writable for all, and relies on the Windows ACL. A default ACL overrides this umask.
const UMASK: u32 = 0o002;
/// Macs send these characters, which Windows forbids, as U+F020 and its successors.
const RESERVED: &str = "\"*:<>?\\|";
/// The characters that Samba's `catia:mappings` produce. It passes all others on as the client sent them.
const MAPPED: &str = "\":<>\\|";
/// How the extended attribute of a named stream ends.
const STREAM_SUFFIX: &str = ":$DATA";
/// Samba 4.22 creates a directory under such a name, and renames it once it has its ACL and attributes.
const TEMPORARY_DIRECTORY_PREFIX: &[u8] = b".::TMPNAME:D:";

impl State {
    /// Runs a change of a name, or of the attributes of `target`. A file server [waits for its commit](vfs::Vfs::durably).
    pub(super) async fn change<T>(
        &self,
        target: Option<Node>,
        change: impl Future<Output = Result<T>> + Unpin,
    ) -> Result<T> {
        if self.is_for_server { self.vfs.durably(target, change).await } else { change.await }
    }

    pub(super) fn note_transfer(&self, bytes: usize) {
        self.clients.iter().for_each(|clients| clients.note_transfer(bytes));
    }

    pub(super) fn is_temporary_directory(&self, name: &Name) -> bool {
        self.is_for_server && name.as_bytes().starts_with(TEMPORARY_DIRECTORY_PREFIX)
    }

    pub(super) fn with_umask(&self, new: NewFile) -> NewFile {
        let is_masked = self.is_for_server && new.target.is_empty();
        if is_masked { NewFile { umask: new.umask | UMASK, ..new } } else { new }
    }

    /// Samba gives each new file its creator's primary group, which would undo a set-group-ID directory and evade the group's
    /// quota. Drops that part of a `chown`, and returns whether nothing else is left.
    pub(super) async fn keep_group(&self, node: Node, changes: &mut AttributeChanges, caller: Process) -> Result<bool> {
        if !self.is_for_server || changes.gid != Some(caller.gid) {
            return Ok(false);
        }
        let owner = self.vfs.stat(node).await?.attributes.uid;
        changes.gid = None;
        changes.uid = changes.uid.filter(|uid| *uid != owner);
        Ok(*changes == AttributeChanges::default())
    }

    /// Refuses a change that a file server makes by its own authority, unless the access lists let its client write. The server
    /// has checked nothing but the inode's ACL.
    pub(super) async fn check_server_change(&self, ino: INodeNo) -> Result<()> {
        self.check_client(self.node(ino)?, Permissions::WRITE).await
    }

    /// Checks the access lists for the client, if any, on whose behalf a file server acts by its own authority.
    async fn check_client(&self, node: Node, wanted: Permissions) -> Result<()> {
        let relay = Requester::current().and_then(|requester| requester.relay).filter(|relay| !relay.is_confined);
        let Some(relay @ Relay { uid: Some(uid), .. }) = relay else { return Ok(()) };
        let Some(export) = self.export.clone() else { return Ok(()) };
        let credentials = self.groups.of_account(uid);
        let client = Requester { export, credentials, relay: Some(Relay { is_confined: true, ..relay }), caller: None };
        client.scope(Box::pin(self.vfs.check_limit(node, wanted))).await
    }

    /// Samba decides by this ACL alone who is told of the changes in a directory. So a directory appears closed to a client
    /// that an access list refuses. After an error, Samba would go by the mode.
    async fn windows_acl(&self, node: Node) -> Result<Bytes> {
        let is_closed = node.view == View::Head
            && self.vfs.stat(node).await?.attributes.kind == FileKind::Directory
            && self.check_client(node, Permissions::EXECUTE).await.is_err_and(|error| error.0 == Errno::ACCESS);
        if is_closed { self.vfs.closed_windows_acl() } else { self.vfs.windows_acl(node).await }
    }

    pub(super) async fn find_xattr(&self, node: Node, name: Bytes) -> Result<Option<Bytes>> {
        if self.is_for_server && name == WINDOWS_ACL {
            return Box::pin(self.windows_acl(node)).await.map(Some);
        }
        let name = self.stored_xattr_name(node, name).await?;
        self.vfs.shown_xattr(node, &name).await
    }

    pub(super) async fn set_xattr(
        &self,
        ino: INodeNo,
        name: Bytes,
        value: Bytes,
        mode: XattrMode,
        by: &Credentials,
    ) -> Result<()> {
        let node = self.node(ino)?;
        self.check_server_change(ino).await?;
        if self.is_for_server && name == WINDOWS_ACL {
            let result = self.change(Some(node), Box::pin(self.vfs.set_windows_acl(node, value))).await;
            // The kernel caches the mode and the POSIX ACLs.
            self.invalidate(ino, Stale::Attributes).await;
            return result;
        }
        let name = self.stored_xattr_name(node, name).await?;
        self.change(Some(node), self.vfs.set_xattr(node, name, value, mode, by)).await
    }

    /// Returns the attribute that holds a named stream, which may have been stored as a Mac spells it.
    pub(super) async fn stored_xattr_name(&self, node: Node, name: Bytes) -> Result<Bytes> {
        let Some(other) = private_use_stream(&name).filter(|_| self.is_for_server) else { return Ok(name) };
        Ok(if Box::pin(self.vfs.find_xattr(node, &other)).await?.is_some() { other } else { name })
    }

    /// Returns the other spellings under which an entry is looked for.
    pub(super) fn other_spellings(&self, name: &Name) -> Vec<Name> {
        let text = str::from_utf8(name.as_bytes()).ok().filter(|_| self.is_for_server);
        let spellings = text.map(other_spellings).unwrap_or_default();
        spellings.into_iter().filter_map(|spelling| Name::new(Bytes::from(spelling)).ok()).collect()
    }

    /// Returns the spelling of a name that exists in a directory. That is the name itself if it does, or if none does.
    pub(super) async fn stored_name(&self, parent: Node, name: &Name) -> Result<Name> {
        let others = self.other_spellings(name);
        if others.is_empty() {
            return Ok(name.clone());
        }
        for spelling in [name.clone()].into_iter().chain(others) {
            match self.vfs.lookup(parent, &spelling).await {
                Err(error) if error.0 == Errno::NOENT => {}
                result => return result.map(|_| spelling),
            }
        }
        Ok(name.clone())
    }

    /// Returns the name that a request for an extended attribute asks about, if it has the [`REAL_NAME_PREFIX`].
    pub(super) fn asked_name(&self, attribute: &OsStr) -> Option<String> {
        attribute.to_str()?.strip_prefix(REAL_NAME_PREFIX).filter(|_| self.is_for_server).map(str::to_owned)
    }

    /// Returns the stored name as a C string. `EOPNOTSUPP` makes Samba read the directory; it takes any other error for absence.
    pub(super) async fn real_name(&self, directory: INodeNo, name: &str) -> Result<Vec<u8>> {
        // `catia` does not translate its substitutes in this request.
        if name.contains(|letter| ('\u{f020}'..='\u{f027}').contains(&letter)) {
            return Err(Errno::OPNOTSUPP.into());
        }
        match self.vfs.find_ignoring_case(self.node(directory)?, name).await {
            Ok(None) => Err(Errno::NODATA.into()),
            // Beyond ASCII, Samba pairs fewer letters than Unicode does, so it must decide itself.
            Ok(Some(found)) if found.as_bytes().eq_ignore_ascii_case(name.as_bytes()) => {
                Ok([found.as_bytes(), b"\0"].concat())
            }
            _ => Err(Errno::OPNOTSUPP.into()),
        }
    }
}

/// Clients send composed characters (NFC), and Macs have stored decomposed ones (NFD) through other protocols.
fn other_spellings(name: &str) -> BTreeSet<String> {
    let composed = ComposingNormalizerBorrowed::new_nfc().normalize(name);
    let decomposed = DecomposingNormalizerBorrowed::new_nfd().normalize(name);
    // Release 0.2.0 stored a name as Macs send it.
    let private_use = |form: &str| form.chars().map(private_use_letter).collect();
    let forms = [name, &*composed, &*decomposed].into_iter();
    forms.flat_map(|form| [form.to_owned(), private_use(form)]).filter(|spelling| spelling != name).collect()
}

fn private_use_letter(letter: char) -> char {
    let offset = if letter < ' ' { Some(letter as usize) } else { RESERVED.find(letter).map(|index| 0x20 + index) };
    offset.and_then(|offset| char::from_u32(0xf000 + offset as u32)).unwrap_or(letter)
}

/// Returns the name under which release 0.2.0 stored the attribute of a named stream, if that is a different one.
fn private_use_stream(name: &[u8]) -> Option<Bytes> {
    let stream = str::from_utf8(name).ok()?.strip_suffix(STREAM_SUFFIX)?;
    let restore = |letter: char| if MAPPED.contains(letter) { private_use_letter(letter) } else { letter };
    let stored: String = stream.chars().map(restore).collect();
    (stored != stream).then(|| Bytes::from(stored + STREAM_SUFFIX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_have_normalized_and_private_use_spellings() {
        let of = |name| Vec::from_iter(other_spellings(name));
        assert!(of("report.txt").is_empty());
        assert_eq!(of("caf\u{e9}"), ["cafe\u{301}"]);
        assert_eq!(of("cafe\u{301}"), ["caf\u{e9}"]);
        assert_eq!(of("11:05|\r"), ["11\u{f022}05\u{f027}\u{f00d}"]);
        assert_eq!(of("\u{e9}?"), ["e\u{301}?", "e\u{301}\u{f025}", "\u{e9}\u{f025}"]);
    }

    #[test]
    fn streams_are_found_under_their_private_use_names() {
        let attribute = |stream: &str| Bytes::from(format!("user.DosStream.{stream}:$DATA"));
        for (asked, stored) in [
            ("com.apple.metadata:_kMDItemUserTags", "com.apple.metadata\u{f022}_kMDItemUserTags"),
            ("\":<>\\|", "\u{f020}\u{f022}\u{f023}\u{f024}\u{f026}\u{f027}"),
            ("\u{5}a:*?\u{f025}", "\u{5}a\u{f022}*?\u{f025}"),
        ] {
            assert_eq!(private_use_stream(&attribute(asked)), Some(attribute(stored)));
        }
        assert_eq!(private_use_stream(&attribute("\u{5}SummaryInformation")), None);
        assert_eq!(private_use_stream(b"user.a:b"), None);
    }
}
