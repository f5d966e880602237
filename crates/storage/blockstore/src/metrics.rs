//! Volume metrics.

use runtime::Metrics;
use runtime::metrics::{Counter, Family, Gauge, Labels};
use types::VolumeId;

/// Metric families shared by all volumes of a process.
#[derive(Clone, Debug)]
pub struct BlockStoreMetrics {
    puts: Family<Labels, Counter>,
    put_bytes: Family<Labels, Counter>,
    get_bytes: Family<Labels, Counter>,
    removals: Family<Labels, Counter>,
    syncs: Family<Labels, Counter>,
    quarantined: Family<Labels, Counter>,
    dead_bytes: Family<Labels, Gauge>,
    copied_bytes: Family<Labels, Counter>,
    segments_removed: Family<Labels, Counter>,
    reopened: Family<Labels, Counter>,
    quarantined_blocks: Family<Labels, Gauge>,
    listed_blocks: Family<Labels, Counter>,
    scrubbed_blocks: Family<Labels, Counter>,
    scrubbed_bytes: Family<Labels, Counter>,
    scrub_completed: Family<Labels, Gauge>,
}

impl BlockStoreMetrics {
    /// Registers the metric families. Call it once per registry.
    pub fn new(metrics: &Metrics) -> Self {
        Self {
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
        }
    }

    pub(crate) fn of(&self, volume: VolumeId) -> VolumeMetrics {
        let labels = vec![("volume", volume.to_string())];
        let counter = |family: &Family<Labels, Counter>| family.get_or_create(&labels).clone();
        let gauge = |family: &Family<Labels, Gauge>| family.get_or_create(&labels).clone();
        VolumeMetrics {
            puts: counter(&self.puts),
            put_bytes: counter(&self.put_bytes),
            get_bytes: counter(&self.get_bytes),
            removals: counter(&self.removals),
            syncs: counter(&self.syncs),
            quarantined: counter(&self.quarantined),
            dead_bytes: gauge(&self.dead_bytes),
            copied_bytes: counter(&self.copied_bytes),
            segments_removed: counter(&self.segments_removed),
            reopened: counter(&self.reopened),
            quarantined_blocks: gauge(&self.quarantined_blocks),
            listed_blocks: counter(&self.listed_blocks),
            scrubbed_blocks: counter(&self.scrubbed_blocks),
            scrubbed_bytes: counter(&self.scrubbed_bytes),
            scrub_completed: gauge(&self.scrub_completed),
        }
    }
}

/// Metrics of one volume.
#[derive(Clone, Debug)]
pub(crate) struct VolumeMetrics {
    pub(crate) puts: Counter,
    pub(crate) put_bytes: Counter,
    pub(crate) get_bytes: Counter,
    pub(crate) removals: Counter,
    pub(crate) syncs: Counter,
    pub(crate) quarantined: Counter,
    pub(crate) dead_bytes: Gauge,
    pub(crate) copied_bytes: Counter,
    pub(crate) segments_removed: Counter,
    pub(crate) reopened: Counter,
    pub(crate) quarantined_blocks: Gauge,
    pub(crate) listed_blocks: Counter,
    pub(crate) scrubbed_blocks: Counter,
    pub(crate) scrubbed_bytes: Counter,
    pub(crate) scrub_completed: Gauge,
}
