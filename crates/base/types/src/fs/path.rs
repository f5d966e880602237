//! Normalized paths, and the one place where a path is split at its slashes.

use std::borrow::Borrow;
use std::fmt;

use bytes::{BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use crate::{Name, NameError};

/// Splits a path at its slashes, ignoring leading, trailing and repeated ones. The components may be `.`, `..` or invalid.
pub fn path_components(path: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    path.split(|&byte| byte == b'/').filter(|component| !component.is_empty())
}

/// Returns whether two paths without `.` or `..` are equal, or one is below the other.
pub fn paths_overlap(first: &[u8], second: &[u8]) -> bool {
    path_components(first).zip(path_components(second)).all(|(first, second)| first == second)
}

/// Returns whether `path` is `directory` or lies below it, comparing whole components. It does not resolve `.` or `..`.
pub fn path_is_within(path: &[u8], directory: &[u8]) -> bool {
    let mut components = path_components(path);
    path_components(directory).all(|name| components.next() == Some(name))
}

/// A path below a root, such as that of the file system, a share link or a restore. The root itself is the empty path.
///
/// Components are valid [`Name`]s, never `.` or `..`, so a path from a client or a repository cannot escape the root.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RelativePath(Bytes);

impl RelativePath {
    /// Returns the root.
    pub const fn root() -> Self {
        Self(Bytes::new())
    }

    /// Parses an absolute or relative path, ignoring leading, trailing and repeated slashes.
    pub fn parse(path: &[u8]) -> Result<Self, NameError> {
        path_components(path).map(|component| Name::new(Bytes::copy_from_slice(component))).collect()
    }

    /// Returns whether `path` is absolute, has only valid names, and has no superfluous slash.
    pub fn is_normalized(path: &[u8]) -> bool {
        Self::parse(path).is_ok_and(|parsed| parsed.absolute() == path)
    }

    /// Returns whether this is the root.
    pub const fn is_root(&self) -> bool {
        self.0.is_empty()
    }

    /// Appends a component.
    pub fn join(&self, name: &Name) -> Self {
        if self.0.is_empty() {
            return Self(name.to_bytes());
        }
        Self([self.as_bytes(), name.as_bytes()].join(&b'/').into())
    }

    /// Appends a path.
    pub fn concat(&self, rest: &Self) -> Self {
        match (self.as_bytes(), rest.as_bytes()) {
            ([], _) => rest.clone(),
            (_, []) => self.clone(),
            (first, rest) => Self([first, rest].join(&b'/').into()),
        }
    }

    /// Returns the bytes of the path with a leading slash.
    pub fn absolute(&self) -> Vec<u8> {
        [b"/", self.as_bytes()].concat()
    }

    /// Splits the path into parent and final component. Returns `None` for the root.
    pub fn split(&self) -> Option<(Self, &[u8])> {
        if self.0.is_empty() {
            return None;
        }
        let slash = self.0.iter().rposition(|&byte| byte == b'/');
        let parent = slash.map_or_else(Bytes::new, |slash| self.0.slice(..slash));
        let name = slash.map_or(&self.0[..], |slash| self.0.get(slash + 1..).unwrap_or_default());
        Some((Self(parent), name))
    }

    /// Returns the components, from the root down.
    pub fn components(&self) -> impl Iterator<Item = &[u8]> {
        path_components(&self.0)
    }

    /// Returns the components as names, from the root down.
    pub fn names(&self) -> Vec<Name> {
        // Only a path that was decoded from corrupt bytes could have an invalid one.
        self.components().map_while(|component| Name::new(self.0.slice_ref(component)).ok()).collect()
    }

    /// Returns this path relative to `from`, or `None` unless `from` is a proper ancestor.
    pub fn below(&self, from: &Self) -> Option<Self> {
        match from.as_bytes() {
            [] => (!self.0.is_empty()).then(|| self.clone()),
            from => Some(Self(self.0.slice_ref(self.as_bytes().strip_prefix(from)?.strip_prefix(b"/")?))),
        }
    }

    /// Returns the bytes of the path, without a leading slash.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl<N: Borrow<Name>> FromIterator<N> for RelativePath {
    fn from_iter<I: IntoIterator<Item = N>>(names: I) -> Self {
        let mut path = BytesMut::new();
        for name in names {
            if !path.is_empty() {
                path.put_u8(b'/');
            }
            path.put_slice(name.borrow().as_bytes());
        }
        Self(path.freeze())
    }
}

/// Escapes control characters, which a terminal would interpret.
impl fmt::Display for RelativePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match String::from_utf8_lossy(&self.0) {
            text if text.contains(char::is_control) => write!(f, "/{}", self.0.escape_ascii()),
            text => write!(f, "/{text}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_split_and_join() {
        let path = RelativePath::parse(b"/a//b\xff/c/").unwrap();
        assert_eq!(path.as_bytes(), b"a/b\xff/c");
        assert_eq!(path.components().collect::<Vec<_>>(), [&b"a"[..], b"b\xff", b"c"]);
        let (parent, name) = path.split().unwrap();
        assert_eq!((parent.as_bytes(), name), (&b"a/b\xff"[..], &b"c"[..]));
        assert_eq!(parent.join(&Name::new("c").unwrap()), path);
        let (root, name) =
            RelativePath::parse(b"x").unwrap().split().map(|(root, name)| (root, name.to_vec())).unwrap();
        assert_eq!((root, name), (RelativePath::root(), b"x".to_vec()));
        assert!(RelativePath::root().split().is_none());
    }

    #[test]
    fn below_requires_proper_ancestor() {
        let path = |text: &str| RelativePath::parse(text.as_bytes()).unwrap();
        assert_eq!(path("/data/projects").below(&RelativePath::root()), Some(path("data/projects")));
        assert_eq!(path("/data/projects").below(&path("/data")), Some(path("projects")));
        for (path, from) in [("/data/projects", "/dat"), ("/data", "/data/projects"), ("/data", "/data"), ("/", "/")]
            .map(|(one, other)| (path(one), path(other)))
        {
            assert_eq!(path.below(&from), None, "{path} from {from}");
        }
    }

    #[test]
    fn names_rebuild_the_path() {
        for text in ["/", "/a", "/a/b"] {
            assert_eq!(
                RelativePath::from_iter(RelativePath::parse(text.as_bytes()).unwrap().names()).absolute(),
                text.as_bytes()
            );
        }
    }

    #[test]
    fn normalized_path_has_one_spelling() {
        assert!(["/", "/a", "/a/..b"].iter().all(|path| RelativePath::is_normalized(path.as_bytes())));
        for path in ["", "a", "//", "/a/", "/a//b", "/./a", "/a/.."] {
            assert!(!RelativePath::is_normalized(path.as_bytes()), "{path}");
        }
    }

    #[test]
    fn path_overlaps_its_ancestors_and_descendants() {
        let overlaps = ["/", "/a", "/a/b/c", "/a/bc", "/b"].map(|other| paths_overlap(b"/a/b", other.as_bytes()));
        assert_eq!(overlaps, [true, true, true, false, false]);
    }

    #[test]
    fn path_is_within_itself_and_its_ancestors() {
        let results =
            ["/", "/a", "/a//b/", "/a/b/c", "/a/bc", "/b"].map(|other| path_is_within(b"/a/b", other.as_bytes()));
        assert_eq!(results, [true, true, true, false, false, false]);
        assert!(!path_is_within(b"/finance", b"/fin"));
    }

    #[test]
    fn rejects_paths_that_escape_the_root() {
        for outside in [&b"../x"[..], b"a/../../x", b"a/./b", b"a\0b"] {
            assert!(RelativePath::parse(outside).is_err(), "{outside:?}");
        }
    }
}
