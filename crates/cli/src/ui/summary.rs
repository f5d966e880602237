//! The summary printed by `fs put`, `fs get` and `restore`.

use restore::Warnings;
use serde_json::{Map, Value};

use crate::ui::text;

/// Counts of copied items.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Copied {
    pub files: u64,
    pub directories: u64,
    pub symlinks: u64,
    /// Pipes, sockets and devices.
    pub specials: u64,
    /// Hard links, excluding the first name of each file.
    pub links: u64,
    pub bytes: u64,
}

impl Copied {
    /// Adds the counts of `other`.
    pub const fn add(&mut self, other: Self) {
        self.files += other.files;
        self.directories += other.directories;
        self.symlinks += other.symlinks;
        self.specials += other.specials;
        self.links += other.links;
        self.bytes += other.bytes;
    }

    /// Formats the non-zero counts as text.
    pub fn line(&self) -> String {
        let counts = [
            (self.files, "file", "files"),
            (self.directories, "directory", "directories"),
            (self.symlinks, "symbolic link", "symbolic links"),
            (self.specials, "special file", "special files"),
            (self.links, "hard link", "hard links"),
        ];
        let mut parts: Vec<_> = counts
            .iter()
            .filter(|(count, ..)| *count > 0)
            .map(|(count, one, many)| text::count(*count, one, many))
            .collect();
        parts.push(text::bytes(self.bytes));
        parts.join(", ")
    }

    /// Returns the counts as JSON fields.
    pub fn value(&self) -> Map<String, Value> {
        let Self { files, directories, symlinks, specials, links, bytes } = *self;
        let counts = [
            ("files", files),
            ("directories", directories),
            ("symlinks", symlinks),
            ("special_files", specials),
            ("hard_links", links),
            ("bytes", bytes),
        ];
        counts.map(|(name, count)| (name.to_owned(), count.into())).into_iter().collect()
    }
}

/// Appends counts of the metadata that could not be set, which is reported once rather than per file.
pub fn add_warnings(warnings: &Warnings, line: &mut String, value: &mut Map<String, Value>) {
    let Warnings { owners, xattrs, set_id_bits } = *warnings;
    let counts = [("owners_not_set", owners), ("xattrs_not_set", xattrs), ("set_id_bits_not_set", set_id_bits)];
    value.extend(counts.map(|(name, count)| (name.to_owned(), count.into())));
    let parts = [
        (owners, "owner", "owners"),
        (xattrs, "extended attribute", "extended attributes"),
        (set_id_bits, "set-id bit", "set-id bits"),
    ];
    let parts: Vec<_> = parts
        .iter()
        .filter(|(count, ..)| *count > 0)
        .map(|(count, one, many)| text::count(*count, one, many))
        .collect();
    if !parts.is_empty() {
        line.push_str(&format!("; no permission to set {}", parts.join(", ")));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_omits_zero_counts() {
        let copied = Copied { files: 1, directories: 1200, symlinks: 0, specials: 3, links: 2, bytes: 500 };
        assert_eq!(copied.line(), "1 file, 1,200 directories, 3 special files, 2 hard links, 500 B");
        assert_eq!(Copied::default().line(), "0 B");
        assert_eq!(copied.value().get("symlinks"), Some(&0.into()));
    }

    #[test]
    fn warnings_are_summarized() {
        let mut line = String::from("1 file");
        let mut value = Map::new();
        add_warnings(&Warnings { owners: 7, xattrs: 1, set_id_bits: 0 }, &mut line, &mut value);
        assert_eq!(line, "1 file; no permission to set 7 owners, 1 extended attribute");
        assert_eq!(value.get("set_id_bits_not_set"), Some(&0.into()));
    }
}
