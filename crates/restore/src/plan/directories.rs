//! The selected directories: where each is in the target. They are kept in memory, some 100 bytes each.

use std::collections::BTreeMap;

use types::{Lin, Name};

use crate::RelativePath;

/// The deepest path that is believed: a longer one can only come from damaged tables.
const DEPTH_MAX: usize = 1 << 16;

/// Why a directory has no place in the target: the tables are damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Adrift {
    /// No directory from which the selection goes down is above it.
    Nowhere,
    /// It lies below itself.
    Circle,
}

impl Adrift {
    /// What is wrong with what is in the directory.
    pub const fn what(self) -> &'static str {
        match self {
            Self::Nowhere => "its directory is missing",
            Self::Circle => "its directory lies below itself",
        }
    }
}

/// The selected directories.
#[derive(Clone, Debug, Default)]
pub struct Directories {
    parents: BTreeMap<Lin, (Lin, Name)>,
    top: Option<Lin>,
}

impl Directories {
    /// Begins with the directory that becomes the target. Without one, the entries of `/` go there.
    #[must_use]
    pub const fn new(top: Option<Lin>) -> Self {
        Self { parents: BTreeMap::new(), top }
    }

    /// Adds a directory by its name in another one. Whether it was not known before.
    pub fn add(&mut self, lin: Lin, parent: Lin, name: Name) -> bool {
        self.parents.insert(lin, (parent, name)).is_none() && self.top != Some(lin)
    }

    /// Whether the directory is selected.
    #[must_use]
    pub fn contains(&self, lin: Lin) -> bool {
        self.parents.contains_key(&lin) || self.top == Some(lin)
    }

    /// How many there are.
    #[must_use]
    pub fn len(&self) -> usize {
        self.all().count()
    }

    /// The directories.
    pub fn all(&self) -> impl Iterator<Item = Lin> {
        let top = self.top.iter().filter(|lin| !self.parents.contains_key(lin));
        self.parents.keys().chain(top).copied()
    }

    /// Where a directory is in the target.
    ///
    /// # Errors
    /// [`Adrift`]: it has no place there.
    pub fn path(&self, lin: Lin) -> Result<RelativePath, Adrift> {
        let mut names = Vec::new();
        let mut at = lin;
        while let Some((parent, name)) = self.parents.get(&at) {
            if names.len() >= DEPTH_MAX {
                return Err(Adrift::Circle);
            }
            names.push(name);
            at = *parent;
        }
        if at != self.top.unwrap_or(Lin::ROOT) {
            return Err(Adrift::Nowhere);
        }
        Ok(names.iter().rev().fold(RelativePath::root(), |path, name| path.join(name)))
    }

    /// All directories with their paths, each after the one that it lies in.
    #[must_use]
    pub fn paths(&self) -> Vec<(RelativePath, Lin)> {
        let mut paths: Vec<_> = self.all().filter_map(|lin| Some((self.path(lin).ok()?, lin))).collect();
        paths.sort_unstable();
        paths
    }

    /// The directories that have no place, by their names alone, and why.
    pub fn adrift(&self) -> impl Iterator<Item = (RelativePath, Adrift)> {
        self.parents.iter().filter_map(|(lin, (_, name))| {
            let adrift = self.path(*lin).err()?;
            Some((RelativePath::root().join(name), adrift))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> Name {
        Name::new(text.to_owned()).unwrap()
    }

    #[test]
    fn paths_go_up_to_where_the_selection_begins() {
        let mut directories = Directories::new(Some(Lin(2)));
        directories.add(Lin(5), Lin(4), name("c"));
        directories.add(Lin(4), Lin(2), name("b"));
        directories.add(Lin(9), Lin(8), name("elsewhere"));
        assert_eq!(directories.path(Lin(5)).unwrap(), RelativePath::parse(b"b/c").unwrap());
        assert_eq!(directories.path(Lin(9)), Err(Adrift::Nowhere));
        let lins: Vec<_> = directories.paths().into_iter().map(|(_, lin)| lin).collect();
        assert_eq!(lins, [Lin(2), Lin(4), Lin(5)]);
    }

    #[test]
    fn a_directory_below_itself_is_found_out() {
        let mut directories = Directories::default();
        directories.add(Lin(5), Lin(6), name("a"));
        directories.add(Lin(6), Lin(5), name("b"));
        assert_eq!(directories.path(Lin(5)), Err(Adrift::Circle));
        assert_eq!((directories.paths().len(), directories.adrift().count()), (0, 2));
    }
}
