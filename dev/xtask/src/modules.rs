//! Checks that the top-level modules of a crate form no cycle.

use std::collections::{BTreeMap, BTreeSet};

use crate::Finding;
use crate::tree::Tree;

/// The crates that are checked.
const CRATES: [&str; 3] = ["protection/backup", "programs/cli", "programs/node"];

pub(crate) fn check(tree: &Tree) -> Vec<Finding> {
    CRATES.iter().filter_map(|name| check_crate(tree, &format!("crates/{name}/src/"))).collect()
}

fn check_crate(tree: &Tree, dir: &str) -> Option<Finding> {
    let root = &tree.file(&format!("{dir}lib.rs"))?.text;
    // A name that the root re-exports stands for its module.
    let mut owners = BTreeMap::new();
    let re_exports = root.split("pub use ").skip(1).filter_map(|rest| rest.split(';').next());
    for (module, items) in re_exports.filter_map(|path| path.trim_start_matches("self::").split_once("::")) {
        owners.extend(words(items).map(|item| (item, module)));
    }
    let sources = || tree.files().filter_map(|file| Some((words(file.path.strip_prefix(dir)?).next()?, &file.text)));
    owners.extend(sources().map(|(module, _)| (module, module)));
    let mut uses = BTreeMap::<&str, BTreeSet<&str>>::new();
    for (module, text) in sources() {
        let code: String = text.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
        for path in code.split("crate::").skip(1) {
            let names = if path.starts_with('{') { path.split(';').next() } else { words(path).next() };
            let used = names.into_iter().flat_map(words).filter_map(|name| owners.get(name).copied());
            uses.entry(module).or_default().extend(used.filter(|used| *used != module));
        }
    }
    // Only a cycle, and what uses it, survives the removal of modules that use none of the remaining ones.
    while let Some((&leaf, _)) = uses.iter().find(|(_, used)| !used.iter().any(|used| uses.contains_key(used))) {
        uses.remove(leaf);
    }
    (!uses.is_empty()).then(|| Finding::at(dir, format!("some of these modules depend on each other: {uses:?}")))
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|letter: char| !letter.is_alphanumeric() && letter != '_').filter(|word| !word.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_a_cycle_through_a_re_export() {
        let findings = |text| {
            let root = ("crates/protection/backup/src/lib.rs", "pub use self::run::{Other, Run};");
            let run = ("crates/protection/backup/src/run/mod.rs", "use crate::sites::Site;");
            check(&Tree::of(&[root, run, ("crates/protection/backup/src/sites.rs", text)])).len()
        };
        assert_eq!(findings("/// See [`crate::Run`]."), 0);
        assert_eq!(findings("use crate::{Run};"), 1);
    }
}
