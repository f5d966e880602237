//! The `Audit` service: reads the audit log.

use std::sync::Arc;

use cluster::ClusterError;
use namespace::View;
use service::Provider;
use tonic::{Request, Response};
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
        // Other roles could use this to commit a flood event by event.
        if request.extensions().get().is_some_and(|caller| auth::Access::Admin.admits(caller)) {
            // The log must stay readable when it cannot grow, as on a full disk.
            let _pending = context.observations.flush(&context.state).await;
        }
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
            }
            Ok::<_, ClusterError>((records, view.pruned_audit_records()?))
        };
        let (records, pruned) = context.state.read(read).await?;
        // Records are ordered newest first, and state time is monotonic.
        let recent = records.into_iter().take_while(|(_, record)| since.is_none_or(|since| record.at >= since));
        let mut recent: Vec<_> = recent.collect();
        let next_page_token = page.truncate(&mut recent, |(revision, _)| *revision);
        Ok(Response::new(v1::ListAuditResponse {
            next_page_token,
            records: recent.into_iter().map(Into::into).collect(),
            truncated: pruned.records,
            truncated_until: pruned.until.0,
        }))
    }
}

/// Returns the resource of an event about a user's or group's quota, with the name in place of the recorded ID.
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
