//! Restores the labels of nodes, the replica counts, erasure coding and the placement rules.
//!
//! A setting that the new nodes cannot meet would block writes, so it becomes a warning instead.

use backup::{Configuration, SavedPool};
use control::{By, optional};
use types::problem::{Remedy, Span};
use types::{ErrorKind, Labels, Lin, Operation, Pool, PoolId, PoolOperation, text};

use super::Configurer;
use crate::Result;

impl Configurer<'_> {
    pub(super) async fn add_placement(&mut self, saved: &Configuration) -> Result<()> {
        self.add_rules(saved).await?;
        let nodes = self.context.state.read(|view| view.nodes()).await?.len();
        for SavedPool { pool, directories, .. } in &saved.pools {
            if pool.id == PoolId::DEFAULT || !directories.is_empty() {
                self.set_erasure(pool, nodes).await?;
            }
        }
        let is_coded = saved.pools.iter().any(|saved| saved.pool.erasure.is_some());
        if is_coded { self.add_coded_groups().await } else { Ok(()) }
    }

    /// Without this, blocks would be replicated until the balancer has added the groups.
    async fn add_coded_groups(&self) -> Result<()> {
        let topology = self.context.host.topology().await?;
        let coded = topology.pools.iter().filter(|pool| pool.shards.is_some());
        let additions: Vec<_> = coded.filter_map(|pool| topology.new_groups(pool)).collect();
        for addition in additions {
            // The balancer may have added the groups already.
            self.context.try_propose(Operation::Pool(addition)).await?;
        }
        Ok(())
    }

    /// Restores the rules, and the labels and replica counts that decide whether they can be met.
    async fn add_rules(&mut self, saved: &Configuration) -> Result<()> {
        let state = &self.context.state;
        let nodes = state.read(|view| view.nodes()).await?;
        for (name, labels) in &saved.labels {
            match nodes.iter().find(|node| node.name == *name) {
                _ if *labels == Labels::default() => {}
                Some(node) => {
                    // Labels that the new node was given describe it better.
                    let label = |current: &mut Labels| {
                        if *current == Labels::default() {
                            current.clone_from(labels);
                        }
                    };
                    state.update(&node.id.to_string(), By::NODE, label).await?;
                }
                None => self.job.warn(
                    text!(
                        "the labels of node {} ({}) were not restored, because no node has that name",
                        Span::node(name),
                        Span::value(labels)
                    )
                    .remedy(Remedy::label_node()),
                ),
            }
        }
        for SavedPool { pool, directories, best_effort } in &saved.pools {
            if pool.replicas_fixed && (pool.id == PoolId::DEFAULT || !directories.is_empty()) {
                self.set_replicas(pool, nodes.len()).await?;
            }
            for &directory in directories {
                self.add_rule(directory, pool, best_effort.contains(&directory)).await?;
            }
        }
        Ok(())
    }

    async fn set_replicas(&mut self, saved: &Pool, nodes: usize) -> Result<()> {
        let replicas = saved.replicas_chosen.unwrap_or(saved.replicas);
        let what = format!("the replica count {replicas} of pool {:?}", saved.name());
        if usize::from(replicas) > nodes {
            self.job.warn(
                text!("{} was not restored: the cluster has too few nodes", Span::value(what))
                    .remedy(Remedy::join_node())
                    .remedy(Remedy::change_pool(saved.name())),
            );
            return Ok(());
        }
        let constraint = saved.constraint.clone();
        self.add(what.clone(), Operation::Pool(PoolOperation::Ensure { constraint })).await?;
        let pools = self.context.state.read(|view| view.pools()).await?;
        let Some(pool) = pools.iter().find(|pool| pool.constraint == saved.constraint) else { return Ok(()) };
        let set = PoolOperation::SetReplicas { pool: pool.id, replicas, fixed: true };
        if pool.replicas_fixed { Ok(()) } else { self.add(what, Operation::Pool(set)).await }
    }

    async fn set_erasure(&mut self, saved: &Pool, nodes: usize) -> Result<()> {
        let Some(policy) = saved.erasure else { return Ok(()) };
        let what = format!("the erasure coding {} of pool {:?}", policy.scheme, saved.name());
        let pools = self.context.state.read(|view| view.pools()).await?;
        let pool = pools.iter().find(|pool| pool.constraint == saved.constraint);
        let Some(pool) = pool.filter(|_| usize::from(policy.scheme.shards()) <= nodes) else {
            self.job.warn(
                text!("{} was not restored: the cluster has too few nodes", Span::value(what))
                    .remedy(Remedy::join_node())
                    .remedy(Remedy::change_pool(saved.name())),
            );
            return Ok(());
        };
        let set = PoolOperation::SetErasure { pool: pool.id, erasure: Some(policy) };
        if pool.erasure.is_some() { Ok(()) } else { self.add(what, Operation::Pool(set)).await }
    }

    async fn add_rule(&mut self, directory: Lin, Pool { constraint, .. }: &Pool, best_effort: bool) -> Result<()> {
        let path = self.context.state.read(move |view| optional(view.directory_path(directory))).await?;
        let Some(path) = path else {
            self.job.warn(format!("a placement rule ({constraint}) was not restored: no backup has its directory"));
            return Ok(());
        };
        match self.context.host.set_rule(directory, constraint.clone(), best_effort).await {
            Err(error) if matches!(error.kind(), ErrorKind::Conflict | ErrorKind::InvalidRequest) => {
                let path = String::from_utf8_lossy(path.as_deref().unwrap_or_default());
                self.job.warn(format!("the placement rule of {path} was not restored: {error}"));
                Ok(())
            }
            result => Ok(result?),
        }
    }
}
