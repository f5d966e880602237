//! Resolves the destination of a copy or move as `cp` and `mv` do: into it if it is a directory, else to that name.

use bytes::Bytes;
use client::{Client, ClientError, FilePath, LastLink};
use types::{ErrorKind, FileKind, Lin, Name};

use crate::{CliError, Result};

/// A parent directory and an entry name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location {
    pub parent: Lin,
    pub name: Name,
}

/// A resolved destination argument.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Destination {
    /// An existing directory. Sources keep their names.
    Into(Lin),
    /// A name that is unused or is not a directory, with its full path.
    Named(Location, FilePath),
}

impl Destination {
    pub async fn find(client: &Client, path: &FilePath) -> Result<Self> {
        match client.resolve(path, LastLink::Follow, None).await {
            Ok(found) if found.kind == FileKind::Directory => return Ok(Self::Into(found.lin)),
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error.into()),
            _ => {}
        }
        Ok(Self::Named(Location::find(client, path).await?, path.clone()))
    }

    /// Returns the location for a source of type `kind` named `source_name`. Sources without a name, such as `/` or
    /// `..`, need a named destination.
    pub fn locate(&self, source_name: Option<&[u8]>, kind: FileKind) -> Result<Location> {
        match self {
            Self::Named(location, path) => {
                path.check_new(kind)?;
                Ok(location.clone())
            }
            Self::Into(parent) => {
                let missing = || CliError::usage("the source has no name: specify the full destination path");
                let source_name = source_name.ok_or_else(missing)?;
                let name = Name::new(Bytes::copy_from_slice(source_name));
                let name = name.map_err(CliError::usage)?;
                Ok(Location { parent: *parent, name })
            }
        }
    }

    /// Returns the directory that gets the new entries.
    pub const fn parent(&self) -> Lin {
        match self {
            Self::Into(parent) | Self::Named(Location { parent, .. }, _) => *parent,
        }
    }

    /// Fails if there are several sources and the destination is not a directory.
    pub fn check_count(&self, sources: usize) -> Result<()> {
        match self {
            Self::Named(location, _) if sources > 1 => {
                Err(CliError::usage(format!("{} is not a directory, but several sources were given", location.name)))
            }
            _ => Ok(()),
        }
    }
}

impl Location {
    pub async fn find(client: &Client, path: &FilePath) -> Result<Self, ClientError> {
        let (parent, name) = client.resolve_parent(path).await?;
        Ok(Self { parent: parent.lin, name })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trailing_slash_is_accepted_only_for_directories() {
        let location = Location { parent: Lin::ROOT, name: Name::new("inbox").unwrap() };
        let named = |path: &'static str| Destination::Named(location.clone(), FilePath::new(path).unwrap());
        assert_eq!(named("/inbox").locate(Some(b"a"), FileKind::File).unwrap(), location);
        assert_eq!(named("/inbox/").locate(Some(b"a"), FileKind::Directory).unwrap(), location);
        let error = named("/inbox/").locate(Some(b"a"), FileKind::File).unwrap_err();
        assert!(error.to_string().starts_with("/inbox/: no such directory"), "{error}");
    }
}
