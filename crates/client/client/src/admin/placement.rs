//! Node labels, placement rules and the diagnosis of nodes.

use types::{Constraint, Lin, NodeId, SnapshotId};
use wire::{Connection, v1};

use crate::connection::router::TimeoutClass;
use crate::{Client, Result};

impl Client {
    /// Sets or replaces a directory's placement rule. Existing data moves in the background.
    ///
    /// # Errors
    /// `Conflict` if the nodes cannot meet a rule that is not `best_effort`.
    pub async fn set_rule(
        &self,
        directory: Lin,
        constraint: Constraint,
        best_effort: bool,
    ) -> Result<v1::PlacementRule> {
        let request = v1::SetRuleRequest { directory: directory.0, constraint: Some(constraint.into()), best_effort };
        call!(self, "set the placement rule", placement.set_rule(request)).await
    }

    /// Lists the placement rules by path.
    pub async fn rules(&self) -> Result<Vec<v1::PlacementRule>> {
        let mut rules =
            all_pages!(self, "list the placement rules", placement.list_rules(ListRulesRequest).rules).rules;
        rules.sort_by(|one, other| one.path.cmp(&other.path));
        Ok(rules)
    }

    /// Returns the rule that governs an inode, and where a file's data is.
    ///
    /// # Errors
    /// `NotFound` if the inode does not exist; `Denied` for a user in the client role.
    pub async fn explain(&self, lin: Lin, snapshot: Option<SnapshotId>) -> Result<v1::Explanation> {
        let request = v1::ExplainRequest { lin: lin.0, snapshot: snapshot.map(SnapshotId::get) };
        call!(self, "explain the placement", placement.explain(request)).await
    }

    /// Has peers measure a member, by default the connected one.
    ///
    /// # Errors
    /// Fails if no peer can measure it.
    pub async fn diagnose_member(&self, node: Option<NodeId>, labels: v1::NodeLabels) -> Result<v1::DiagnosisReport> {
        let request = v1::DiagnoseMemberRequest { node: node.map(NodeId::get), labels: Some(labels) };
        let send = |to: Connection| async move { to.diagnosis().diagnose_member(request).await };
        self.router().attempt_within(TimeoutClass::Long, "diagnose the node", send).await
    }

    /// Has the token's cluster measure the node at the other end of the admin socket, which has not joined yet.
    ///
    /// # Errors
    /// `Denied` if the token is used or unknown; `Conflict` if the node already belongs to a cluster.
    pub async fn diagnose_candidate(&self, token: String, labels: v1::NodeLabels) -> Result<v1::DiagnosisReport> {
        let request = v1::DiagnoseCandidateRequest { token, labels: Some(labels) };
        let send = |to: Connection| async move { to.diagnosis().diagnose_candidate(request).await };
        self.router().attempt_within(TimeoutClass::Long, "diagnose the node", send).await
    }

    rpcs! {
        /// Changes those of a node's labels that `labels` sets, and returns all of them.
        ///
        /// # Errors
        /// `NotFound` if the node does not exist.
        set_labels(SetLabelsRequest) -> NodeLabels = placement.set_labels, "set the labels";
        /// Removes a directory's own placement rule.
        ///
        /// # Errors
        /// `NotFound` if it has none.
        unset_rule(UnsetRuleRequest) -> UnsetRuleResponse = placement.unset_rule, "remove the placement rule";
        /// Starts a job that defragments a file or tree, or estimates the cost of that.
        ///
        /// # Errors
        /// `NotFound` if it does not exist.
        defragment(DefragmentRequest) -> Job = placement.defragment, "start the defragmentation";
    }
}
