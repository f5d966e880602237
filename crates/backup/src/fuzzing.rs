//! Fuzz targets for `dev/fuzz`.

use runtime::File;
use types::{Lin, NodeId};

use crate::plan::spool::{SpoolPosition, SpoolReader, encode};
use crate::plan::{Item, Unit};

/// Reads a file as a spooled unit and checks that it round-trips.
pub fn spooled_unit(file: File) {
    let length = file.len().expect("the input file is readable");
    let position = SpoolPosition { offset: 0, length: usize::try_from(length).expect("the input fits in memory") };
    if let Ok(unit) = (SpoolReader { file }).read(position) {
        assert_eq!(postcard::from_bytes(&encode(&unit)).as_ref(), Ok(&unit), "the unit round-trips");
    }
}

/// Returns an encoded unit with a whole file and a file range.
#[must_use]
pub fn spooled_unit_example() -> Vec<u8> {
    let part = Item { lin: Lin(8), from: 1 << 28, until: Some(1 << 29) };
    encode(&Unit::new(vec![Item::whole(Lin(7)), part], 1 << 28, Some(NodeId(3))))
}
