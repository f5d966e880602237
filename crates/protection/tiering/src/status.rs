//! Reports on tiered data.

use std::collections::BTreeMap;

use backup::sites::{ReadKey, TieringKey};
use namespace::View;
use serde::{Deserialize, Serialize};
use types::problem::Problem;
use types::{FileKind, Lin, Record, SnapshotId};
use wire::v1;

use crate::Result;
use crate::pins::Pins;
use crate::scan::{LocatedExtent, Scan};

/// Why passes failed, by subject: `policy NAME`, `pinned files` or `recovered files`. There is one such record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problems(pub BTreeMap<String, Problem>);

impl Record for Problems {
    const KIND: &'static str = "tiering status";
}

impl Problems {
    pub const NAME: &'static str = "policies";

    pub fn load(view: &View) -> Result<Self> {
        Ok(view.record::<Self>(Self::NAME)?.map(|stored| stored.value).unwrap_or_default())
    }
}

/// Reports on all sites and policies. `has_key` says whether this node holds a version of a tiering key. Blocks.
pub fn status(view: &View, has_key: impl Fn(u64) -> bool) -> Result<v1::TieringStatus> {
    let usage = view.tiered_usage()?;
    let mut sites = Vec::new();
    for site in view.sites()? {
        let usage = usage.get(&site.id).copied().unwrap_or_default();
        sites.push(v1::SiteTiering {
            site: site.id.0,
            has_tiering_key: TieringKey::of(view, site.repository)?
                .is_some_and(|key| key.versions.into_iter().all(&has_key)),
            has_private_key: ReadKey::is_granted(view, site.repository)?,
            name: site.name,
            tiered_blocks: usage.blocks,
            tiered_bytes: usage.bytes,
        });
    }
    Ok(v1::TieringStatus {
        sites,
        problems: Problems::load(view)?.0.into_iter().map(|(subject, problem)| (subject, problem.into())).collect(),
    })
}

/// Reports on an inode, given a view of the head. Blocks.
///
/// # Errors
/// The inode or the snapshot does not exist.
pub fn describe(head: &View, lin: Lin, snapshot: Option<SnapshotId>) -> Result<v1::FileTiering> {
    let view = snapshot.map_or_else(|| Ok(head.clone()), |snapshot| head.at_covered(snapshot))?;
    let mut tiered_bytes = 0;
    if view.attributes(lin)?.kind == FileKind::File && !head.tiered_usage()?.is_empty() {
        let mut scan = Scan::new(vec![lin], snapshot);
        while !scan.is_finished() {
            let tiered = scan.batch(head)?.into_iter().filter(LocatedExtent::is_tiered);
            tiered_bytes += tiered.map(|found| u64::from(found.extent.length)).sum::<u64>();
        }
    }
    Ok(v1::FileTiering { tiered_bytes, pinned: Pins::load(head)?.covers(head, lin)? })
}
