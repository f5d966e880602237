//! Volume metrics.

use runtime::Metrics;
use runtime::metrics::{Counter, Family, Gauge, Labels};
use types::VolumeId;

/// Metric families shared by all volumes of a process.
#[derive(Clone, Debug)]
pub struct BlockStoreMetrics(VolumeMetrics<Family<Labels, Counter>, Family<Labels, Gauge>>);

impl BlockStoreMetrics {
    /// Registers the metric families. Call it once per registry.
    pub fn new(metrics: &Metrics) -> Self {
        Self(VolumeMetrics {
            puts: metrics.counters("volume_puts", "Blocks written"),
            put_bytes: metrics.counters("volume_put_bytes", "Stored bytes of the blocks written"),
            get_bytes: metrics.counters("volume_get_bytes", "Stored bytes read for clients, peers and backups"),
            removals: metrics.counters("volume_removals", "Blocks removed"),
            syncs: metrics.counters("volume_syncs", "Segment fdatasync calls"),
            quarantined: metrics.counters("volume_quarantined", "Blocks quarantined after failing verification"),
            dead_bytes: metrics.gauges("volume_dead_bytes", "Bytes of dead records in segments awaiting compaction"),
            copied_bytes: metrics.counters("volume_copied_bytes", "Bytes of live records copied by compaction"),
            segments_removed: metrics.counters("volume_segments_removed", "Segments deleted by compaction"),
            reopened: metrics.counters("volume_reopened", "Successful reopens after a write error or index corruption"),
            quarantined_blocks: metrics.gauges("volume_quarantined_blocks", "Blocks currently in quarantine"),
            listed_blocks: metrics.counters("volume_listed_blocks", "Blocks examined by orphan collection"),
            scrubbed_blocks: metrics.counters("volume_scrubbed_blocks", "Blocks verified by scrub"),
            scrubbed_bytes: metrics.counters("volume_scrubbed_bytes", "Stored bytes verified by scrub"),
            scrub_completed: metrics
                .gauges("volume_scrub_completed_timestamp_seconds", "Unix time of the last completed scrub pass"),
        })
    }

    pub(crate) fn of(&self, volume: VolumeId) -> VolumeMetrics {
        let labels = vec![("volume", volume.to_string())];
        let counter = |family: &Family<Labels, Counter>| family.get_or_create(&labels).clone();
        let gauge = |family: &Family<Labels, Gauge>| family.get_or_create(&labels).clone();
        VolumeMetrics {
            puts: counter(&self.0.puts),
            put_bytes: counter(&self.0.put_bytes),
            get_bytes: counter(&self.0.get_bytes),
            removals: counter(&self.0.removals),
            syncs: counter(&self.0.syncs),
            quarantined: counter(&self.0.quarantined),
            dead_bytes: gauge(&self.0.dead_bytes),
            copied_bytes: counter(&self.0.copied_bytes),
            segments_removed: counter(&self.0.segments_removed),
            reopened: counter(&self.0.reopened),
            quarantined_blocks: gauge(&self.0.quarantined_blocks),
            listed_blocks: counter(&self.0.listed_blocks),
            scrubbed_blocks: counter(&self.0.scrubbed_blocks),
            scrubbed_bytes: counter(&self.0.scrubbed_bytes),
            scrub_completed: gauge(&self.0.scrub_completed),
        }
    }
}

/// The metrics of one volume or, with families as counters `C` and gauges `G`, of all.
#[derive(Clone, Debug)]
pub(crate) struct VolumeMetrics<C = Counter, G = Gauge> {
    pub(crate) puts: C,
    pub(crate) put_bytes: C,
    pub(crate) get_bytes: C,
    pub(crate) removals: C,
    pub(crate) syncs: C,
    pub(crate) quarantined: C,
    pub(crate) dead_bytes: G,
    pub(crate) copied_bytes: C,
    pub(crate) segments_removed: C,
    pub(crate) reopened: C,
    pub(crate) quarantined_blocks: G,
    pub(crate) listed_blocks: C,
    pub(crate) scrubbed_blocks: C,
    pub(crate) scrubbed_bytes: C,
    pub(crate) scrub_completed: G,
}
