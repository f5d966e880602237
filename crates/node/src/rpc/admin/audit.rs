//! The `Audit` service: reads the audit log.

use cluster::ClusterError;
use namespace::View;
use tonic::{Request, Response, Status};
use types::{Revision, Timestamp};
use wire::v1;
use wire::v1::audit_server::Audit;

use crate::rpc::service;

/// Records per response; each can be a few KiB.
const RECORDS_MAX: u32 = 1024;

service!(AuditService);

#[tonic::async_trait]
impl Audit for AuditService {
    async fn list(&self, request: Request<v1::ListAuditRequest>) -> Result<Response<v1::ListAuditResponse>, Status> {
        let v1::ListAuditRequest { before, since, limit } = request.into_inner();
        let since = since.map(Timestamp::try_from).transpose()?;
        let limit = limit.clamp(1, RECORDS_MAX) as usize;
        let read = move |view: View| {
            let records = view.audit_log(before.map(Revision), limit)?;
            Ok::<_, ClusterError>((records, view.pruned_audit_records()))
        };
        let (records, pruned) = self.daemon.member()?.state.read(read).await?;
        // Records are ordered newest first, and state time is monotonic.
        let recent = records.into_iter().take_while(|(_, record)| since.is_none_or(|since| record.at >= since));
        Ok(Response::new(v1::ListAuditResponse {
            records: recent.map(Into::into).collect(),
            truncated: pruned.records,
            truncated_until: pruned.until.0,
        }))
    }
}
