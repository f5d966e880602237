//! Drives the object checks and table joins.

use std::collections::BTreeMap;

use super::entries::Entries;
use super::findings::Findings;
use super::locations::BlockJoin;
use super::objects::Objects;
use super::runs::Runs;
use super::tree::TreeJoin;
use super::{Check, CheckDepth, cycles};
use crate::format::object::{FooterCursor, ObjectKey, ObjectReader};
use crate::names::Name;
use crate::requests::check_size;
use crate::sort::Workspace;
use crate::tables::history::{Timeline, Versions};
use crate::tables::rows::{BlockRow, ObjectRow, Table};
use crate::{RepoError, Result};

impl Check<'_> {
    /// Checks all objects, then joins the rows of every backup whose runs are intact.
    pub(super) async fn tables(&mut self, runs: &Runs, space: &Workspace) -> Result<()> {
        let repository = self.repository;
        let objects = self.objects(runs).await?;
        self.report.rebuildable =
            runs.damaged_epochs().into_iter().filter(|epoch| objects.is_complete(*epoch)).collect();
        let (intact, broken): (Vec<_>, Vec<_>) = repository.backups().iter().partition(|info| runs.is_complete(info));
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
        self.report.rows += entries.rows + rows;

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
    async fn objects(&mut self, runs: &Runs) -> Result<Objects> {
        let mut objects = Objects::new(runs.lost(Table::Objects));
        let mut rows = runs.merge::<ObjectRow>().await?;
        while let Some(row) = rows.next().await? {
            self.report.rows += 1;
            self.report.objects += 1;
            let checked = self.object(&row).await;
            match self.report.record_error(Name::Object(row.writer), checked)? {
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
            return Err(RepoError::damaged(&reader.name, "trailer does not match the objects table"));
        }
        self.contents(&reader, row).await?;
        Ok(reader.trailer.footer_offset)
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

    /// Decrypts every slot listed in the object's footer and verifies each block's digest.
    async fn blocks(&mut self, reader: &ObjectReader, row: &ObjectRow) -> Result<()> {
        let shared = &self.repository.shared;
        let Some(private) = &shared.private else { return Ok(()) };
        let key = ObjectKey::unwrap(&reader.row(row.number, row.hash), shared.id, private)?;
        let directory = reader.directory(&shared.keys).await?;
        let mut rows = FooterCursor::<BlockRow>::new(reader.clone(), &shared.keys, &directory, 1 << 20);
        let mut slots: BTreeMap<u32, Vec<BlockRow>> = BTreeMap::new();
        while let Some(block) = rows.next().await? {
            slots.entry(block.location.slot).or_default().push(block);
        }
        for (slot, blocks) in slots {
            let Some(range) = blocks.first().map(|block| block.location.slot_range()) else { continue };
            let opened = reader.read_verified(range, |sealed| key.open(slot, &sealed)).await?;
            for block in blocks {
                key.member(&opened, &block, &shared.keys)?;
                self.report.blocks += 1;
            }
        }
        Ok(())
    }
}
