//! Checks crate dependencies against `edges.toml`.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result};
use serde::Deserialize;

use crate::Finding;
use crate::metadata::Metadata;
use crate::tree::Tree;

const TABLE: &str = "dev/xtask/edges.toml";

/// The contents of `edges.toml`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Table {
    /// Lowest first.
    layers: Vec<Layer>,
    #[serde(default)]
    named: Vec<Named>,
    forbidden: Vec<Forbidden>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Layer {
    name: String,
    /// Each crate of the layer, with the workspace crates that it uses.
    crates: BTreeMap<String, BTreeSet<String>>,
}

/// External crates that only some workspace crates may depend on directly.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Named {
    crates: BTreeSet<String>,
    by: BTreeSet<String>,
    reason: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Forbidden {
    /// A workspace crate, or `*` for all.
    from: String,
    crates: BTreeSet<String>,
    reason: String,
}

impl Table {
    pub(crate) fn read(tree: &Tree) -> Result<Self> {
        let file = tree.file(TABLE).with_context(|| format!("find {TABLE}"))?;
        toml::from_str(&file.text).with_context(|| format!("parse {TABLE}"))
    }

    fn rows(&self) -> BTreeMap<&str, &BTreeSet<String>> {
        self.layers.iter().flat_map(|layer| &layer.crates).map(|(name, uses)| (name.as_str(), uses)).collect()
    }
}

/// Finds undeclared and unused edges.
pub(crate) fn check_edges(table: &Table, metadata: &Metadata) -> Vec<Finding> {
    let actual = metadata.edges();
    let rows = table.rows();
    let mut findings = Vec::new();
    for name in rows.keys().filter(|name| !actual.contains_key(*name)) {
        findings.push(Finding::at(TABLE, format!("`{name}` is in the table and not in the workspace")));
    }
    for (name, uses) in &actual {
        let Some(allowed) = rows.get(name) else {
            findings.push(Finding::at(name.to_string(), format!("has no row in {TABLE}")));
            continue;
        };
        for used in uses.iter().filter(|used| !allowed.contains(**used)) {
            findings.push(Finding::at(name.to_string(), format!("uses `{used}`, which {TABLE} does not allow")));
        }
        for unused in allowed.iter().filter(|allowed| !uses.contains(allowed.as_str())) {
            findings.push(Finding::at(TABLE, format!("`{name}` does not use `{unused}`: remove the edge")));
        }
    }
    findings
}

/// Finds edges to a later layer, and crates whose directory is not that of their layer.
pub(crate) fn check_layers(table: &Table, tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut usable = BTreeSet::new();
    for Layer { name: layer, crates } in &table.layers {
        usable.extend(crates.keys());
        for (name, uses) in crates {
            for used in uses.iter().filter(|used| !usable.contains(used)) {
                let message = format!("`{name}` uses `{used}`, which is not in `{layer}` or a layer before it");
                findings.push(Finding::at(TABLE, message));
            }
        }
    }
    for file in tree.files() {
        let ["crates", directory, name, "Cargo.toml"] = file.path.split('/').collect::<Vec<_>>()[..] else { continue };
        if !table.layers.iter().any(|layer| layer.name == directory && layer.crates.contains_key(name)) {
            findings
                .push(Finding::at(&file.path, format!("{TABLE} does not list `{name}` in the layer `{directory}`")));
        }
    }
    findings
}

/// Finds direct dependencies, including dev-dependencies, on restricted crates, and unused permissions.
pub(crate) fn check_named(table: &Table, metadata: &Metadata) -> Vec<Finding> {
    let named = metadata.named();
    let mut findings = Vec::new();
    for rule in &table.named {
        let names = |of: &BTreeSet<&str>| rule.crates.iter().find(|wanted| of.contains(wanted.as_str())).cloned();
        for (name, foreign) in named.iter().filter_map(|(name, all)| Some((*name, names(all)?))) {
            if !rule.by.contains(name) {
                findings.push(Finding::at(name.to_string(), format!("depends on `{foreign}`, but {}", rule.reason)));
            }
        }
        for unused in rule.by.iter().filter(|by| named.get(by.as_str()).and_then(names).is_none()) {
            findings
                .push(Finding::at(TABLE, format!("`{unused}` uses none of {:?}: remove it from `by`", rule.crates)));
        }
    }
    findings
}

/// Finds forbidden transitive dependencies and the path to each.
pub(crate) fn check_forbidden(table: &Table, metadata: &Metadata) -> Vec<Finding> {
    let all = metadata.edges();
    let mut findings = Vec::new();
    for rule in &table.forbidden {
        let from: Vec<&str> = if rule.from == "*" { all.keys().copied().collect() } else { vec![&rule.from] };
        for (name, wanted) in from.iter().flat_map(|name| rule.crates.iter().map(move |wanted| (name, wanted))) {
            if let Some(path) = metadata.path_to(name, wanted) {
                let message = format!("depends on `{wanted}` via {}, but {}", path.join(" -> "), rule.reason);
                findings.push(Finding::at(name.to_string(), message));
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `fs` uses `types` and, in tests, `kit`; `types` uses `deep`, which uses `openssl`.
    const METADATA: &str = r#"{
        "packages": [
            {"id": "1", "name": "holdfast-fs", "dependencies": [
                {"name": "holdfast-types", "kind": null}, {"name": "holdfast-kit", "kind": "dev"}]},
            {"id": "2", "name": "holdfast-types", "dependencies": [{"name": "deep", "kind": null}]},
            {"id": "3", "name": "holdfast-kit", "dependencies": []},
            {"id": "4", "name": "deep", "dependencies": [{"name": "openssl", "kind": "build"}]},
            {"id": "5", "name": "openssl", "dependencies": []}
        ],
        "workspace_members": ["1", "2", "3"],
        "resolve": {"nodes": [
            {"id": "1", "dependencies": ["2", "3"]}, {"id": "2", "dependencies": ["4"]},
            {"id": "3", "dependencies": []}, {"id": "4", "dependencies": ["5"]}, {"id": "5", "dependencies": []}
        ]}
    }"#;

    /// Returns a table with the layers `low` and `high`, given their rows.
    fn table(low: &str, high: &str) -> Table {
        let layer = |name, rows| format!("[[layers]]\nname = \"{name}\"\ncrates = {{ {rows} }}\n");
        let forbidden = "[[forbidden]]\nfrom = \"*\"\ncrates = [\"openssl\"]\nreason = \"there is ring\"\n";
        toml::from_str(&format!("{}{}{forbidden}", layer("low", low), layer("high", high))).unwrap()
    }

    fn messages(findings: &[Finding]) -> String {
        findings.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
    }

    #[test]
    fn accurate_table_passes() {
        let table = table("types = []", "fs = ['types'], kit = []");
        let metadata = Metadata::parse(METADATA.as_bytes()).unwrap();
        assert_eq!(messages(&check_edges(&table, &metadata)), "");
        assert_eq!(messages(&check_layers(&table, &Tree::of(&[("crates/high/fs/Cargo.toml", "")]))), "");
    }

    #[test]
    fn finds_undeclared_edge() {
        let table = table("types = []", "fs = [], kit = []");
        let metadata = Metadata::parse(METADATA.as_bytes()).unwrap();
        assert_eq!(
            messages(&check_edges(&table, &metadata)),
            format!("fs: uses `types`, which {TABLE} does not allow")
        );
    }

    #[test]
    fn finds_unused_edge_and_missing_row() {
        let table = table("types = []", "fs = ['types', 'kit']");
        let metadata = Metadata::parse(METADATA.as_bytes()).unwrap();
        let found = messages(&check_edges(&table, &metadata));
        assert!(found.contains("`fs` does not use `kit`: remove the edge"), "{found}");
        assert!(found.contains("kit: has no row"), "{found}");
    }

    #[test]
    fn finds_edge_to_a_later_layer() {
        let table = table("fs = ['kit', 'types'], kit = []", "types = []");
        assert_eq!(
            messages(&check_layers(&table, &Tree::of(&[]))),
            format!("{TABLE}: `fs` uses `types`, which is not in `low` or a layer before it")
        );
    }

    #[test]
    fn finds_crate_in_the_directory_of_another_layer() {
        let tree = Tree::of(&[("crates/low/fs/Cargo.toml", "")]);
        assert_eq!(
            messages(&check_layers(&table("", "fs = []"), &tree)),
            format!("crates/low/fs/Cargo.toml: {TABLE} does not list `fs` in the layer `low`")
        );
    }

    #[test]
    fn finds_restricted_dependency_and_unused_permission() {
        let rule = |by: &str| {
            let named = format!("[[named]]\ncrates = [\"deep\"]\nby = [\"{by}\"]\nreason = \"it is wrapped\"\n");
            let table: Table = toml::from_str(&format!("forbidden = []\nlayers = []\n{named}")).unwrap();
            messages(&check_named(&table, &Metadata::parse(METADATA.as_bytes()).unwrap()))
        };
        assert_eq!(rule("types"), "");
        let found = rule("fs");
        assert!(found.contains("types: depends on `deep`, but it is wrapped"), "{found}");
        assert!(found.contains("`fs` uses none of"), "{found}");
    }

    #[test]
    fn path_follows_only_the_dev_dependencies_of_its_start() {
        let metadata =
            Metadata::parse(METADATA.replace(r#""deep", "kind": null"#, r#""deep", "kind": "dev""#).as_bytes())
                .unwrap();
        assert!(metadata.path_to("types", "openssl").is_some());
        assert_eq!(metadata.path_to("fs", "openssl"), None);
    }

    #[test]
    fn finds_forbidden_crate_with_path() {
        let table = table("", "");
        let metadata = Metadata::parse(METADATA.as_bytes()).unwrap();
        let found = messages(&check_forbidden(&table, &metadata));
        let expected =
            "fs: depends on `openssl` via holdfast-fs -> holdfast-types -> deep -> openssl, but there is ring";
        assert!(found.contains(expected), "{found}");
        assert!(!found.contains("kit:"), "{found}");
    }
}
