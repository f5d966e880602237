//! Fuzz targets for `dev/fuzz`.

use std::fmt::Debug;
use std::time::Duration;

use prost::Message;
use runtime::File;

use crate::plan::spool::{SpoolPosition, SpoolReader, encode};
use crate::ransomware::signature::{Compressibility, HEAD_LENGTH, Profile};
use crate::rpc::convert::{decode_wait, encode_wait, examples};
use crate::rpc::{PullRequest, PullResponse, Report, Reservation, proto};

/// Decodes a `Work` message, selected by the first byte, and checks that it round-trips.
pub fn work(bytes: &[u8]) {
    match bytes {
        [0, bytes @ ..] => round_trip(bytes, PullRequest::try_from, proto::PullRequest::from),
        [1, bytes @ ..] => round_trip(bytes, PullResponse::try_from, proto::PullResponse::from),
        [2, bytes @ ..] => round_trip(bytes, Report::try_from, proto::ReportRequest::from),
        [3, bytes @ ..] => round_trip(bytes, Reservation::try_from, proto::ReserveRequest::from),
        [4, bytes @ ..] => round_trip(bytes, decode_wait, encode_wait),
        _ => {}
    }
}

fn round_trip<M, T, E>(bytes: &[u8], decode: fn(M) -> Result<T, E>, encode: fn(T) -> M)
where
    M: Message + Default,
    T: Clone + PartialEq + Debug,
{
    let parse = |bytes: &[u8]| decode(M::decode(bytes).ok()?).ok();
    if let Some(value) = parse(bytes) {
        assert_eq!(parse(&encode(value.clone()).encode_to_vec()), Some(value), "the message round-trips");
    }
}

/// Returns valid inputs for [`work`].
pub fn work_examples() -> Vec<Vec<u8>> {
    let messages = [
        (0, proto::PullRequest::from(examples::pull()).encode_to_vec()),
        (1, proto::PullResponse::from(PullResponse::Unit(examples::unit())).encode_to_vec()),
        (1, proto::PullResponse::from(PullResponse::Finished).encode_to_vec()),
        (2, proto::ReportRequest::from(examples::report()).encode_to_vec()),
        (3, proto::ReserveRequest::from(examples::reservation()).encode_to_vec()),
        (4, encode_wait(Duration::from_millis(1500)).encode_to_vec()),
    ];
    messages.map(|(kind, message)| [vec![kind], message].concat()).into()
}

/// Classifies the start of a file as ransomware detection does, and checks that an unchanged file never counts.
pub fn file_head(bytes: &[u8]) {
    let profile = Profile::new(bytes.get(..HEAD_LENGTH).unwrap_or(bytes), Compressibility::measure(bytes));
    assert!(!profile.without_signature().is_encryption_of(profile), "a file is not its own encryption");
}

/// Returns valid inputs for [`file_head`].
pub fn file_head_examples() -> Vec<Vec<u8>> {
    vec![
        include_bytes!("../../fixtures/plain.7z").to_vec(),
        include_bytes!("../../fixtures/encrypted.7z").to_vec(),
        include_bytes!("../../fixtures/encrypted.zip").to_vec(),
        include_bytes!("../../fixtures/invoice.pdf").to_vec(),
        b"a line of text\n".repeat(300),
    ]
}

/// Reads a file as a spooled unit and checks that it round-trips.
pub fn spooled_unit(file: File) {
    let length = file.len().expect("the input file is readable");
    let position = SpoolPosition { offset: 0, length: usize::try_from(length).expect("the input fits in memory") };
    if let Ok(unit) = (SpoolReader { file }).read(position) {
        assert_eq!(postcard::from_bytes(&encode(&unit)).as_ref(), Ok(&unit), "the unit round-trips");
    }
}

/// Returns a valid input for [`spooled_unit`].
pub fn spooled_unit_example() -> Vec<u8> {
    encode(&examples::unit())
}
