//! What a node reads from others and from its directory, as functions of bytes: for the fuzzer (crate `fuzz`), and for nobody
//! else.

use std::fmt::Debug;

use backup::{Item, Pull, Pulled, Report, Unit, WorkerId};
use bytes::Bytes;
use prost::Message as _;
use serde::Serialize;
use serde::de::DeserializeOwned;
use types::{BlockId, Digest, Fence, Incarnation, JobId, Lin, NodeId, SessionId};
use wire::v1;

use crate::backing_up::{decode, encode};
use crate::replication::StoredBlock;
use crate::witness;

const PULL: u8 = 0;
const PULLED: u8 = 1;
const REPORT: u8 = 2;

/// What workers and the owner of their job send each other. The first byte says what it is.
pub fn work(bytes: &[u8]) {
    let Some((kind, payload)) = bytes.split_first() else { return };
    match *kind {
        PULL => recoded::<Pull>(payload),
        PULLED => recoded::<Pulled>(payload),
        REPORT => recoded::<Report>(payload),
        _ => {}
    }
}

/// What is accepted comes back as it was.
fn recoded<T: Serialize + DeserializeOwned + PartialEq + Debug>(payload: &[u8]) {
    if let Ok(message) = decode::<T>(payload) {
        assert_eq!(decode::<T>(&encode(&message)).ok().as_ref(), Some(&message), "a message comes back as it was");
    }
}

/// One of each.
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
        (PULL, encode(&Pull { job, fence, worker, number: 3 })),
        (PULLED, encode(&Pulled::Unit(unit))),
        (PULLED, encode(&Pulled::Finished)),
        (REPORT, encode(&report)),
    ];
    examples.map(|(kind, payload)| [&[kind], &payload[..]].concat()).into()
}

/// A block that a client or another node puts here.
pub fn block(bytes: &[u8]) {
    let read = |message: v1::StoredBlock| StoredBlock::try_from(message).ok();
    let Some(block) = v1::StoredBlock::decode(bytes).ok().and_then(read) else { return };
    let said = v1::StoredBlock::from(&block);
    let again = read(said.clone()).map(|again| v1::StoredBlock::from(&again));
    assert_eq!(again, Some(said), "a block comes back as it was");
}

/// Such a block.
#[must_use]
pub fn block_example() -> Vec<u8> {
    let id = BlockId { session: SessionId(3), sequence: 4 };
    let block = StoredBlock { id, digest: Digest([6; 32]), stored: Bytes::from_static(b"some bytes") };
    v1::StoredBlock::from(&block).encode_to_vec()
}

/// The file that says until when the node's clock was right.
pub fn clock(bytes: &[u8]) {
    let _ = witness::parse(bytes);
}

/// Such a file.
#[must_use]
pub fn clock_example() -> Vec<u8> {
    witness::record(1_700_000_000).into_bytes()
}
