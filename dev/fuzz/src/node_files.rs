//! Targets for configuration files and a node's small state files.

use std::path::PathBuf;
use std::sync::LazyLock;

use auth::{IdentityFile, Keystore, TokenStore};
use runtime::{File, Files};
use tempfile::TempDir;

use crate::samples;
use crate::targets::dir;

/// Shared by all runs in this process, which never overlap.
static DIR: LazyLock<TempDir> = LazyLock::new(dir);

/// Parses the input as a node configuration and as a CLI configuration.
pub(crate) fn configuration(bytes: &[u8]) {
    let path = with_file("holdfast.toml", bytes);
    let _ = node::Config::read(&Files::real(), &path);
    cli::fuzzing::configuration(bytes);
}

pub(crate) fn configurations() -> Vec<Vec<u8>> {
    let text = r#"
        data_dir = "/var/lib/holdfast"
        volumes = ["/srv/disk-1", "/srv/disk-2"]
        [network]
        listen = "10.0.0.1:7400"
        advertise = "node-1:7400"
        [admin]
        socket = "/run/holdfast/admin.sock"
        [blocks]
        reserve_mib = 2048
        [log]
        format = "json"
        filter = "info"
    "#;
    vec![text.as_bytes().to_vec(), cli::fuzzing::configuration_example()]
}

/// Parses the input as a node state file, selected by the first byte.
pub(crate) fn state_file(bytes: &[u8]) {
    let Some((kind, bytes)) = bytes.split_first() else { return };
    let files = Files::real();
    match kind {
        0 => {
            with_file(auth_file::IDENTITY, bytes);
            let identities = IdentityFile::new(files, DIR.path().to_owned());
            if let Ok(Some(identity)) = identities.read() {
                identities.write(&identity).expect("the scratch directory is writable");
                assert_eq!(identities.read().ok(), Some(Some(identity)), "the identity round-trips");
            }
        }
        1 => drop(TokenStore::open(files, with_file("tokens", bytes))),
        2 => drop(keystore(auth_file::GEAR_SEED, bytes).gear_seed()),
        3 => drop(keystore(&auth_file::repository_keys(), bytes).repository(samples::repository())),
        _ => drop(keystore(auth_file::AUTHORITY, bytes).roots()),
    }
}

/// Returns one example of each kind.
pub(crate) fn state_file_examples() -> Vec<Vec<u8>> {
    let files = Files::real();
    let dir = dir();
    let path = dir.path();
    let now = types::Timestamp::default();
    let authority = auth::Authority::create(samples::cluster(), now).expect("an authority");
    let volumes = vec![types::VolumeId(uuid::Uuid::from_u128(21))];
    let identity = auth::Identity::joining(samples::cluster(), types::NodeId(3), 3, volumes).into_member();
    IdentityFile::new(files.clone(), path.to_owned()).write(&identity).expect("the scratch directory is writable");
    let mut tokens = TokenStore::open(files.clone(), path.join("tokens")).expect("a new token store");
    tokens.issue(now, std::time::Duration::from_secs(600), None, &runtime::Seed::fixed(5)).expect("a first token");
    let keystore = Keystore::open(files.clone(), path.to_owned()).expect("the scratch directory is writable");
    keystore.put_gear_seed(&auth::Secret::new([7; 8])).expect("the scratch directory is writable");
    let keys = auth::RepositoryKeys::new([3; 96]);
    keystore.put_repository(samples::repository(), &keys).expect("the scratch directory is writable");
    keystore.put_roots(&auth::Roots::new(authority.certificate())).expect("the scratch directory is writable");

    let repository = auth_file::repository_keys();
    let names = [auth_file::IDENTITY, "tokens", auth_file::GEAR_SEED, &repository, auth_file::AUTHORITY];
    let read = |name: &str| files.read(&path.join(name)).expect("the file was just written");
    (0_u8..).zip(names).map(|(kind, name)| [&[kind], &read(name)[..]].concat()).collect()
}

/// File names used by the `auth` crate.
mod auth_file {
    pub(super) const IDENTITY: &str = "identity.toml";
    pub(super) const GEAR_SEED: &str = "gear.seed";
    pub(super) const AUTHORITY: &str = "authority.crt";

    pub(super) fn repository_keys() -> String {
        format!("repository-{}.keys", crate::samples::repository())
    }
}

fn keystore(name: &str, bytes: &[u8]) -> Keystore {
    let path = with_file(name, bytes);
    Files::real().set_mode(&path, 0o600).expect("the scratch file is writable");
    Keystore::open(Files::real(), DIR.path().to_owned()).expect("the scratch directory is writable")
}

/// Returns an open file that contains `bytes`.
pub(crate) fn file(bytes: &[u8]) -> File {
    Files::real().open_read(&with_file("opened", bytes)).expect("the file was just written")
}

/// Writes a file without syncing it.
fn with_file(name: &str, bytes: &[u8]) -> PathBuf {
    let path = DIR.path().join(name);
    let file = Files::real().open_write(&path).expect("the scratch directory is writable");
    file.set_len(0).and_then(|()| file.write_all_at(0, bytes)).expect("the scratch file is writable");
    path
}
