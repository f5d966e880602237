//! Uploads objects and reports them in packing order, because a unit is complete only when all of its objects are
//! durable.

use futures::{StreamExt, TryStreamExt};
use repo::SealedObject;
use repo::names::Name;
use site::SiteError;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use types::ObjectReport;

use super::packer::Packed;
use super::{Worker, WorkerError};
use crate::rpc::Report;
use crate::run::is_long;
use crate::sites::{GrantedKey, TieringKey};

/// Default uploads in flight: one is sent while the other awaits its response.
const UPLOADS_DEFAULT: u32 = 2;

impl Worker {
    /// Uploads and reports until the channel closes.
    pub(super) async fn upload_all(&self, packed: mpsc::Receiver<Packed>) -> Result<(), WorkerError> {
        let uploads = self.repository.record.settings.upload_concurrency.unwrap_or(UPLOADS_DEFAULT) as usize;
        let mut reports = ReceiverStream::new(packed).map(|packed| self.upload(packed)).buffered(uploads);
        while let Some(report) = reports.try_next().await? {
            let units = report.units.len() + report.object.as_ref().map_or(0, |object| object.units.len());
            self.context.metrics.units.inc_by(units as u64);
            self.client.report(report).await?;
        }
        Ok(())
    }

    /// Lets the nodes read an object that they are to tier to (docs/protocols/protection-backups.md#tiering-keys).
    async fn grant_key(&self, object: &SealedObject) -> Result<(), WorkerError> {
        let context = &self.context;
        let repository = self.repository.record.repository;
        let Some(key) = context.state.read(move |view| TieringKey::of(&view, repository)).await? else { return Ok(()) };
        Ok(GrantedKey::store(&*context.state, repository, &[object.wrap_key(&key.public, &context.seed)?]).await?)
    }

    /// Copies the footer of an object that may be archived before the merge (docs/protocols/protection-repository.md#checkpoints).
    async fn copy_footer(&self, object: &SealedObject) -> Result<(), WorkerError> {
        let site = &self.repository.site;
        let probe = || async { matches!(site.get_range(&object.name, 0..1).await, Err(SiteError::Archived { .. })) };
        if is_long(&self.context, &self.options, &self.job).await?
            || (!site.url().starts_with("file:") && *self.archives_at_once.get_or_init(probe).await)
        {
            site.put_same(&Name::Footer(object.writer).to_string(), object.bytes.slice(object.footer_offset..)).await?;
        }
        Ok(())
    }

    async fn upload(&self, packed: Packed) -> Result<Report, WorkerError> {
        let Packed { object, units, lins, unreadable } = packed;
        let report = Report { units, lins, ..self.client.empty_report() };
        let Some(object) = object else { return Ok(report) };
        self.repository.site.put_same(&object.name, object.bytes.clone()).await?;
        Box::pin(self.copy_footer(&object)).await?;
        if self.tiers {
            Box::pin(self.grant_key(&object)).await?;
        }
        let metrics = &self.context.metrics;
        metrics.objects.inc();
        metrics.uploaded_bytes.inc_by(object.bytes.len() as u64);
        metrics.entries.inc_by(lins);
        let object = ObjectReport {
            name: object.name,
            size: object.bytes.len() as u64,
            hash: object.hash,
            node: self.client.worker.node,
            bytes_plain: object.bytes_plain,
            units: report.units.iter().map(ToString::to_string).collect(),
            unreadable,
        };
        Ok(Report { object: Some(object), units: Vec::new(), ..report })
    }
}
