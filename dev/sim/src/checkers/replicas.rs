//! Whenever the status has been healthy for a while, the disks hold the promised replicas.
//!
//! The checker writes incompressible probe files throughout the run, and looks for their bytes in the volumes' segments. It thus
//! trusts no index. A removed block is not found, because its payload is punched out.
//!
//! The same probes and answers serve the checker of what the data survives.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use super::survival::{self, Inventory};
use crate::cluster::Output;
use crate::workloads::operator::{Operator, text};
use crate::{Failure, Run, Workload};

const PATH: &str = "/probes";
const STATUS: &str = "cluster status";
/// Too large to be inline, and too small to be split or erasure-coded.
const PROBE_BYTES: usize = 8 << 10;
/// Large enough to be erasure-coded, and too small to be split.
const LARGE_PROBE_BYTES: usize = 130 << 10;
/// Segments are sampled at this distance.
pub(crate) const STRIDE: usize = 256;
pub(crate) const SAMPLE_BYTES: usize = 16;
/// How long the status may take to show a loss.
const DETECTION_TIME: Duration = Duration::from_secs(20);

/// The checker. It is a workload, because it runs during the faults.
pub struct Replicas {
    writer: Operator,
    watcher: Operator,
    /// The default pool grows to this. Its own report is not trusted.
    promised: usize,
    /// The number of the probe that was begun last.
    last_probe: u64,
    /// When each probe was acknowledged, by its number.
    probes: BTreeMap<u64, Duration>,
    /// Since when all answers have been healthy. Each inspection restarts it.
    healthy_since: Option<Duration>,
    /// Each inspection restarts it.
    claim: Option<Claim>,
}

/// What all answers since some time have said that the data survives.
#[derive(Clone, Copy)]
struct Claim {
    since: Duration,
    /// The least number of nodes.
    losses: u64,
}

impl Replicas {
    /// Creates the checker.
    pub fn new(run: &Run) -> Self {
        Self {
            writer: Operator::new(run, "probes", Duration::from_secs(5)),
            watcher: Operator::new(run, "status", Duration::from_secs(2)),
            promised: run.nodes.count().min(3),
            last_probe: 0,
            probes: BTreeMap::new(),
            healthy_since: None,
            claim: None,
        }
    }

    /// Creates a checker that writes enough probes for a single short fault to affect some.
    pub(crate) fn eager(run: &Run) -> Self {
        Self { writer: Operator::new(run, "probes", Duration::from_secs(2)), ..Self::new(run) }
    }

    fn write_probes(&mut self, run: &Run) {
        if self.writer.poll().is_some_and(|result| result.is_ok()) {
            self.probes.insert(self.last_probe, run.world.now());
        }
        if self.writer.is_ready() {
            self.last_probe += 1;
            self.writer.begin(&format!("fs put - {PATH}/{}", self.last_probe), &content(self.last_probe));
        }
    }

    /// Notes an answer, and inspects the disks if it is time.
    fn observe(&mut self, run: &Run, is_healthy: bool) -> Result<(), Failure> {
        let now = run.world.now();
        self.healthy_since = is_healthy.then(|| self.healthy_since.unwrap_or(now).max(run.reverted_at()));
        let Some(since) = self.healthy_since.filter(|since| now >= *since + DETECTION_TIME) else { return Ok(()) };
        self.healthy_since = Some(now);
        self.inspect(run, since)
    }

    /// Notes how many nodes an answer allows to be lost, and inspects the disks if it is time.
    fn observe_claim(&mut self, run: &Run, losses: Option<u64>) -> Result<(), Failure> {
        let now = run.world.now();
        let earlier = self.claim.take().filter(|claim| claim.since > run.reverted_at());
        let Some(losses) = losses else { return Ok(()) };
        let latest = Claim { since: now, losses };
        // A higher claim starts anew, or a moment of degradation would excuse it.
        let claim = earlier.filter(|claim| claim.losses >= losses).map_or(latest, |claim| Claim { losses, ..claim });
        let is_due = now >= claim.since + survival::DETECTION_TIME;
        self.claim = Some(if is_due { latest } else { claim });
        if is_due { self.inspect_claim(run, claim) } else { Ok(()) }
    }

    fn inspect_claim(&self, run: &Run, claim: Claim) -> Result<(), Failure> {
        // The status does not cover damage that nothing has read yet. Only one node has any.
        let unknown = u64::from(run.world.trace().counts().contains_key("flipped-bit"));
        let Some(losses) = claim.losses.checked_sub(unknown) else { return Ok(()) };
        let inventory = Inventory::take(run);
        for probe in self.written_by(claim.since) {
            inventory.check(&format!("{PATH}/{probe}"), &content(probe), losses)?;
        }
        run.world.record(format_args!("the probes survive the loss of {losses} nodes"));
        Ok(())
    }

    fn written_by(&self, time: Duration) -> impl Iterator<Item = u64> {
        self.probes.iter().filter(move |(_, at)| **at <= time).map(|(probe, _)| *probe)
    }

    /// Checks the small probes that were written by `since`.
    fn inspect(&self, run: &Run, since: Duration) -> Result<(), Failure> {
        let probes: Vec<u64> = self.written_by(since).filter(|probe| !is_large(*probe)).collect();
        let samples = samples(&probes);
        let on_node = |index| found(&run.segments(index), &samples);
        let nodes: Vec<_> = (0..run.nodes.count()).map(on_node).collect();
        for probe in &probes {
            let count = nodes.iter().filter(|held| held.contains(probe)).count();
            if count < self.promised {
                let message =
                    format!("healthy since {since:?}, but {PATH}/{probe} has {count} of {} replicas", self.promised);
                return Err(Failure::new("replicas", message));
            }
        }
        run.world.record(format_args!("{} probes have all their replicas", probes.len()));
        Ok(())
    }
}

fn is_large(probe: u64) -> bool {
    probe % 3 == 2
}

fn content(probe: u64) -> Vec<u8> {
    // Other workloads use small numbers as seeds.
    testkit::noise(u64::MAX - probe, if is_large(probe) { LARGE_PROBE_BYTES } else { PROBE_BYTES })
}

fn is_healthy(status: &Output) -> bool {
    status.code == Some(0) && text(&status.last_row(), "health") == "healthy"
}

fn claimed_losses(status: &Output) -> Option<u64> {
    status.rows().last()?.pointer("/survival/nodes")?.as_u64()
}

/// Returns the probe of each sample. Two samples hit each copy, so that a flipped bit, which only a scrub finds, hides none.
fn samples(probes: &[u64]) -> BTreeMap<Vec<u8>, u64> {
    let mut samples = BTreeMap::new();
    for &probe in probes {
        samples.extend(content(probe).windows(SAMPLE_BYTES).take(2 * STRIDE).map(|sample| (sample.to_vec(), probe)));
    }
    samples
}

/// Returns the probes that the segments contain.
pub(crate) fn found(segments: &[PathBuf], samples: &BTreeMap<Vec<u8>, u64>) -> BTreeSet<u64> {
    let mut probes = BTreeSet::new();
    for path in segments {
        let bytes = std::fs::read(path).unwrap_or_default();
        probes.extend(bytes.chunks(STRIDE).filter_map(|chunk| samples.get(chunk.get(..SAMPLE_BYTES)?).copied()));
    }
    probes
}

impl Workload for Replicas {
    fn start(&mut self, run: &Run) -> Result<(), Failure> {
        self.writer.require(&format!("fs mkdir -p {PATH}"))?;
        // The faults may fail all later probes.
        self.writer.insist(&format!("fs put - {PATH}/0"), &content(0))?;
        self.probes.insert(0, run.world.now());
        Ok(())
    }

    fn tick(&mut self, run: &Run) -> Result<(), Failure> {
        self.write_probes(run);
        if let Some(result) = self.watcher.poll_output() {
            self.observe(run, result.as_ref().is_ok_and(is_healthy))?;
            self.observe_claim(run, result.as_ref().ok().and_then(claimed_losses))?;
        }
        if self.watcher.is_ready() {
            self.watcher.begin(STATUS, &[]);
        }
        Ok(())
    }

    fn check(&mut self, run: &Run) -> Result<(), Failure> {
        self.writer.interrupt();
        self.watcher.interrupt();
        // The first answer may predate the detection of the last fault.
        self.watcher.repeat(STATUS, &[], is_healthy)?;
        run.world.advance(DETECTION_TIME);
        let status = self.watcher.repeat(STATUS, &[], is_healthy)?;
        let losses = claimed_losses(&status).ok_or_else(|| Failure::new("survival", format!("none in {status}")))?;
        self.inspect_claim(run, Claim { since: run.world.now(), losses })?;
        self.inspect(run, run.world.now())
    }

    fn remove_data(&mut self, _: &Run) -> Result<bool, Failure> {
        self.writer.delete(&format!("fs rm -r {PATH}")).map(|()| true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_a_probe_at_any_offset_despite_a_flipped_bit() {
        let dir = tempfile::tempdir().unwrap();
        let samples = samples(&[1, 2]);
        for offset in [0, 1, 161, STRIDE - 1] {
            let mut segment = [vec![0; offset], content(1)].concat();
            segment[STRIDE] ^= 1;
            std::fs::write(dir.path().join("segment"), segment).unwrap();
            assert_eq!(found(&[dir.path().join("segment")], &samples), BTreeSet::from([1]));
        }
    }
}
