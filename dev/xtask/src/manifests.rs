//! Checks that packages are named after their directories and inherit metadata, lints and dependencies from the
//! workspace.

use std::collections::BTreeSet;

use toml::{Table, Value};

use crate::Finding;
use crate::tree::Tree;

const DEPENDENCIES: [&str; 3] = ["dependencies", "dev-dependencies", "build-dependencies"];
/// The package with its own lint table. A package cannot override the workspace's ban on unsafe code.
const WITH_UNSAFE_CODE: &str = "sim";

/// Checks every package manifest and the workspace's dependency list.
pub(crate) fn check(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    for file in tree.files() {
        let (["crates", _, dir, "Cargo.toml"] | ["dev", dir, "Cargo.toml"] | [dir, "Cargo.toml"]) =
            file.path.split('/').collect::<Vec<_>>()[..]
        else {
            continue;
        };
        let problems = match file.text.parse::<Table>() {
            Ok(manifest) => check_manifest(dir, &manifest),
            Err(error) => vec![format!("does not parse: {}", error.message())],
        };
        findings.extend(problems.into_iter().map(|problem| Finding::at(&file.path, problem)));
    }
    findings.extend(check_listed(tree));
    findings
}

/// Finds unused entries in `[workspace.dependencies]`.
fn check_listed(tree: &Tree) -> Vec<Finding> {
    let manifests = tree.files().filter(|file| file.path.ends_with("Cargo.toml"));
    let manifests: Vec<Table> = manifests.filter_map(|file| file.text.parse().ok()).collect();
    let used: BTreeSet<&str> = manifests.iter().flat_map(dependency_names).collect();
    let listed = manifests.iter().filter_map(|manifest| value(manifest, &["workspace", "dependencies"])?.as_table());
    let unused = listed.flat_map(Table::keys).filter(|name| !used.contains(name.as_str()));
    unused.map(|name| Finding::at("Cargo.toml", format!("no package uses `{name}`: remove it"))).collect()
}

fn dependency_names(manifest: &Table) -> impl Iterator<Item = &str> {
    let tables = DEPENDENCIES.iter().filter_map(|table| manifest.get(*table)?.as_table());
    tables.flat_map(Table::keys).map(String::as_str)
}

fn check_manifest(dir: &str, manifest: &Table) -> Vec<String> {
    let mut problems = Vec::new();
    let name = value(manifest, &["package", "name"]).and_then(Value::as_str).unwrap_or_default();
    if name != dir && name.strip_prefix("holdfast-") != Some(dir) {
        problems.push(format!("the package `{name}` is not named after its directory"));
    }
    if dir != WITH_UNSAFE_CODE && !inherits(value(manifest, &["lints"])) {
        problems.push("does not inherit the workspace lints".to_owned());
    }
    for key in ["version", "edition", "rust-version", "license", "publish"] {
        if !inherits(value(manifest, &["package", key])) {
            problems.push(format!("`{key}` is not inherited from the workspace"));
        }
    }
    for table in DEPENDENCIES {
        let dependencies = manifest.get(table).and_then(Value::as_table);
        for (name, _) in dependencies.into_iter().flatten().filter(|(_, from)| !inherits(Some(from))) {
            problems.push(format!("`{name}` in [{table}] is not inherited from [workspace.dependencies]"));
        }
    }
    problems
}

fn inherits(value: Option<&Value>) -> bool {
    value.and_then(|value| value.get("workspace")).and_then(Value::as_bool) == Some(true)
}

fn value<'a>(manifest: &'a Table, path: &[&str]) -> Option<&'a Value> {
    let (first, rest) = path.split_first()?;
    rest.iter().try_fold(manifest.get(*first)?, |value, key| value.get(key))
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str = "[package]\nname = \"holdfast-site\"\nversion.workspace = true\nedition.workspace = true\n\
        rust-version.workspace = true\nlicense.workspace = true\npublish.workspace = true\n\
        [dependencies]\nbytes.workspace = true\n[lints]\nworkspace = true\n";

    fn found(path: &str, text: &str) -> Vec<String> {
        check(&Tree::of(&[(path, text)])).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn inheriting_manifest_passes() {
        assert_eq!(found("crates/protection/site/Cargo.toml", GOOD), [""; 0]);
        assert_eq!(found("Cargo.toml", "[workspace]\n"), [""; 0]);
    }

    #[test]
    fn finds_wrong_name_and_local_version() {
        assert_eq!(found("crates/protection/cloud/Cargo.toml", GOOD).len(), 1);
        let own = GOOD.replace("bytes.workspace = true", "bytes = \"1\"");
        let expected = "crates/protection/site/Cargo.toml: `bytes` in [dependencies] is not inherited from [workspace.dependencies]";
        assert_eq!(found("crates/protection/site/Cargo.toml", &own), [expected]);
    }

    #[test]
    fn finds_unused_workspace_dependency() {
        let root = "[workspace.dependencies]\nbytes = \"1\"\nturmoil = \"0.7\"\n";
        let tree = Tree::of(&[("Cargo.toml", root), ("crates/protection/site/Cargo.toml", GOOD)]);
        let found: Vec<String> = check(&tree).iter().map(ToString::to_string).collect();
        assert_eq!(found, ["Cargo.toml: no package uses `turmoil`: remove it"]);
    }

    #[test]
    fn finds_missing_lints_and_invalid_manifest() {
        let lax = GOOD.replace("[lints]\nworkspace = true\n", "");
        assert_eq!(found("crates/protection/site/Cargo.toml", &lax).len(), 1);
        assert_eq!(found("dev/sim/Cargo.toml", &lax.replace("holdfast-site", "holdfast-sim")), [""; 0]);
        assert_eq!(found("crates/protection/site/Cargo.toml", "[package").len(), 1);
    }
}
