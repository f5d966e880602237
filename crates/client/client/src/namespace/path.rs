//! Path parsing and resolution.

use std::collections::VecDeque;

use bytes::Bytes;
use types::{Attributes, ErrorKind, FileKind, Lin, Name, SnapshotId};

use crate::error::{LINKS_MAX, PATH_LENGTH_MAX};
use crate::{Client, ClientError, Parts, PathError, Result};

/// The maximum number of names per lookup RPC.
const NAMES_MAX: usize = 1024;

/// A path from the root of the file system, as bytes.
///
/// The leading `/` is optional. Empty and `.` components are ignored, except that a trailing one requires the path to
/// name a directory.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{}", printable(&self.bytes))]
pub struct FilePath {
    bytes: Bytes,
    steps: Vec<Step>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    Down(Name),
    Up,
    /// A trailing `/` or `/.`, which requires a directory.
    Stay,
}

/// How to treat a symbolic link in the final component.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastLink {
    /// Resolve to its target.
    Follow,
    /// Resolve to the link itself.
    Keep,
}

impl FilePath {
    /// Parses a path.
    ///
    /// # Errors
    /// Fails if the path is empty or too long, or a component is not a valid name.
    pub fn new(bytes: impl Into<Bytes>) -> Result<Self, PathError> {
        let bytes = bytes.into();
        if bytes.is_empty() {
            return Err(PathError::Empty);
        }
        if bytes.len() > PATH_LENGTH_MAX {
            let begin = printable(bytes.get(..64).unwrap_or_default());
            return Err(PathError::TooLong { begin, length: bytes.len() });
        }
        let steps = steps(&bytes)?;
        Ok(Self { bytes, steps })
    }

    /// Returns the path `/`.
    pub const fn root() -> Self {
        Self { bytes: Bytes::from_static(b"/"), steps: Vec::new() }
    }

    /// Returns the path as it was given.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns the path with `name` appended.
    pub fn join(&self, name: &Name) -> Self {
        let mut bytes = self.bytes.to_vec();
        if bytes.last() != Some(&b'/') {
            bytes.push(b'/');
        }
        bytes.extend_from_slice(name.as_bytes());
        let mut steps = self.components().to_vec();
        steps.push(Step::Down(name.clone()));
        Self { bytes: bytes.into(), steps }
    }

    /// Checks that a file of this type can be created at the path.
    ///
    /// # Errors
    /// [`PathError::NoDirectory`] if the path ends in `/` and `kind` is not a directory.
    pub fn check_new(&self, kind: FileKind) -> Result<(), PathError> {
        match self.has_trailing_slash() && kind != FileKind::Directory {
            true => Err(PathError::NoDirectory { path: self.to_string() }),
            false => Ok(()),
        }
    }

    pub(crate) fn has_trailing_slash(&self) -> bool {
        self.steps.last() == Some(&Step::Stay)
    }

    /// Returns the steps without a trailing [`Step::Stay`].
    fn components(&self) -> &[Step] {
        self.steps.strip_suffix(&[Step::Stay]).unwrap_or(&self.steps)
    }

    /// Returns the final name, or `None` if the path is the root or ends in `..`.
    pub fn last(&self) -> Option<&Name> {
        if let Some(Step::Down(name)) = self.components().last() { Some(name) } else { None }
    }

    /// Returns each ancestor below the root, followed by the path itself.
    pub fn prefixes(&self) -> Vec<Self> {
        let components = self.components();
        let prefix = |length| Self::from_steps(components.iter().take(length).cloned().collect());
        (1..=components.len()).map(prefix).collect()
    }

    /// Returns the path with a leading `/` and without empty or `.` components.
    pub fn absolute(&self) -> Self {
        self.prefixes().pop().unwrap_or_else(Self::root)
    }

    fn from_steps(steps: Vec<Step>) -> Self {
        let mut bytes = Vec::new();
        for step in &steps {
            bytes.push(b'/');
            match step {
                Step::Down(name) => bytes.extend_from_slice(name.as_bytes()),
                Step::Up => bytes.extend_from_slice(b".."),
                Step::Stay => {}
            }
        }
        Self { bytes: bytes.into(), steps }
    }

    fn parent(&self) -> Result<(Self, Name), PathError> {
        let Some((Step::Down(name), above)) = self.components().split_last() else {
            return Err(PathError::Root { path: self.to_string() });
        };
        Ok((Self { bytes: self.bytes.clone(), steps: above.to_vec() }, name.clone()))
    }
}

/// Formats a name or path for a terminal, escaping it if it has control or bidirectional characters, or is not UTF-8.
pub fn printable(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.chars().any(types::is_deceptive) => text.to_owned(),
        _ => bytes.escape_ascii().to_string(),
    }
}

fn steps(bytes: &[u8]) -> Result<Vec<Step>, PathError> {
    let mut steps = Vec::new();
    let bad = |source| PathError::Name { path: printable(bytes), source };
    for part in bytes.split(|&byte| byte == b'/') {
        match part {
            b"" | b"." => {}
            b".." => steps.push(Step::Up),
            _ => steps.push(Step::Down(Name::new(part.to_vec()).map_err(bad)?)),
        }
    }
    // The root and `..` are always directories, so only a name needs the check.
    let last_part = bytes.rsplit(|&byte| byte == b'/').next();
    if matches!(last_part, Some(b"" | b".")) && matches!(steps.last(), Some(Step::Down(_))) {
        steps.push(Step::Stay);
    }
    Ok(steps)
}

impl Client {
    /// Resolves a path to its inode's attributes.
    ///
    /// # Errors
    /// Returns a [`PathError`] if the path cannot be resolved, or the error of a failed RPC.
    pub async fn resolve(&self, path: &FilePath, last: LastLink, snapshot: Option<SnapshotId>) -> Result<Attributes> {
        let root = self.describe(self.root_directory(), Parts::default(), snapshot).await?.attributes;
        let mut walk = Walk::new(path, root);
        while let Some(link) = walk.next(self, last, snapshot).await? {
            let target = self.describe(link.lin, Parts::default(), snapshot).await?.target;
            walk.follow(&target)?;
        }
        walk.current().cloned()
    }

    /// Resolves a path's parent directory, and returns it with the final name, which need not exist.
    ///
    /// # Errors
    /// As for [`Client::resolve`], and [`PathError::Root`] if there is no final name.
    pub async fn resolve_parent(&self, path: &FilePath) -> Result<(Attributes, Name)> {
        let (parent, name) = path.parent()?;
        let attributes = self.resolve(&parent, LastLink::Follow, None).await?;
        if attributes.kind != FileKind::Directory {
            let name = parent.last().map(Name::to_string).unwrap_or_default();
            return Err(PathError::NotDirectory { path: path.to_string(), name }.into());
        }
        Ok((attributes, name))
    }

    /// Resolves a path without following a final symbolic link, as `rename(2)` and `unlink(2)` do. Returns the parent
    /// directory, the name and the inode's attributes.
    ///
    /// # Errors
    /// As for [`Client::resolve_parent`]. Also fails if the entry does not exist, or has a trailing `/` and is not a
    /// directory.
    pub async fn resolve_entry(&self, path: &FilePath) -> Result<(Lin, Name, Attributes)> {
        let (Attributes { lin: parent, .. }, name) = self.resolve_parent(path).await?;
        let found = self.find_entry(parent, &name, None).await?;
        let missing = || PathError::NotFound { path: path.to_string(), missing: name.to_string() };
        let found = found.ok_or_else(missing)?;
        if path.has_trailing_slash() && found.kind != FileKind::Directory {
            return Err(PathError::NotDirectory { path: path.to_string(), name: name.to_string() }.into());
        }
        Ok((parent, name, found))
    }
}

/// The state of a path resolution.
struct Walk<'a> {
    path: &'a FilePath,
    /// The inodes from the root to the current position.
    stack: Vec<Attributes>,
    /// The last name resolved.
    name: Option<Name>,
    pending: VecDeque<Step>,
    links: usize,
}

impl<'a> Walk<'a> {
    fn new(path: &'a FilePath, root: Attributes) -> Self {
        Self { path, stack: vec![root], name: None, pending: path.steps.iter().cloned().collect(), links: 0 }
    }

    /// Resolves components until it reaches the end or a symbolic link to follow, which it returns.
    async fn next(
        &mut self,
        client: &Client,
        last: LastLink,
        snapshot: Option<SnapshotId>,
    ) -> Result<Option<Attributes>> {
        while !self.pending.is_empty() {
            if self.step_locally()? {
                continue;
            }
            let names = self.next_names();
            let current = self.current()?.lin;
            let steps = match client.lookup(current, &names, snapshot).await {
                Err(ClientError::Rejected { failure, .. }) if failure.kind == ErrorKind::NotFound => {
                    return Err(self.not_found(failure.fields.get("name").cloned().unwrap_or_default()));
                }
                steps => steps?,
            };
            // The first result is the starting directory.
            for attributes in steps.into_iter().skip(1) {
                if let Some(Step::Down(name)) = self.pending.pop_front() {
                    self.name = Some(name);
                }
                let is_last = self.pending.is_empty();
                if attributes.kind == FileKind::Symlink && !(is_last && last == LastLink::Keep) {
                    return Ok(Some(attributes));
                }
                self.stack.push(attributes);
            }
            if self.current()?.lin == current {
                return Err(self.not_found(names.first().map(Name::to_string).unwrap_or_default()));
            }
        }
        Ok(None)
    }

    /// Consumes the next step if it needs no lookup. Every step requires a directory (POSIX.1, section 4.13).
    fn step_locally(&mut self) -> Result<bool> {
        if self.current()?.kind != FileKind::Directory {
            let name = self.name.as_ref().map(Name::to_string).unwrap_or_default();
            return Err(PathError::NotDirectory { path: self.path.to_string(), name }.into());
        }
        match self.pending.front() {
            // The root is its own parent.
            Some(Step::Up) if self.stack.len() > 1 => drop(self.stack.pop()),
            Some(Step::Up | Step::Stay) => {}
            Some(Step::Down(_)) | None => return Ok(false),
        }
        self.pending.pop_front();
        Ok(true)
    }

    /// Prepends a symbolic link's target to the remaining steps.
    fn follow(&mut self, target: &[u8]) -> Result<()> {
        self.links += 1;
        if self.links > LINKS_MAX {
            return Err(PathError::TooManyLinks { path: self.path.to_string() }.into());
        }
        if target.first() == Some(&b'/') {
            self.stack.truncate(1);
        }
        for step in steps(target)?.into_iter().rev() {
            self.pending.push_front(step);
        }
        Ok(())
    }

    /// Returns the next consecutive names, up to the limit of one RPC.
    fn next_names(&self) -> Vec<Name> {
        let names = self.pending.iter().map_while(|step| match step {
            Step::Down(name) => Some(name.clone()),
            Step::Up | Step::Stay => None,
        });
        names.take(NAMES_MAX).collect()
    }

    fn current(&self) -> Result<&Attributes> {
        self.stack.last().ok_or_else(|| self.not_found(String::new()))
    }

    fn not_found(&self, missing: String) -> ClientError {
        PathError::NotFound { path: self.path.to_string(), missing }.into()
    }
}

#[cfg(test)]
mod tests {
    use types::NameError;

    use super::*;

    fn names(path: &str) -> Vec<String> {
        let path = FilePath::new(path.to_owned()).unwrap();
        path.steps
            .iter()
            .map(|step| match step {
                Step::Down(name) => String::from_utf8(name.as_bytes().to_vec()).unwrap(),
                Step::Up => "..".to_owned(),
                Step::Stay => ".".to_owned(),
            })
            .collect()
    }

    fn attributes(kind: FileKind) -> Attributes {
        Attributes {
            lin: Lin::ROOT,
            kind,
            mode: 0o755,
            uid: 0,
            gid: 0,
            nlink: 2,
            size: 0,
            allocated: 0,
            atime: types::Timestamp::default(),
            mtime: types::Timestamp::default(),
            ctime: types::Timestamp::default(),
            revision: types::Revision(0),
            xattrs: 0,
        }
    }

    #[test]
    fn printable_escapes_control_characters() {
        assert_eq!(printable("caf\u{e9} \"x\"".as_bytes()), "caf\u{e9} \"x\"");
        assert_eq!(printable(b"\x1b[31mred\n"), "\\x1b[31mred\\n");
        assert_eq!(printable("\u{9b}31m".as_bytes()), "\\xc2\\x9b31m", "C1 control characters too");
    }

    #[test]
    fn path_splits_into_components() {
        assert_eq!(names("/a//b/./c"), ["a", "b", "c"]);
        assert_eq!(names("a/../b"), ["a", "..", "b"]);
        assert!(names("/").is_empty());
        assert_eq!(FilePath::new("").unwrap_err().kind(), ErrorKind::NotFound, "POSIX has no empty path");
    }

    #[test]
    fn trailing_slash_or_dot_requires_directory() {
        for path in ["a/b/", "/a/b//", "a//b/.", "/a/b/././"] {
            assert_eq!(names(path), ["a", "b", "."], "{path}");
            let path = FilePath::new(path).unwrap();
            assert_eq!(path.last(), Some(&Name::new("b").unwrap()));
            assert_eq!((path.absolute().to_string(), path.prefixes().len()), ("/a/b".to_owned(), 2));
            assert_eq!(names(&path.join(&Name::new("c").unwrap()).to_string()), ["a", "b", "c"]);
            assert!(matches!(path.check_new(FileKind::File), Err(PathError::NoDirectory { .. })));
            assert_eq!(path.check_new(FileKind::Directory), Ok(()));
        }
        assert_eq!((names("a/../"), names("/./")), (vec!["a".to_owned(), "..".to_owned()], Vec::new()));
        assert_eq!(FilePath::new("a/b").unwrap().check_new(FileKind::File), Ok(()));
    }

    #[test]
    fn parent_and_trailing_slash_steps_require_directory() {
        for path in ["/name/..", "/name/../x", "/name/", "/name/."] {
            let path = FilePath::new(path).unwrap();
            for (kind, is_directory) in [(FileKind::Directory, true), (FileKind::File, false)] {
                let mut walk = Walk::new(&path, attributes(FileKind::Directory));
                assert!(!walk.step_locally().unwrap(), "a name needs a lookup");
                walk.pending.pop_front();
                walk.stack.push(attributes(kind));
                let stepped = walk.step_locally();
                assert_eq!(matches!(stepped, Ok(true)), is_directory, "{path}: {stepped:?}");
                let rejected = matches!(stepped, Err(ClientError::Path(PathError::NotDirectory { .. })));
                assert_eq!(rejected, !is_directory, "{path}: {stepped:?}");
            }
        }
    }

    #[test]
    fn prefixes_end_with_the_path_itself() {
        let prefixes = FilePath::new("a//b/../c").unwrap().prefixes();
        assert_eq!(
            prefixes.iter().map(FilePath::to_string).collect::<Vec<_>>(),
            ["/a", "/a/b", "/a/b/..", "/a/b/../c"]
        );
        assert!(FilePath::new("/").unwrap().prefixes().is_empty());
    }

    #[test]
    fn root_has_no_parent_or_name() {
        let root = FilePath::new("/").unwrap();
        assert!(matches!(root.parent(), Err(PathError::Root { .. })));
        assert_eq!(root.last(), None);
    }

    #[test]
    fn overlong_component_is_rejected() {
        let error = FilePath::new(vec![b'a'; 300]).unwrap_err();
        assert!(matches!(error, PathError::Name { source: NameError::TooLong { length: 300 }, .. }));
    }

    #[test]
    fn path_length_is_limited_and_lookups_are_batched() {
        let longest = FilePath::new("d/".repeat(2048)).unwrap();
        let mut walk = Walk::new(&longest, attributes(FileKind::Directory));
        assert_eq!(walk.next_names().len(), 1024);
        walk.pending.drain(..1024);
        assert_eq!(walk.next_names().len(), 1024);
        let error = FilePath::new("d/".repeat(2048) + "d").unwrap_err();
        assert_eq!((error.code().as_str(), error.kind()), ("path_too_long", ErrorKind::InvalidRequest));
        assert!(error.to_string().contains("4097 bytes"), "{error}");
    }

    #[test]
    fn non_utf8_paths_are_escaped() {
        assert_eq!(FilePath::new(&b"/\xff"[..]).unwrap().to_string(), "/\\xff");
        assert_eq!(FilePath::new("/caf\u{e9}").unwrap().to_string(), "/caf\u{e9}");
    }
}
