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
    crates: BTreeMap<String, Crate>,
    #[serde(default)]
    named: Vec<Named>,
    forbidden: Vec<Forbidden>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Crate {
    level: u8,
    uses: BTreeSet<String>,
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
}

/// Finds undeclared edges, unused edges, and edges that do not point to a lower level.
pub(crate) fn check_edges(table: &Table, metadata: &Metadata) -> Vec<Finding> {
    let actual = metadata.edges();
    let mut findings = check_levels(table);
    for name in table.crates.keys().filter(|name| !actual.contains_key(name.as_str())) {
        findings.push(Finding::at(TABLE, format!("`{name}` is in the table and not in the workspace")));
    }
    for (name, uses) in &actual {
        let Some(row) = table.crates.get(*name) else {
            findings.push(Finding::at(name.to_string(), format!("has no row in {TABLE}")));
            continue;
        };
        for used in uses.iter().filter(|used| !row.uses.contains(**used)) {
            findings.push(Finding::at(name.to_string(), format!("uses `{used}`, which {TABLE} does not allow")));
        }
        for unused in row.uses.iter().filter(|allowed| !uses.contains(allowed.as_str())) {
            findings.push(Finding::at(TABLE, format!("`{name}` does not use `{unused}`: remove the edge")));
        }
    }
    findings
}

fn check_levels(table: &Table) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (name, row) in &table.crates {
        for used in &row.uses {
            let problem = match table.crates.get(used) {
                None => format!("`{name}` uses `{used}`, which has no row"),
                Some(other) if other.level >= row.level => {
                    format!("`{name}` at level {} uses `{used}` at level {}", row.level, other.level)
                }
                Some(_) => continue,
            };
            findings.push(Finding::at(TABLE, problem));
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

    fn table(rows: &str) -> Table {
        let forbidden = "[[forbidden]]\nfrom = \"*\"\ncrates = [\"openssl\"]\nreason = \"there is ring\"\n";
        toml::from_str(&format!("[crates]\n{rows}\n{forbidden}")).unwrap()
    }

    fn messages(findings: &[Finding]) -> String {
        findings.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
    }

    #[test]
    fn accurate_table_passes() {
        let table = table(
            "fs = { level = 1, uses = [\"types\"] }\ntypes = { level = 0, uses = [] }\nkit = { level = 2, uses = [] }",
        );
        let metadata = Metadata::parse(METADATA.as_bytes()).unwrap();
        assert_eq!(messages(&check_edges(&table, &metadata)), "");
    }

    #[test]
    fn finds_undeclared_edge() {
        let table =
            table("fs = { level = 1, uses = [] }\ntypes = { level = 0, uses = [] }\nkit = { level = 2, uses = [] }");
        let metadata = Metadata::parse(METADATA.as_bytes()).unwrap();
        assert_eq!(
            messages(&check_edges(&table, &metadata)),
            format!("fs: uses `types`, which {TABLE} does not allow")
        );
    }

    #[test]
    fn finds_upward_edge_unused_edge_and_missing_row() {
        let table = table("fs = { level = 0, uses = [\"types\", \"kit\"] }\ntypes = { level = 0, uses = [] }");
        let metadata = Metadata::parse(METADATA.as_bytes()).unwrap();
        let found = messages(&check_edges(&table, &metadata));
        assert!(found.contains("`fs` at level 0 uses `types` at level 0"), "{found}");
        assert!(found.contains("`fs` does not use `kit`: remove the edge"), "{found}");
        assert!(found.contains("kit: has no row"), "{found}");
    }

    #[test]
    fn finds_restricted_dependency_and_unused_permission() {
        let rule = |by: &str| {
            let rows = "types = { level = 0, uses = [] }";
            let named = format!("[[named]]\ncrates = [\"deep\"]\nby = [\"{by}\"]\nreason = \"it is wrapped\"\n");
            let table: Table = toml::from_str(&format!("forbidden = []\n[crates]\n{rows}\n{named}")).unwrap();
            messages(&check_named(&table, &Metadata::parse(METADATA.as_bytes()).unwrap()))
        };
        assert_eq!(rule("types"), "");
        let found = rule("fs");
        assert!(found.contains("types: depends on `deep`, but it is wrapped"), "{found}");
        assert!(found.contains("`fs` uses none of"), "{found}");
    }

    #[test]
    fn finds_forbidden_crate_with_path() {
        let table = table("");
        let metadata = Metadata::parse(METADATA.as_bytes()).unwrap();
        let found = messages(&check_forbidden(&table, &metadata));
        let expected =
            "fs: depends on `openssl` via holdfast-fs -> holdfast-types -> deep -> openssl, but there is ring";
        assert!(found.contains(expected), "{found}");
        assert!(!found.contains("kit:"), "{found}");
    }
}
