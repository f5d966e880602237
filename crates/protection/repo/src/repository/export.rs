//! SQL that lets DuckDB read the tables without Holdfast.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;

use super::Repository;
use crate::tables::rows::{Table, schema_of};
use crate::tables::run::RunReference;

impl Repository {
    /// Returns DuckDB statements that expose every table as of the newest commit: a key per run, a view per table, the
    /// tables `voids` and `backups`, and the view `files`. `FORMAT.md` has the SQL that resolves row versions.
    ///
    /// The output contains keys that reveal names and attributes, but no file data. `dir` is the repository's path or
    /// URL as seen by DuckDB, without a trailing slash.
    pub fn duckdb_statements(&self, dir: &str) -> String {
        let mut lines = vec!["-- Holdfast: these statements contain secret keys.".to_owned()];
        // DuckDB 2.0.0 fails with "Computed AES tag differs" when it pushes a filter into an encrypted row group,
        // regardless of the writer. Filtering afterwards returns the same rows.
        lines.push("SET disabled_optimizers = 'filter_pushdown,join_filter_pushdown,statistics_propagation';".into());
        let Some(head) = self.head_state().map(|head| &head.manifest) else { return lines.join("\n") + "\n" };
        for run in &head.runs {
            let key = BASE64_STANDARD.encode(run.key(self.keys()).expose());
            lines.push(format!("PRAGMA add_parquet_key({}, '{key}');", quoted(&key_name(run))));
        }
        for table in Table::ALL {
            let runs = head.runs.iter().filter(|run| run.table == table);
            let reads: Vec<String> = runs.map(|run| read(run, dir)).collect();
            let rows = if reads.is_empty() { no_rows(table) } else { reads.join("\n  UNION ALL ") };
            lines.push(format!("CREATE OR REPLACE VIEW {table} AS\n  {rows};"));
        }
        lines.push("CREATE OR REPLACE TABLE voids (epoch UBIGINT);".to_owned());
        lines.extend(head.voids.iter().map(|epoch| format!("INSERT INTO voids VALUES ({epoch});")));
        let columns = "backup UBIGINT, backup_set UBIGINT, policy VARCHAR, time TIMESTAMP";
        lines.push(format!("CREATE OR REPLACE TABLE backups ({columns});"));
        for backup in self.backups() {
            let policy = quoted(&backup.policy);
            let time = backup.snapshot_time;
            let time = format!("make_timestamp({}::BIGINT * 1000000 + {})", time.seconds, time.nanoseconds / 1000);
            lines.push(format!("INSERT INTO backups VALUES ({}, {}, {policy}, {time});", backup.epoch, backup.set.0));
        }
        lines.join("\n") + "\n" + include_str!("files.sql")
    }
}

fn read(run: &RunReference, dir: &str) -> String {
    let path = quoted(&format!("{dir}/{}", run.name()));
    let key = quoted(&key_name(run));
    format!("SELECT * FROM read_parquet({path}, encryption_config = {{footer_key: {key}}})")
}

/// Returns a unique name for a run's key.
fn key_name(run: &RunReference) -> String {
    format!("{}/{:02x}/{}", run.table, run.level, run.writer)
}

fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// Returns an empty query with the table's columns, for a table that has no runs yet.
fn no_rows(table: Table) -> String {
    let lines = schema_of(table).lines();
    let columns = lines.filter_map(|line| line.trim().strip_prefix("required ")).filter_map(column);
    format!("SELECT {} WHERE false", columns.collect::<Vec<_>>().join(", "))
}

/// Translates a Parquet column definition into a typed SQL `NULL`.
fn column(text: &str) -> Option<String> {
    let (kind, rest) = text.split_once(' ')?;
    let name = rest.split([' ', ';']).next()?;
    let kind = match kind {
        "boolean" => "BOOLEAN",
        "int32" => "UINTEGER",
        "int64" if rest.contains("INTEGER(64,false)") => "UBIGINT",
        "int64" => "BIGINT",
        _ if rest.contains("STRING") => "VARCHAR",
        _ => "BLOB",
    };
    Some(format!("NULL::{kind} AS {name}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_table_view_has_all_columns() {
        let sql = no_rows(Table::Objects);
        assert!(
            sql.starts_with("SELECT NULL::UBIGINT AS object, NULL::VARCHAR AS name, NULL::UBIGINT AS size"),
            "{sql}"
        );
        assert_eq!(no_rows(Table::Inodes).matches("NULL::").count(), 19);
    }
}
