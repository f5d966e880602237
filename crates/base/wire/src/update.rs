//! Field masks (AIP-134) and etags (AIP-154) of `Update` methods.
//!
//! A mask is applied to encoded messages, guided by their descriptors, so a new field needs no code here.

use std::sync::LazyLock;

use prost::Message;
use prost::encoding::{DecodeContext, decode_key, skip_field};
use prost_types::field_descriptor_proto::Label;
use prost_types::{DescriptorProto, FieldMask, FileDescriptorSet};
use types::Revision;

use crate::{FILE_DESCRIPTOR_SETS, InvalidMessage};

/// More than any message has fields.
const PATHS_MAX: usize = 128;

/// The messages of the public API.
static MESSAGES: LazyLock<Vec<DescriptorProto>> = LazyLock::new(|| {
    let set = FileDescriptorSet::decode(FILE_DESCRIPTOR_SETS[0]).expect("the build script has encoded it");
    set.file.into_iter().filter(|file| file.package() == "holdfast.v1").flat_map(|file| file.message_type).collect()
});

/// Returns the mask that names these fields; `*` names all.
pub fn mask(paths: &[&str]) -> FieldMask {
    FieldMask { paths: paths.iter().map(|&path| path.to_owned()).collect() }
}

/// Returns `current` with the fields of `update` that `mask` names. Fails if it names none, or an unknown one.
pub fn apply_mask<M: Message + Default>(current: &M, update: M, mask: Option<FieldMask>) -> Result<M, InvalidMessage> {
    let paths = mask.unwrap_or_default().paths;
    match paths.as_slice() {
        [] => return Err(InvalidMessage::Missing { field: "update_mask" }),
        [all] if all == "*" => return Ok(update),
        paths if paths.len() > PATHS_MAX => {
            return Err(InvalidMessage::Range { field: "update_mask", value: paths.len() as u64 });
        }
        _ => {}
    }
    let update = update.encode_to_vec();
    let mut result = current.encode_to_vec();
    for path in paths {
        let unknown = || InvalidMessage::MaskPath { path: path.chars().take(64).collect() };
        result = copy_field(std::any::type_name::<M>(), &path, &update, &result).ok_or_else(unknown)?;
    }
    Ok(M::decode(result.as_slice()).expect("fields of two valid messages make a valid one"))
}

/// Returns the message `to` with one field replaced by that of `from`, or `None` if their type has no such field.
fn copy_field(type_name: &str, path: &str, from: &[u8], to: &[u8]) -> Option<Vec<u8>> {
    let type_name = type_name.rsplit([':', '.']).next()?;
    let (name, rest) = path.split_once('.').map_or((path, None), |(name, rest)| (name, Some(rest)));
    let message = MESSAGES.iter().find(|message| message.name() == type_name)?;
    let field = message.field.iter().find(|field| field.name() == name)?;
    let tag = field.number().cast_unsigned();
    let (new, _) = split(from, tag)?;
    let (old, mut result) = split(to, tag)?;
    match rest {
        None => result.extend(new),
        Some(_) if field.label() == Label::Repeated || field.type_name().is_empty() => return None,
        Some(rest) => {
            let nested = copy_field(field.type_name(), rest, contents(&new), contents(&old))?;
            prost::encoding::bytes::encode(tag, &nested, &mut result);
        }
    }
    Some(result)
}

/// Splits an encoded message into the records of one field, and all others.
fn split(mut message: &[u8], wanted: u32) -> Option<(Vec<u8>, Vec<u8>)> {
    let mut field = Vec::new();
    let mut others = Vec::new();
    while !message.is_empty() {
        let start = message;
        let (tag, wire_type) = decode_key(&mut message).ok()?;
        skip_field(wire_type, tag, &mut message, DecodeContext::default()).ok()?;
        let part = if tag == wanted { &mut field } else { &mut others };
        part.extend(start.get(..start.len() - message.len())?);
    }
    Some((field, others))
}

/// Returns the message in a record, without its key and length. An absent record is an empty message.
fn contents(mut record: &[u8]) -> &[u8] {
    let is_present = decode_key(&mut record).is_ok() && prost::decode_length_delimiter(&mut record).is_ok();
    if is_present { record } else { &[] }
}

/// Returns the revision in an etag, or `current` if it is empty. An etag is the revision of a resource's last change.
pub fn etag_revision(etag: &str, current: Revision) -> Result<Revision, InvalidMessage> {
    if etag.is_empty() { Ok(current) } else { etag.parse().map_err(|_| InvalidMessage::Token { field: "etag" }) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1;

    fn current() -> v1::PolicySpec {
        let schedule = v1::ScheduleSpec { expression: Some("@daily".into()), ..Default::default() };
        v1::PolicySpec { sites: vec![1, 2], bandwidth_limit: Some(5), schedule: Some(schedule), ..Default::default() }
    }

    #[test]
    fn only_named_fields_are_set_replaced_or_cleared() {
        let schedule = Some(v1::ScheduleSpec { paused: true, ..Default::default() });
        let update = v1::PolicySpec { name: "ignored".into(), sites: vec![3], schedule, ..Default::default() };
        let mut expected = v1::PolicySpec { sites: vec![3], bandwidth_limit: None, ..current() };
        expected.schedule.as_mut().unwrap().paused = true;
        let named = mask(&["schedule.paused", "sites", "bandwidth_limit"]);
        assert_eq!(apply_mask(&current(), update.clone(), Some(named)), Ok(expected));
        assert_eq!(apply_mask(&current(), update.clone(), Some(mask(&["*"]))), Ok(update));
    }

    #[test]
    fn empty_masks_and_unknown_fields_are_rejected() {
        for paths in [&[][..], &[""], &["site"], &["sites.x"], &["name.name"], &["schedule."], &["name", "*"]] {
            assert!(apply_mask(&current(), current(), Some(mask(paths))).is_err(), "{paths:?}");
        }
    }
}
