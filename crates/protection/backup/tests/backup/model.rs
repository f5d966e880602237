//! An independent model of set selection. It works on full paths and uses no glob library.

use std::collections::BTreeSet;

use types::{FileKind, SetDefinition};

use crate::tree::Tree;

pub const TAG: &str = "CACHEDIR.TAG";
pub const SIGNATURE: &[u8] = b"Signature: 8a477f597d28d172789f06886806bc55";
/// The patterns that the model understands.
pub const PATTERNS: [&str; 7] = ["*.tmp", "!keep.tmp", "build/", "/b", "a/*/c", "**/c/a", "!/build"];

/// Prunes the tree of the whole file system to what a backup must contain, not counting `/` itself.
pub fn select(mut tree: Tree, definition: &SetDefinition) -> Tree {
    let is_kept = |path: &&Vec<u8>| {
        let path = std::str::from_utf8(path).unwrap();
        let is_above_root = definition.paths.iter().any(|root| root.starts_with(&format!("{path}/")));
        !path.is_empty() && (is_above_root || is_selected(&tree, definition, path))
    };
    let kept: BTreeSet<_> = tree.keys().filter(is_kept).cloned().collect();
    tree.retain(|path, _| kept.contains(path));
    tree.values_mut().for_each(|found| found.names.retain(|name| kept.contains(name)));
    tree
}

fn is_selected(tree: &Tree, definition: &SetDefinition, path: &str) -> bool {
    let below = definition.paths.iter().filter_map(|root| path.strip_prefix(root.trim_end_matches('/')));
    let innermost = below.filter(|rest| rest.is_empty() || rest.starts_with('/')).min_by_key(|rest| rest.len());
    let Some(rest) = innermost else { return false };
    if rest.is_empty() {
        return true;
    }
    let (parent, name) = path.rsplit_once('/').unwrap();
    let found = &tree[path.as_bytes()];
    let tag = tree.get(format!("{parent}/{TAG}").as_bytes());
    let is_cached =
        definition.exclude_caches && name != TAG && tag.is_some_and(|tag| tag.content.starts_with(SIGNATURE));
    let is_large = definition.exclude_larger_than.is_some_and(|limit| found.content.len() as u64 > limit);
    let names: Vec<_> = rest.split('/').skip(1).collect();
    let last_match = definition.excludes.iter().rfind(|pattern| match (pattern.as_str(), &names[..]) {
        ("*.tmp", [.., "x.tmp" | "keep.tmp"])
        | ("!keep.tmp", [.., "keep.tmp"])
        | ("/b", ["b"])
        | ("a/*/c", ["a", _, "c"])
        | ("**/c/a", [.., "c", "a"])
        | ("!/build", ["build"]) => true,
        ("build/", [.., "build"]) => found.kind == FileKind::Directory,
        _ => false,
    });
    !is_cached
        && !is_large
        && last_match.is_none_or(|pattern| pattern.starts_with('!'))
        && is_selected(tree, definition, parent)
}
