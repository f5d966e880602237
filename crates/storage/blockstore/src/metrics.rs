//! Volume metrics.

use runtime::Metrics;
use runtime::metrics::{Counter, Family, Gauge, Labels};
use types::VolumeId;

/// Declares each metric once, for all volumes and for one.
macro_rules! volume_metrics {
    ($($field:ident: $kind:ty = $register:ident($name:literal, $help:literal),)*) => {
        /// Metric families shared by all volumes of a process.
        #[derive(Clone, Debug)]
        pub struct BlockStoreMetrics {
            $($field: Family<Labels, $kind>,)*
        }

        /// The metrics of one volume.
        #[derive(Clone, Debug)]
        pub(crate) struct VolumeMetrics {
            $(pub(crate) $field: $kind,)*
        }

        impl BlockStoreMetrics {
            /// Registers the metric families. Call it once per registry.
            pub fn new(metrics: &Metrics) -> Self {
                Self { $($field: metrics.$register($name, $help),)* }
            }

            pub(crate) fn of(&self, volume: VolumeId) -> VolumeMetrics {
                let labels = vec![("volume", volume.to_string())];
                $(let $field = self.$field.get_or_create(&labels).clone();)*
                VolumeMetrics { $($field,)* }
            }
        }
    };
}

volume_metrics! {
    puts: Counter = counters("volume_puts", "Blocks written"),
    put_bytes: Counter = counters("volume_put_bytes", "Stored bytes of the blocks written"),
    get_bytes: Counter = counters("volume_get_bytes", "Stored bytes read for clients, peers and backups"),
    removals: Counter = counters("volume_removals", "Blocks removed"),
    syncs: Counter = counters("volume_syncs", "Segment fdatasync calls"),
    quarantined: Counter = counters("volume_quarantined", "Blocks quarantined after failing verification"),
    dead_bytes: Gauge = gauges("volume_dead_bytes", "Bytes of dead records in segments awaiting compaction"),
    copied_bytes: Counter = counters("volume_copied_bytes", "Bytes of live records copied by compaction"),
    segments_removed: Counter = counters("volume_segments_removed", "Segments deleted by compaction"),
    reopened: Counter = counters("volume_reopened", "Successful reopens after a write error or index corruption"),
    quarantined_blocks: Gauge = gauges("volume_quarantined_blocks", "Blocks currently in quarantine"),
    listed_blocks: Counter = counters("volume_listed_blocks", "Blocks examined by orphan collection"),
    scrubbed_blocks: Counter = counters("volume_scrubbed_blocks", "Blocks verified by scrub"),
    scrubbed_bytes: Counter = counters("volume_scrubbed_bytes", "Stored bytes verified by scrub"),
    scrub_completed: Gauge =
        gauges("volume_scrub_completed_timestamp_seconds", "Unix time of the last completed scrub pass"),
}
