//! The list of fuzz targets.

use bytes::Bytes;
use cluster::data::StoredBlock;
use prost::Message;
use runtime::{Files, Seed};
use tempfile::TempDir;
use tonic::{Code, Status};
use types::{Batch, Change, Content, Extent, NewExtent, Outcome};
use wire::data::{Body, Frame};
use wire::v1;

use crate::{certificates, node_files, samples, spools};

/// A parser of untrusted input.
pub struct Target {
    /// The name used by `scripts/fuzz`.
    pub name: &'static str,
    /// Parses arbitrary bytes.
    pub run: fn(&[u8]),
    /// Returns valid encodings to seed the fuzzer.
    pub examples: fn() -> Vec<Vec<u8>>,
}

/// All targets.
pub const TARGETS: &[Target] = &[
    Target { name: "namespace-row", run: namespace::fuzzing::row, examples: namespace_rows },
    Target {
        name: "log-segment",
        run: consensus::fuzzing::segment,
        examples: || vec![consensus::fuzzing::segment_example()],
    },
    Target {
        name: "log-files",
        run: consensus::fuzzing::small_files,
        examples: consensus::fuzzing::small_file_examples,
    },
    Target {
        name: "log-payload",
        run: consensus::fuzzing::payload,
        examples: || vec![consensus::fuzzing::payload_example(&samples::batch())],
    },
    Target { name: "log-position", run: consensus::fuzzing::position, examples: consensus::fuzzing::position_examples },
    Target {
        name: "raft-message",
        run: consensus::fuzzing::message,
        examples: || consensus::fuzzing::message_examples(&samples::batch()),
    },
    Target { name: "wire-change", run: wire_change, examples: wire_changes },
    Target { name: "wire-frame", run: wire_frame, examples: wire_frames },
    Target { name: "wire-record", run: wire_record, examples: wire_records },
    Target { name: "nfs-call", run: nfs::fuzzing::call, examples: nfs::fuzzing::call_examples },
    Target { name: "nfs-compound", run: nfs::fuzzing::compound, examples: nfs::fuzzing::compound_examples },
    Target { name: "share-request", run: link::fuzzing::request, examples: link::fuzzing::request_examples },
    Target { name: "windows-acl", run: smb::fuzzing::windows_acl, examples: smb::fuzzing::windows_acl_examples },
    Target { name: "block", run: stored_block, examples: blocks },
    Target { name: "volume-record", run: blockstore::fuzzing::record, examples: blockstore::fuzzing::record_examples },
    Target {
        name: "volume-segment",
        run: blockstore::fuzzing::segment,
        examples: blockstore::fuzzing::segment_examples,
    },
    Target { name: "volume-file", run: volume_file, examples: volume_files },
    Target {
        name: "volume-index",
        run: blockstore::fuzzing::index_value,
        examples: blockstore::fuzzing::index_value_examples,
    },
    Target { name: "object-trailer", run: repo::fuzzing::trailer, examples: trailers },
    Target { name: "object-footer", run: repo::fuzzing::footer, examples: repo::fuzzing::footer_examples },
    Target { name: "repository-commit", run: repo::fuzzing::commit, examples: commits },
    Target { name: "run", run: repo::fuzzing::run, examples: repo::fuzzing::run_examples },
    Target { name: "run-part", run: repo::fuzzing::run_part, examples: repo::fuzzing::run_part_examples },
    Target { name: "repository-json", run: repository_json, examples: repository_jsons },
    Target { name: "texts", run: texts, examples: text_examples },
    Target { name: "paths", run: paths, examples: path_examples },
    Target { name: "certificates", run: certificates::read, examples: certificates::examples },
    Target { name: "configuration", run: node_files::configuration, examples: node_files::configurations },
    Target { name: "node-files", run: node_files::state_file, examples: node_files::state_file_examples },
    Target { name: "node-clock", run: cluster::fuzzing::clock, examples: || vec![cluster::fuzzing::clock_example()] },
    Target { name: "backup-work", run: backup::fuzzing::work, examples: backup::fuzzing::work_examples },
    Target { name: "file-head", run: backup::fuzzing::file_head, examples: backup::fuzzing::file_head_examples },
    Target { name: "stored-block", run: block_message, examples: block_messages },
    Target { name: "spools", run: spools::read, examples: spools::examples },
];

fn namespace_rows() -> Vec<Vec<u8>> {
    let dir = dir();
    namespace::fuzzing::row_examples(&dir.path().join("state"), &samples::batch_with_rejections())
        .expect("a new store works")
}

/// Parses a volume segment, both as given and with corrected checksums.
fn volume_file(bytes: &[u8]) {
    for bytes in [bytes.to_vec(), blockstore::fuzzing::with_checksums(bytes)] {
        blockstore::fuzzing::segment_file(node_files::file(&bytes)).expect("the scratch file is readable");
    }
}

fn volume_files() -> Vec<Vec<u8>> {
    let dir = dir();
    let file = Files::real().create(&dir.path().join("segment")).expect("the scratch directory is writable");
    blockstore::fuzzing::segment_file_examples(file).expect("the scratch directory is writable")
}

/// Decodes and converts a message, and checks that it round-trips.
fn message<M, T>(bytes: &[u8])
where
    M: Message + Default + TryFrom<T, Error: std::fmt::Debug>,
    T: TryFrom<M> + Clone + PartialEq + std::fmt::Debug,
{
    let Some(value) = M::decode(bytes).ok().and_then(|message| T::try_from(message).ok()) else { return };
    let message = M::try_from(value.clone()).expect("a decoded value encodes");
    let again = M::decode(&message.encode_to_vec()[..]).ok().and_then(|message| T::try_from(message).ok());
    assert_eq!(again, Some(value), "the message round-trips");
}

fn wire_change(bytes: &[u8]) {
    message::<v1::Change, Change>(bytes);
}

fn wire_changes() -> Vec<Vec<u8>> {
    let changes = samples::changes().into_iter().filter_map(|change| v1::Change::try_from(change).ok());
    changes.map(|change| change.encode_to_vec()).collect()
}

/// Parses one of the other converted messages, selected by the first byte.
#[expect(clippy::disallowed_methods, reason = "a fuzz target has no runtime")]
fn wire_frame(mut bytes: &[u8]) {
    if let Ok(frame) = futures::executor::block_on(Frame::read(&mut bytes, 1 << 20)) {
        let _ = Status::from_header_map(&frame.metadata);
        let _ = frame.body.decode::<v1::ReplicateRequest>();
    }
}

#[expect(clippy::disallowed_methods, reason = "a fuzz target has no runtime")]
fn wire_frames() -> Vec<Vec<u8>> {
    let block = v1::StoredBlock { stored: vec![7; 20].into(), ..Default::default() };
    let body = Body::encode(v1::ReplicateRequest { pg: 1, pg_version: 1, blocks: vec![block] });
    let mut frame = Frame { path: "/Service/Method".to_owned(), body, ..Frame::default() };
    Status::not_found("no block").add_header(&mut frame.metadata).expect("the status is valid");
    let mut bytes = Vec::new();
    futures::executor::block_on(frame.write(&mut bytes)).expect("a vector accepts every write");
    vec![bytes]
}

fn wire_record(bytes: &[u8]) {
    let Some((kind, bytes)) = bytes.split_first() else { return };
    match kind {
        0 => message::<v1::Outcome, Outcome>(bytes),
        1 => message::<v1::Content, Content>(bytes),
        2 => message::<v1::Extent, Extent>(bytes),
        3 => message::<v1::NewExtent, NewExtent>(bytes),
        4 => message::<v1::Attributes, types::Attributes>(bytes),
        5 => message::<v1::Node, types::Node>(bytes),
        6 => message::<v1::PlacementGroup, types::PlacementGroup>(bytes),
        7 => message::<v1::Site, types::Site>(bytes),
        8 => message::<v1::BackupJob, types::Job>(bytes),
        9 => message::<v1::Policy, types::Policy>(bytes),
        10 => message::<v1::Snapshot, types::Snapshot>(bytes),
        11 => message::<v1::Error, wire::Failure>(bytes),
        12 => message::<v1::FileExtent, types::FileExtent>(bytes),
        13 => message::<v1::Quota, types::Quota>(bytes),
        14 => message::<v1::HeldLock, types::HeldLock>(bytes),
        15 => message::<v1::Pool, types::Pool>(bytes),
        16 => message::<v1::Replica, types::Replica>(bytes),
        // Only decoded, never re-encoded.
        17 => drop(v1::ChangeResult::decode(bytes).map(client::ChangeResult::try_from)),
        18 => status(bytes),
        _ => {}
    }
}

/// Parses a gRPC status code followed by error details.
fn status(bytes: &[u8]) {
    let Some((code, details)) = bytes.split_first() else { return };
    let status = Status::with_details(Code::from_i32((*code).into()), "rejected", Bytes::copy_from_slice(details));
    let failure = wire::Failure::from(status);
    assert_eq!(wire::Failure::from(Status::from(failure.clone())), failure, "the status round-trips");
}

/// Returns the results of the sample operations and the records that they create.
fn wire_records() -> Vec<Vec<u8>> {
    let dir = dir();
    let store = namespace::Store::open(dir.path().join("state")).expect("a new store works");
    let mut examples = wire_parts();
    let Batch { proposed_at, requests } = samples::batch_with_rejections();
    for (index, request) in (1..).zip(requests) {
        let batch = Some(Batch { proposed_at, requests: vec![request] });
        let entry = namespace::Entry { index, position: Bytes::new(), membership: None, batch };
        for result in store.apply(&[entry]).expect("a new store works").into_iter().flatten() {
            examples.push(record(17, &v1::ChangeResult::from(result.clone())));
            let outcome = result.ok().and_then(|outcome| v1::Outcome::try_from(outcome).ok());
            examples.extend(outcome.map(|outcome| record(0, &outcome)));
        }
    }
    let view = store.view().expect("a new store works");
    let all = usize::MAX;
    let attributes = view.attributes(types::Lin::ROOT).expect("a root");
    examples.push(record(4, &v1::Attributes::from(attributes)));
    examples.extend(view.nodes().into_iter().flatten().map(|node| record(5, &v1::Node::from(node))));
    let groups = view.placement_groups().into_iter().flatten();
    examples.extend(groups.map(|group| record(6, &v1::PlacementGroup::from(group))));
    examples.extend(view.sites().into_iter().flatten().map(|site| record(7, &v1::Site::from(site))));
    examples.extend(view.jobs().map_while(Result::ok).map(|job| record(8, &v1::BackupJob::from(job))));
    let snapshots = view.snapshots().into_iter().flatten();
    examples.extend(snapshots.map(|snapshot| record(10, &v1::Snapshot::from(snapshot))));
    examples.extend(view.quotas(None, all).into_iter().flatten().map(|quota| record(13, &v1::Quota::from(quota))));
    examples.extend(view.pools().into_iter().flatten().map(|pool| record(15, &v1::Pool::from(pool))));
    examples
}

/// Returns examples of nested messages, and of those that the sample operations do not produce.
fn wire_parts() -> Vec<Vec<u8>> {
    let new = samples::new_extent(1, 5000);
    let tail = types::Tail { offset: 5000, bytes: Bytes::from_static(b"a line") };
    let lock = types::Lock {
        kind: types::LockKind::Range,
        owner: 1,
        range: types::LockRange { start: 10, end: 20 },
        mode: types::LockMode::Shared,
    };
    let held = types::HeldLock { session: types::SessionId(2), lock };
    let rejected = wire::Failure::from(types::OperationError::Locked { lin: types::Lin(7), held });
    let status = Status::from(rejected.clone());
    let replica = types::Replica {
        node: types::NodeId(1),
        volume: types::VolumeId(uuid::Uuid::from_u128(21)),
        state: types::ReplicaState::Active,
        shard: 0,
    };
    vec![
        record(1, &v1::Content::from(Content::Extents(vec![new.clone()]))),
        record(2, &v1::Extent::from(new.extent.clone())),
        record(3, &v1::NewExtent::from(new.clone())),
        record(11, &v1::Error::from(rejected)),
        record(12, &v1::FileExtent::from(types::FileExtent::Block(new.extent))),
        record(12, &v1::FileExtent::from(types::FileExtent::Tail(tail))),
        record(14, &v1::HeldLock::from(held)),
        record(16, &v1::Replica::from(replica)),
        [&[18, status.code() as u8], status.details()].concat(),
    ]
}

/// Encodes a message after its selector byte.
fn record(kind: u8, message: &impl Message) -> Vec<u8> {
    [&[kind], &message.encode_to_vec()[..]].concat()
}

/// Decodes a block message from a client or peer, and checks that it round-trips.
fn block_message(bytes: &[u8]) {
    let read = |message: v1::StoredBlock| StoredBlock::try_from(message).ok();
    let Some(block) = v1::StoredBlock::decode(bytes).ok().and_then(read) else { return };
    let message = v1::StoredBlock::from(&block);
    let again = read(message.clone()).map(|again| v1::StoredBlock::from(&again));
    assert_eq!(again, Some(message), "block must round-trip");
}

fn block_messages() -> Vec<Vec<u8>> {
    let id = types::BlockId { session: types::SessionId(3), sequence: 4 };
    let block = StoredBlock { id, digest: types::Digest([6; 32]), stored: Bytes::from_static(b"some bytes") };
    vec![v1::StoredBlock::from(&block).encode_to_vec()]
}

/// Parses a stored block, preceded by the offset and length of a range to decode.
fn stored_block(bytes: &[u8]) {
    let Some(([a, b, c, d, e, f, g, h], stored)) = bytes.split_first_chunk::<8>() else { return };
    let offset = u32::from_be_bytes([*a, *b, *c, *d]);
    let length = u32::from_be_bytes([*e, *f, *g, *h]);
    let _ = block::check(stored);
    if let Ok(plain_length) = block::plain_length(stored) {
        assert!(plain_length <= types::BLOCK_LENGTH_MAX);
    }
    let _ = block::decode(stored, &types::Digest::default());
    if let Ok(range) = block::decode_range(stored, offset, length) {
        assert_eq!(range.len(), length as usize);
    }
    let checked = block::check_excerpt(stored, offset, length);
    if let Ok(range) = block::decode_excerpt(stored, offset, length) {
        assert!(checked.is_ok() && range.len() == length as usize);
    }
}

fn blocks() -> Vec<Vec<u8>> {
    let noise: [u8; 300] = Seed::fixed(1).bytes();
    let plains = [b"one line\n".to_vec(), noise.to_vec(), b"many lines\n".repeat(20_000), Vec::new()];
    let stored = plains.iter().filter_map(|plain| block::encode(plain).ok()).map(|encoded| encoded.stored);
    let range = [&5_u32.to_be_bytes()[..], &3_u32.to_be_bytes()].concat();
    stored.map(|stored| [&range[..], &stored].concat()).collect()
}

/// Returns an upload object's trailer, preceded by its length.
fn trailers() -> Vec<Vec<u8>> {
    let options = repo::ObjectOptions { capacity: 1 << 20, bundle_length: 1 << 16, ..repo::ObjectOptions::default() };
    let object = repo::ObjectWriter::new(writer(), samples::repository(), &writer_keys(), &Seed::fixed(2), options);
    let mut object = object.expect("valid keys");
    object.add_inline(b"some bytes").expect("the object has space");
    vec![repo::fuzzing::trailer_example(&object.finish().expect("the object has space").bytes)]
}

fn commits() -> Vec<Vec<u8>> {
    let writer = writer();
    let commit = repo::Commit {
        repository: samples::repository(),
        number: 3,
        writer,
        parent: Some(repo::ParentReference { number: 2, writer, hash: [4; 32] }),
        previous_prune: None,
        kind: repo::CommitKind::Backup,
        time: types::Timestamp { seconds: 1_700_000_000, nanoseconds: 5 },
        manifest: repo::ManifestReference { writer, hash: [6; 32] },
        soft_delete: std::time::Duration::from_hours(24),
    };
    let manifest = repo::Manifest { backups: vec![repo::BackupInfo::default()], ..repo::Manifest::default() };
    // A stored manifest is a struct of two fields.
    vec![types::encoding::encode(&commit), types::encoding::encode(&(0b11_u8, Some(commit.manifest), manifest))]
}

/// Parses the repository's JSON objects.
fn repository_json(bytes: &[u8]) {
    let repository = samples::repository();
    if let Ok(bootstrap) = repo::Bootstrap::decode(bytes) {
        assert_eq!(repo::Bootstrap::decode(&bootstrap.encode()).ok(), Some(bootstrap));
    }
    let owner = owner();
    let _ = repo::OwnerObject::decode(&owner.name().to_string(), bytes, repository);
    let _ = repo::KeyObject::decode("keys/some", bytes);
}

fn repository_jsons() -> Vec<Vec<u8>> {
    let keys = new_keys();
    vec![
        repo::Bootstrap::new(samples::repository()).encode().into(),
        owner().encode().into(),
        keys.object.encode().into(),
    ]
}

/// Parses textual input: object names, site URLs, recovery kits, tokens, IDs, credentials and ACLs.
fn texts(bytes: &[u8]) {
    if let Some(acl) = types::Acl::decode(bytes) {
        assert_eq!(types::Acl::decode(&acl.encode()), Some(acl));
    }
    if let Ok(file) = auth::CredentialsFile::decode(bytes) {
        assert!(file.encode().is_ok_and(|text| auth::CredentialsFile::decode(text.as_bytes()).is_ok()));
    }
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    if let Ok(name) = text.parse::<repo::names::Name>() {
        assert_eq!(name.to_string(), text, "object names are canonical");
    }
    if let Ok(location) = text.parse::<site::Location>() {
        assert_eq!(location.to_string().parse::<site::Location>().ok(), Some(location));
    }
    if let Ok(kit) = text.parse::<repo::RecoveryKit>() {
        assert!(kit.to_text().parse::<repo::RecoveryKit>().is_ok(), "the kit round-trips");
    }
    if let Ok(token) = text.parse::<auth::Token>() {
        assert!(token.encode().parse::<auth::Token>().is_ok());
    }
    if let Ok(cluster) = text.parse::<types::ClusterId>() {
        assert_eq!(cluster.to_string().parse(), Ok(cluster));
    }
    if let Ok(lin) = text.parse::<types::Lin>() {
        assert_eq!(lin.to_string().parse(), Ok(lin));
    }
    if let Ok(device) = text.parse::<types::Device>() {
        assert_eq!(device.to_string().parse().ok(), Some(device));
    }
    if let Ok(credentials) = text.parse::<types::Credentials>() {
        assert_eq!(credentials.to_string().parse().ok(), Some(credentials));
    }
    if let Ok(network) = text.parse::<types::Network>() {
        assert_eq!(network.to_string().parse().ok(), Some(network));
    }
    if let Some(id) = wire::RequestId::parse(text) {
        // UUIDs are normalized, so only the parsed form round-trips.
        assert_eq!(wire::RequestId::parse(id.as_str()), Some(id));
    }
}

fn text_examples() -> Vec<Vec<u8>> {
    let commit = repo::names::Name::Commit { number: 7, writer: writer() };
    let kit = repo::RecoveryKit {
        url: "file:///srv/backup".into(),
        repository: samples::repository(),
        private: new_keys().keys.private,
    };
    let texts = [
        commit.to_string(),
        owner().name().to_string(),
        repo::names::BOOTSTRAP_NAME.to_owned(),
        "file:///srv/backup".to_owned(),
        "s3://bucket/prefix".to_owned(),
        kit.to_text(),
        "user='a'\nexports=['b']\ncluster='c'\nendpoints=['d:1']\nauthority='e'\ncertificate='f'\nkey='g'".to_owned(),
        "8:1".to_owned(),
        "6BA7B8109DAD11D180B400C04FD430C8".to_owned(),
    ];
    texts.map(String::into_bytes).into()
}

/// Parses user-supplied cluster and backup paths.
fn paths(bytes: &[u8]) {
    if let Ok(path) = client::FilePath::new(bytes.to_vec()) {
        assert_eq!(path.as_bytes(), bytes);
        let absolute = path.absolute();
        let prefixes = path.prefixes();
        assert_eq!(absolute.absolute().as_bytes(), absolute.as_bytes());
        assert!(prefixes.iter().all(|prefix| client::FilePath::new(prefix.as_bytes().to_vec()).is_ok()));
        let _ = (path.last(), path.to_string(), client::printable(bytes));
    }
    if let Ok(path) = restore::RelativePath::parse(bytes) {
        assert!(path.components().all(|name| name != b".." && !name.is_empty()), "the path escapes the target");
        assert_eq!(restore::RelativePath::parse(path.as_bytes()).ok(), Some(path));
    }
}

fn path_examples() -> Vec<Vec<u8>> {
    ["/photos/2024/a.jpg", "photos//./x/", "/", "..", "/a/../b", "caf\u{e9}"]
        .map(|path| path.as_bytes().to_vec())
        .into()
}

/// Creates a scratch directory.
pub(crate) fn dir() -> TempDir {
    tempfile::tempdir().expect("cannot create a temporary directory")
}

fn owner() -> repo::OwnerObject {
    repo::OwnerObject::new(samples::repository(), types::Generation(1), samples::cluster())
}

fn writer() -> repo::Writer {
    repo::Writer {
        generation: types::Generation(1),
        epoch: types::Epoch(2),
        fence: types::Fence(3),
        node: types::NodeId(4),
        incarnation: types::Incarnation(5),
        sequence: 6,
    }
}

fn writer_keys() -> repo::WriterKeys {
    new_keys().keys.writer
}

fn new_keys() -> repo::NewKeys {
    let cost = repo::PassphraseCost::MIN;
    let passphrase = "a passphrase that is long enough";
    repo::KeyObject::create(samples::repository(), passphrase, cost, &Seed::fixed(4)).expect("a good passphrase")
}
