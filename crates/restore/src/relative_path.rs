//! Paths relative to the restore target.

use std::fmt;

use bytes::{BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};
use types::{Name, NameError};

/// A path relative to the target directory. The target itself is the empty path.
///
/// Components are valid [`Name`]s, never `.` or `..`, so a malicious repository cannot escape the target.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RelativePath(Bytes);

impl RelativePath {
    /// Returns the target's root.
    pub const fn root() -> Self {
        Self(Bytes::new())
    }

    /// Parses an absolute or relative path, ignoring leading, trailing and repeated slashes.
    ///
    /// # Errors
    /// [`NameError`] if a component is not a valid name.
    pub fn parse(path: &[u8]) -> Result<Self, NameError> {
        path.split(|&byte| byte == b'/').filter(|part| !part.is_empty()).try_fold(Self::root(), |path, part| {
            let name = Name::new(Bytes::copy_from_slice(part))?;
            Ok(path.join(&name))
        })
    }

    /// Appends a component.
    pub fn join(&self, name: &Name) -> Self {
        if self.0.is_empty() {
            return Self(name.to_bytes());
        }
        let mut joined = BytesMut::with_capacity(self.0.len() + 1 + name.as_bytes().len());
        joined.put_slice(&self.0);
        joined.put_u8(b'/');
        joined.put_slice(name.as_bytes());
        Self(joined.freeze())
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
        self.0.split(|&byte| byte == b'/').filter(|part| !part.is_empty())
    }

    /// Returns this path relative to `from`, or `None` unless `from` is a proper ancestor.
    pub fn below(&self, from: &Self) -> Option<Self> {
        match from.as_bytes() {
            [] => (!self.0.is_empty()).then(|| self.clone()),
            from => {
                let rest = self.as_bytes().strip_prefix(from)?.strip_prefix(b"/")?;
                Some(Self(self.0.slice_ref(rest)))
            }
        }
    }

    /// Returns the bytes of the path, without a leading slash.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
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
    fn rejects_paths_that_escape_target() {
        for outside in [&b"../x"[..], b"a/../../x", b"a/./b", b"a\0b"] {
            assert!(RelativePath::parse(outside).is_err(), "{outside:?}");
        }
    }
}
