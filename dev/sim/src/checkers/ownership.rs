//! At most one cluster commits to a site. This judges the requests that reach the bucket.

use std::collections::{BTreeMap, BTreeSet};

use repo::names::{MIRROR_PREFIX, Name};
use types::Generation;

/// What the clusters, which are known by their numbers, have stored at one site.
#[derive(Default)]
pub(crate) struct Ownership {
    /// The clusters that have stored an owner object. Two that adopt at the same time can choose the same generation.
    claims: BTreeMap<Generation, BTreeSet<usize>>,
    /// The cluster that has stored the commits and journal entries of each generation.
    writers: BTreeMap<Generation, usize>,
    /// The generations that have stored a manifest before they were fenced, but not its commit. That commit may still arrive,
    /// because a writer cannot check the owner and upload in one step.
    prepared: BTreeSet<Generation>,
    commits: BTreeSet<Name>,
}

impl Ownership {
    /// Returns whether `cluster` has stored an owner object of the newest generation.
    pub(crate) fn is_owner(&self, cluster: usize) -> bool {
        self.claims.last_key_value().is_some_and(|(_, clusters)| clusters.contains(&cluster))
    }

    /// Returns the number of commits that have ever been stored.
    pub(crate) fn commits(&self) -> usize {
        self.commits.len()
    }

    /// Records that `cluster` stores an object, and fails with the reason if it must not.
    pub(crate) fn put(&mut self, cluster: usize, object: &str) -> Result<(), String> {
        match object.trim_start_matches(MIRROR_PREFIX).parse() {
            Ok(Name::Owner { generation, .. }) => _ = self.claims.entry(generation).or_default().insert(cluster),
            Ok(Name::Manifest(writer)) if !self.is_fenced(writer.generation) => {
                self.prepared.insert(writer.generation);
            }
            Ok(Name::Journal(interval)) => self.check_writer(cluster, interval.journal.generation)?,
            Ok(name @ Name::Commit { writer, .. }) if !self.commits.contains(&name) => {
                self.commits.insert(name);
                self.check_writer(cluster, writer.generation)?;
                if !self.prepared.remove(&writer.generation) && self.is_fenced(writer.generation) {
                    return Err("it was fenced before it prepared this commit".to_owned());
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn is_fenced(&self, generation: Generation) -> bool {
        self.claims.last_key_value().is_some_and(|(newest, _)| *newest > generation)
    }

    fn check_writer(&mut self, cluster: usize, generation: Generation) -> Result<(), String> {
        if !self.claims.get(&generation).is_some_and(|clusters| clusters.contains(&cluster)) {
            return Err(format!("it has no owner object of generation {}", generation.0));
        }
        let first = *self.writers.entry(generation).or_insert(cluster);
        if first == cluster { Ok(()) } else { Err(format!("cluster {first} writes in the same generation")) }
    }
}

#[cfg(test)]
mod tests {
    use repo::names::Writer;
    use types::{Epoch, Fence, Incarnation, NodeId};

    use super::*;

    fn adopt(site: &mut Ownership, cluster: usize, generation: u64) {
        site.put(cluster, &format!("owner/{:016x}-{cluster:032x}", !generation)).unwrap();
        assert!(site.is_owner(cluster));
    }

    /// Stores the manifest of a commit, and returns the commit's name.
    fn prepare(site: &mut Ownership, cluster: usize, generation: u64, number: u64) -> String {
        let writer = Writer {
            generation: Generation(generation),
            epoch: Epoch(number),
            fence: Fence(1),
            node: NodeId(1),
            incarnation: Incarnation(1),
            sequence: 0,
        };
        site.put(cluster, &Name::Manifest(writer).to_string()).unwrap();
        Name::Commit { number, writer }.to_string()
    }

    #[test]
    fn fenced_cluster_may_only_finish_the_commit_that_it_had_prepared() {
        let mut site = Ownership::default();
        adopt(&mut site, 1, 1);
        let in_flight = prepare(&mut site, 1, 1, 1);
        adopt(&mut site, 2, 2);
        site.put(1, &in_flight).unwrap();
        site.put(1, &format!("{MIRROR_PREFIX}{in_flight}")).unwrap();
        let late = prepare(&mut site, 1, 1, 2);
        assert!(site.put(1, &late).unwrap_err().contains("fenced"));
    }

    #[test]
    fn generation_has_one_writer() {
        let mut site = Ownership::default();
        adopt(&mut site, 1, 1);
        adopt(&mut site, 2, 1);
        let commits = [1, 2, 3].map(|cluster| prepare(&mut site, cluster, 1, cluster as u64));
        site.put(1, &commits[0]).unwrap();
        assert!(site.put(2, &commits[1]).unwrap_err().contains("same generation"));
        assert!(site.put(3, &commits[2]).unwrap_err().contains("no owner object"));
    }
}
