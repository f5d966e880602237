//! The same types in two releases.

use std::collections::BTreeMap;

use super::{DecodeError, decode, encode, is_default, take, take_within};

mod old {
    use serde::{Deserialize, Serialize};

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    pub struct Row {
        pub steps: Vec<Step>,
        pub size: u64,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    pub enum Step {
        Stop,
        Move { to: Place },
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    pub struct Place {
        pub node: u32,
    }
}

mod new {
    use serde::{Deserialize, Serialize};

    #[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
    pub struct Row {
        pub steps: Vec<Step>,
        pub size: u64,
        #[serde(default, skip_serializing_if = "super::is_default")]
        pub label: String,
        #[serde(default, skip_serializing_if = "super::is_default")]
        pub owner: Option<u32>,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    pub enum Step {
        Stop,
        Move {
            to: Place,
            #[serde(default, skip_serializing_if = "super::is_default")]
            is_urgent: bool,
        },
        Wait(u32),
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    pub struct Place {
        pub node: u32,
        #[serde(default, skip_serializing_if = "super::is_default")]
        pub volume: u32,
    }
}

const OLD_BYTES: [u8; 9] = [0b11, 2, 1, 0b1, 0b1, 7, 0, 172, 2];

fn old_row() -> old::Row {
    old::Row { steps: vec![old::Step::Move { to: old::Place { node: 7 } }, old::Step::Stop], size: 300 }
}

fn new_row(volume: u32, is_urgent: bool) -> new::Row {
    let steps = vec![new::Step::Move { to: new::Place { node: 7, volume }, is_urgent }, new::Step::Stop];
    new::Row { steps, size: 300, ..new::Row::default() }
}

#[test]
fn releases_agree_on_bytes_until_a_new_field_is_used() {
    assert_eq!(encode(&old_row()), OLD_BYTES);
    assert_eq!(encode(&new_row(0, false)), OLD_BYTES);
    assert_eq!(decode(&OLD_BYTES), Ok(old_row()));
    assert_eq!(decode(&OLD_BYTES), Ok(new_row(0, false)));
}

#[test]
fn old_release_refuses_every_addition_that_the_new_one_reads() {
    let additions = [
        (new_row(5, false), "Place"),
        (new_row(0, true), "Step"),
        (new::Row { steps: vec![new::Step::Wait(1)], ..new_row(0, false) }, "Step"),
        (new::Row { label: "a".to_owned(), ..new_row(0, false) }, "Row"),
        (new::Row { owner: Some(1), ..new_row(0, false) }, "Row"),
    ];
    for (row, type_name) in additions {
        let bytes = encode(&row);
        assert_eq!(decode::<old::Row>(&bytes), Err(DecodeError::Newer { type_name }));
        assert_eq!(decode(&bytes), Ok(row));
    }
}

#[test]
fn omitted_field_before_a_present_one_may_lengthen_the_mask() {
    #[derive(Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
    struct Wide {
        a: (),
        b: (),
        c: (),
        d: (),
        e: (),
        f: (),
        #[serde(default, skip_serializing_if = "is_default")]
        g: u8,
        h: u8,
    }
    let value = (1_u8, Wide { h: 9, ..Wide::default() }, 2_u8);
    let bytes = encode(&value);
    assert_eq!(bytes, [1, 0b1011_1111, 1, 9, 2]);
    assert_eq!(decode(&bytes), Ok(value));
}

#[test]
fn everything_but_structs_is_postcard() {
    let map = BTreeMap::from([("a".to_owned(), Some(-300_i64)), ("b".to_owned(), None)]);
    let value = (map, [1_u8, 200], u128::MAX, 0.5_f64, Ok::<_, ()>('é'), crate::Lin(300));
    let bytes = encode(&value);
    assert_eq!(bytes, postcard::to_stdvec(&value).unwrap());
    assert_eq!(decode(&bytes), Ok(value));
}

#[test]
fn malformed_bytes_are_errors() {
    let is_malformed = |bytes: &[u8]| matches!(decode::<old::Row>(bytes), Err(DecodeError::Malformed(_)));
    assert!((0..OLD_BYTES.len()).all(|length| is_malformed(&OLD_BYTES[..length])));
    assert!(is_malformed(&[0b01, 0]), "a field without a default is absent");
    assert!(is_malformed(&[0b11, 255, 255, 255, 255, 255, 255, 255, 127]), "the length exceeds the input");
    let longer = [&OLD_BYTES[..], &[4]].concat();
    assert!(is_malformed(&longer));
    assert_eq!(take(&longer), Ok((old_row(), &[4_u8][..])));
}

#[test]
fn elements_of_nested_lists_share_one_allowance() {
    let bytes = encode(&vec![vec![(0_u64, 0_u64); 10]; 3]);
    let needed = 3 * size_of::<Vec<(u64, u64)>>() + 30 * size_of::<(u64, u64)>();
    let mut allowance = needed;
    assert!(take_within::<Vec<Vec<(u64, u64)>>>(&bytes, &mut allowance).is_ok());
    assert_eq!(allowance, 0);
    assert!(take_within::<Vec<Vec<(u64, u64)>>>(&bytes, &mut (needed - 1)).is_err());
}
