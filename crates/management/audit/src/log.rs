//! The `Audit` gRPC service, which lists the audit log of administrative actions, logins and denied requests.

use std::sync::Arc;

use cluster::ClusterError;
use namespace::View;
use service::Provider;
use tonic::{Request, Response};
use types::problem::{Span, Text};
use types::{Account, Action, AuditEvent, Directory, Revision, Timestamp};
use wire::v1::audit_server::Audit;
use wire::{Page, RpcResult, v1};

use crate::Context;

/// The handlers of the `Audit` gRPC service.
pub struct AuditService(pub Arc<dyn Provider<Context>>);

#[tonic::async_trait]
impl Audit for AuditService {
    async fn list(&self, request: Request<v1::ListAuditRequest>) -> RpcResult<v1::ListAuditResponse> {
        let context = self.0.context()?;
        // Commit this node's pending events first, so that the list includes them. Only administrators may cause that:
        // anyone else could defeat the coalescing of a flood by listing after each event.
        if request.extensions().get().is_some_and(|caller| auth::Access::Admin.admits(caller)) {
            // Ignore a failure, because the log must stay readable when nothing can be committed, as on a full disk.
            let _pending = context.observations.flush(&context.state).await;
        }
        let hides_names = request.extensions().get::<types::problem::HidesFileNames>().is_some();
        let v1::ListAuditRequest { before, since, page_size, page_token } = request.into_inner();
        let since = since.map(Timestamp::try_from).transpose()?;
        let page = Page::<Revision>::new(page_size, &page_token)?;
        let state = context.state.clone();
        let read = move |view: View| {
            let mut records = view.audit_log(page.after.or(before.map(Revision)), page.limit())?;
            let directory = state.directory(&view).unwrap_or_default();
            for (_, record) in &mut records {
                if let Some(resource) = named_quota(&record.event, &directory) {
                    record.event.resource = resource;
                }
                if hides_names && may_name_file(&record.event) {
                    record.event.resource = Text::from(Span::path(&record.event.resource)).for_viewer().to_string();
                }
            }
            Ok::<_, ClusterError>((records, view.pruned_audit_records()?))
        };
        let (records, pruned) = context.state.read(read).await?;
        // The records are ordered newest first and their times never go back, so all after the first old one are old
        // too.
        let recent = records.into_iter().take_while(|(_, record)| since.is_none_or(|since| record.at >= since));
        let mut recent: Vec<_> = recent.collect();
        let next_page_token = page.truncate(&mut recent, |(revision, _)| *revision);
        Ok(Response::new(v1::ListAuditResponse {
            next_page_token,
            records: recent.into_iter().map(Into::into).map(|record| shown(record, hides_names)).collect(),
            truncated: pruned.records,
            truncated_until: pruned.until.0,
        }))
    }
}

/// For an event that sets or removes the quota of a user or group, returns its resource with the account's name in
/// place of the recorded UID or GID. Returns `None` for any other event.
fn named_quota(event: &AuditEvent, directory: &Directory) -> Option<String> {
    let subject =
        event.resource.split(':').next().filter(|_| matches!(event.action, Action::SetQuota | Action::RemoveQuota))?;
    let account = match subject.split_once(' ')? {
        ("user", uid) => Account::User(uid.parse().ok()?),
        ("group", gid) => Account::Group(gid.parse().ok()?),
        _ => return None,
    };
    Some(event.resource.replacen(subject, &directory.account_name(account), 1))
}

/// Returns whether the resource of an event contains an absolute path, or belongs to an action on files, which may also give a
/// bare name.
fn may_name_file(event: &AuditEvent) -> bool {
    const ON_FILES: [Action; 13] = [
        Action::StartRestore,
        Action::RestoreSnapshot,
        Action::OverwriteFiles,
        Action::RollBack,
        Action::PinFile,
        Action::UnpinFile,
        Action::TierFiles,
        Action::RecallFiles,
        Action::DefragmentFiles,
        Action::CreateShare,
        Action::RevokeShare,
        Action::SetAcl,
        Action::CloseFile,
    ];
    let mut words = event.resource.split([' ', '=', '"']);
    words.any(|word| word.starts_with('/')) || ON_FILES.contains(&event.action)
}

/// Removes the names of files from the error of a record, if the caller may not see them.
fn shown(mut record: v1::AuditRecord, hides_names: bool) -> v1::AuditRecord {
    if let Some(error) = record.error.take_if(|_| hides_names) {
        record.error =
            Some(wire::Failure::try_from(error).map(|failure| failure.for_viewer().into()).unwrap_or_default());
    }
    record
}
