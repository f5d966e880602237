//! Checks the retained journals: both copies of each entry, the chains, and the upload objects.

use super::Check;
use crate::format::object::ObjectReader;
use crate::repository::verify::Verifier;
use crate::requests::{REQUESTS_MAX, try_all};
use crate::{ObjectSummary, RepoError, Result};

impl Check<'_> {
    pub(super) async fn journals(&mut self) -> Result<()> {
        let repository = self.repository;
        let journals = repository.journals().await?;
        self.report.intervals = journals.intervals().len() as u64;
        for tail in journals.tails() {
            let read = Box::pin(journals.read_with(tail, Some(Verifier::read_only(&repository.shared)))).await;
            let Some(chain) = self.report.record_error(tail, read)? else { continue };
            for batch in chain.objects.chunks(REQUESTS_MAX) {
                Box::pin(self.journal_objects(batch)).await?;
            }
        }
        self.report_damage();
        Ok(())
    }

    async fn journal_objects(&mut self, objects: &[(u64, ObjectSummary)]) -> Result<()> {
        let site = self.repository.site();
        let id = self.repository.id();
        let open = |object: ObjectSummary| async move {
            Ok::<_, RepoError>((object, ObjectReader::open_sized(site, object.writer, id, object.size, 0).await))
        };
        let opening: Vec<_> = objects.iter().map(|(_, object)| *object).map(open).collect();
        for (object, opened) in try_all(opening).await? {
            self.report.objects += 1;
            let opened = self.check_if_archived(opened, object.size).await;
            let Some(reader) = self.report.record_error(object.name(), opened)? else { continue };
            let checked = self.contents(&reader, &reader.row(crate::ObjectNumber::OWN, object.hash)).await;
            self.report.record_error(object.name(), checked)?;
        }
        Ok(())
    }
}
