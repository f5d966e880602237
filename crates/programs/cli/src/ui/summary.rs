//! The summary printed by `fs put`, `fs get` and `restore`.

use restore::{Counts, Warnings};
use serde_json::{Value, json};

use crate::ui::text;

/// Formats the non-zero counts as text.
pub fn counts_line(counts: Counts) -> String {
    let mut parts = text::nonzero_counts(&[
        (counts.files, "file", "files"),
        (counts.directories, "directory", "directories"),
        (counts.symlinks, "symbolic link", "symbolic links"),
        (counts.special_files, "special file", "special files"),
        (counts.hard_links, "hard link", "hard links"),
    ]);
    parts.push(text::bytes(counts.bytes));
    parts.join(", ")
}

/// Appends counts of the metadata that could not be set, which is reported once rather than per file.
pub fn add_warnings(warnings: &Warnings, line: &mut String, value: &mut Value) {
    let Warnings { owners, xattrs, set_id_bits } = *warnings;
    let counts = json!({ "owners_not_set": owners, "xattrs_not_set": xattrs, "set_id_bits_not_set": set_id_bits });
    *value = text::merged(value.take(), counts);
    let parts = text::nonzero_counts(&[
        (owners, "owner", "owners"),
        (xattrs, "extended attribute", "extended attributes"),
        (set_id_bits, "set-id bit", "set-id bits"),
    ]);
    if !parts.is_empty() {
        line.push_str(&format!("; no permission to set {}", parts.join(", ")));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_omits_zero_counts() {
        let copied = Counts { files: 1, directories: 1200, symlinks: 0, special_files: 3, hard_links: 2, bytes: 500 };
        assert_eq!(counts_line(copied), "1 file, 1,200 directories, 3 special files, 2 hard links, 500 B");
        assert_eq!(counts_line(Counts::default()), "0 B");
        assert_eq!(json!(copied).get("symlinks"), Some(&0.into()));
    }

    #[test]
    fn warnings_are_summarized() {
        let mut line = String::from("1 file");
        let mut value = json!({});
        add_warnings(&Warnings { owners: 7, xattrs: 1, set_id_bits: 0 }, &mut line, &mut value);
        assert_eq!(line, "1 file; no permission to set 7 owners, 1 extended attribute");
        assert_eq!(value.get("set_id_bits_not_set"), Some(&0.into()));
    }
}
