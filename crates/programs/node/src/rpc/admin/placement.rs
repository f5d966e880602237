//! The `Placement` and `Pools` services: node labels, the placement rules of directories, and their pools.

use cluster::balance::{list_pools, update_pool};
use cluster::defragment::Defragment;
use cluster::leases::Holders;
use cluster::{ClusterError, rules};
use namespace::{StoreError, View};
use service::admission::admit_holder;
use tonic::{Request, Response};
use types::{Action, Condition, Constraint, ErrorKind, Labels, Lin, NodeId, OperationError, RecordUpdate, SnapshotId};
use wire::v1::placement_server::Placement;
use wire::v1::pools_server::Pools;
use wire::{ErrorCode, Failure, Page, RpcResult, v1};

use crate::rpc::{AdminService, too_many};

const LINS_MAX: usize = 1024;

#[tonic::async_trait]
impl Placement for AdminService {
    async fn set_labels(&self, request: Request<v1::SetLabelsRequest>) -> RpcResult<v1::NodeLabels> {
        let (member, principal, v1::SetLabelsRequest { node, labels }) = self.unpack(request)?;
        let node = NodeId(node);
        let read = move |view: View| -> Result<_, ClusterError> {
            let found = view.nodes()?.into_iter().find(|found| found.id == node);
            Ok((found.ok_or(OperationError::NoNode { node })?.name, view.record::<Labels>(&node.to_string())?))
        };
        let (name, stored) = member.state.read(read).await?;
        let condition = Condition::as_read(stored.as_ref());
        let labels = labels.unwrap_or_default().applied_to(stored.map(|stored| stored.value).unwrap_or_default())?;
        let update = RecordUpdate::default().put(&node.to_string(), &labels, condition);
        let update = update.audited(Action::LabelNode, format!("{name}: {labels}"));
        member.state.propose_for(principal, update.into()).await?;
        Ok(Response::new(labels.into()))
    }

    async fn set_rule(&self, request: Request<v1::SetRuleRequest>) -> RpcResult<v1::PlacementRule> {
        let (member, principal, v1::SetRuleRequest { directory, constraint, best_effort }) = self.unpack(request)?;
        let constraint = Constraint::try_from(constraint.unwrap_or_default())?;
        member.files.require_formed().await?;
        rules::set(&member.survey, principal, Lin(directory), constraint, best_effort).await?;
        let rule = rules::list(&member.state).await?.into_iter().find(|rule| rule.directory == directory);
        let removed = || Failure::new(ErrorKind::Conflict, ErrorCode::NoRule, "the rule was removed concurrently");
        Ok(Response::new(rule.ok_or_else(removed)?))
    }

    async fn unset_rule(&self, request: Request<v1::UnsetRuleRequest>) -> RpcResult<v1::UnsetRuleResponse> {
        let (member, principal, v1::UnsetRuleRequest { directory }) = self.unpack(request)?;
        rules::unset(&member.state, principal, Lin(directory)).await?;
        Ok(Response::new(v1::UnsetRuleResponse {}))
    }

    async fn list_rules(&self, request: Request<v1::ListRulesRequest>) -> RpcResult<v1::ListRulesResponse> {
        let member = self.daemon.member()?;
        let page = Page::new(request.get_ref().page_size, &request.get_ref().page_token)?;
        let mut rules = rules::list(&member.state).await?;
        let next_page_token = page.select(&mut rules, |rule| rule.directory);
        Ok(Response::new(v1::ListRulesResponse { rules, next_page_token }))
    }

    async fn explain(&self, request: Request<v1::ExplainRequest>) -> RpcResult<v1::Explanation> {
        let v1::ExplainRequest { lin, snapshot } = request.into_inner();
        let member = self.daemon.member()?;
        Ok(Response::new(rules::explain(&member.survey, Lin(lin), snapshot.map(SnapshotId)).await?))
    }

    async fn defragment(&self, request: Request<v1::DefragmentRequest>) -> RpcResult<v1::Job> {
        let (member, principal, v1::DefragmentRequest { lin, dry_run }) = self.unpack(request)?;
        let root = Lin(lin);
        member.state.flush_holders(Holders::Below(root)).await?;
        let path = member.state.read(move |view| tiering::jobs::path(&view, root)).await?;
        Ok(Response::new(member.jobs().start(principal, &Defragment { root, path, dry_run }).await?))
    }

    async fn choose_pools(&self, request: Request<v1::ChoosePoolsRequest>) -> RpcResult<v1::ChoosePoolsResponse> {
        let member = self.daemon.member()?;
        admit_holder(&member.files, &request, wire::reading_session(request.metadata())).await?;
        let lins = request.into_inner().lins;
        if lins.len() > LINS_MAX {
            return Err(too_many("lins", lins.len()).into());
        }
        let read = move |view: View| -> Result<Vec<u32>, StoreError> {
            lins.into_iter().map(|lin| view.pool_for(Lin(lin)).map(|pool| pool.0)).collect()
        };
        Ok(Response::new(v1::ChoosePoolsResponse { pools: member.state.read_leased(read).await? }))
    }
}

#[tonic::async_trait]
impl Pools for AdminService {
    async fn list(&self, _: Request<v1::ListPoolsRequest>) -> RpcResult<v1::ListPoolsResponse> {
        let member = self.daemon.member()?;
        Ok(Response::new(list_pools(&member.state, &member.survey).await?))
    }

    async fn update(&self, request: Request<v1::UpdatePoolRequest>) -> RpcResult<v1::ListPoolsResponse> {
        let (member, principal, request) = self.unpack(request)?;
        member.files.require_formed().await?;
        update_pool(&member.survey, principal, request).await?;
        Ok(Response::new(list_pools(&member.state, &member.survey).await?))
    }

    async fn scrub(&self, request: Request<v1::ScrubPoolRequest>) -> RpcResult<v1::Job> {
        let (member, principal, request) = self.unpack(request)?;
        let scrub = cluster::maintenance::Scrub::of_pool(&member.state, request.name).await?;
        Ok(Response::new(member.jobs().start(principal, &scrub).await?))
    }
}
