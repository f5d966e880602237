//! Fuzz targets for the untrusted input that this crate decodes.

use std::fmt::Debug;

use backup::{Item, PullRequest, PullResponse, Report, Unit, WorkerId};
use serde::Serialize;
use serde::de::DeserializeOwned;
use types::{Fence, Incarnation, JobId, Lin, NodeId};

use crate::backups::{decode, encode};

const PULL: u8 = 0;
const PULLED: u8 = 1;
const REPORT: u8 = 2;

/// Decodes a backup work message, whose type the first byte selects, and checks that it round-trips.
pub fn work(bytes: &[u8]) {
    let Some((kind, payload)) = bytes.split_first() else { return };
    match *kind {
        PULL => round_trip::<PullRequest>(payload),
        PULLED => round_trip::<PullResponse>(payload),
        REPORT => round_trip::<Report>(payload),
        _ => {}
    }
}

fn round_trip<T: Serialize + DeserializeOwned + PartialEq + Debug>(payload: &[u8]) {
    if let Ok(message) = decode::<T>(payload) {
        assert_eq!(decode::<T>(&encode(&message)).ok().as_ref(), Some(&message), "message must round-trip");
    }
}

/// Returns a valid input for [`work`] of each type.
#[must_use]
pub fn work_examples() -> Vec<Vec<u8>> {
    let (job, fence, node) = (JobId(7), Fence(2), NodeId(3));
    let worker = WorkerId { node, incarnation: Incarnation(9), start: 1 };
    let large = Item { lin: Lin(8), from: 0, until: Some(1 << 28) };
    let unit = Unit::new(vec![Item::whole(Lin(7)), large], 1 << 28, Some(node));
    let units = vec![unit.name.clone()];
    let report = Report {
        job,
        fence,
        worker,
        object: None,
        units,
        lins: 2,
        failure: Some("a reason".to_owned()),
        rejected: true,
    };
    let examples = [
        (PULL, encode(&PullRequest { job, fence, worker, number: 3 })),
        (PULLED, encode(&PullResponse::Unit(unit))),
        (PULLED, encode(&PullResponse::Finished)),
        (REPORT, encode(&report)),
    ];
    examples.map(|(kind, payload)| [&[kind], &payload[..]].concat()).into()
}
