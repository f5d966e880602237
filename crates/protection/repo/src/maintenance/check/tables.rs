//! Drives the object checks and table joins.

use super::Workspace;
use super::cycles;
use super::entries::Entries;
use super::findings::Findings;
use super::locations::BlockJoin;
use super::objects::Objects;
use super::runs::Runs;
use crate::tables::history::Timeline;

use super::tree::TreeJoin;
use super::{Check, CheckDepth};
use crate::RepoError;
use crate::format::object::ObjectReader;
use crate::names::Name;
use crate::requests::check_size;
use crate::tables::history::Versions;
use crate::tables::rows::{ObjectRow, Table};
use crate::{BackupInfo, Result};

impl Check<'_> {
    /// Checks all objects, then joins the rows of every backup whose runs are intact.
    pub(super) async fn tables(&mut self, runs: &Runs<'_>, space: &Workspace) -> Result<()> {
        let repository = self.repository;
        let objects = self.objects(runs).await?;
        self.report.rebuildable = runs.damaged_epochs().filter(|epoch| objects.is_complete(*epoch)).collect();
        let (intact, broken): (Vec<_>, Vec<_>) =
            repository.backups().iter().partition::<Vec<&BackupInfo>, _>(|backup| runs.is_complete(backup));
        for backup in broken {
            self.report.finding(&backup.commit, "rows not checked: a required run is unreadable");
        }
        let timeline = Timeline::new(intact.into_iter(), &repository.manifest().voids);
        self.report.backups = timeline.backups();

        let mut findings = Findings::default();
        let mut entries = Versions::new(runs.merge().await?, &timeline).await?;
        let sorted = Entries::read(&mut entries, space).await?;
        cycles::find(&sorted.edges, space, &mut findings).await?;
        let tree = TreeJoin {
            objects: &objects,
            inodes: Versions::new(runs.merge().await?, &timeline).await?,
            extents: Versions::new(runs.merge().await?, &timeline).await?,
            links: sorted.links.read().await?,
            changes: sorted.changes.read().await?,
            roots: timeline.roots().peekable(),
            references: space.sorter(),
            findings: &mut findings,
        };
        let (references, rows) = tree.join().await?;
        self.report.rows += entries.rows() + rows;

        let rows = runs.merge().await?;
        let lost = runs.lost(Table::Blocks);
        let blocks = BlockJoin { rows, objects: &objects, lost: &lost, last: None, report: &mut self.report };
        let references = references.finish();
        blocks.join(references.read().await?, &mut findings).await?;
        drop(references);
        let total = findings.total;
        self.report.add_row_findings(findings.resolve_paths(&timeline, &sorted.links).await?, total);
        Ok(())
    }

    /// Checks every upload object in the `objects` table.
    async fn objects(&mut self, runs: &Runs<'_>) -> Result<Objects> {
        let mut objects = Objects::new(runs.lost(Table::Objects));
        let mut rows = runs.merge::<ObjectRow>().await?;
        while let Some(row) = rows.next().await? {
            self.report.rows += 1;
            self.report.objects += 1;
            let checked = self.object(&row).await;
            let slots_end = self.report.record_error(Name::Object(row.writer), checked)?;
            match slots_end {
                Some(end) => objects.add(row.number, end),
                None => objects.add_damaged(row.number, row.size),
            }
        }
        Ok(objects)
    }

    /// Checks an object and returns the end offset of its slots.
    async fn object(&mut self, row: &ObjectRow) -> Result<u64> {
        let shared = &self.repository.shared;
        let reader = ObjectReader::open(&shared.site, row.writer, shared.id).await;
        let reader = self.check_if_archived(reader, row.size).await?;
        if reader.row(row.number, row.hash) != *row {
            return Err(RepoError::damaged(reader.name(), "trailer does not match the objects table"));
        }
        self.contents(&reader, row).await?;
        Ok(reader.trailer().footer_offset)
    }

    /// Returns the result of opening an object, unless that is archived and does not have `size` bytes.
    pub(super) async fn check_if_archived(&self, opened: Result<ObjectReader>, size: u64) -> Result<ObjectReader> {
        if let Some(name) = opened.as_ref().err().and_then(RepoError::archived_object) {
            check_size(self.repository.site(), name, size, "a backup").await?;
        }
        opened
    }

    /// Reads as much of an object as the depth demands.
    pub(super) async fn contents(&mut self, reader: &ObjectReader, row: &ObjectRow) -> Result<()> {
        if self.depth >= CheckDepth::Bytes {
            self.report.bytes += row.size;
            reader.check_hash(row.hash).await?;
        }
        if self.depth == CheckDepth::Blocks {
            self.blocks(reader, row).await?;
        }
        Ok(())
    }
}
