//! Whoever has a node's disk.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use repo::{Inventory, PrivateKey, RecoveryKit, Secret, SlotKey, WriterKeys};
use runtime::Files;
use site::Site;
use testkit::cluster::{Cli, Cluster, eventually};
use types::RepositoryId;

use crate::support::{files_under, write_random};

/// Each is a single block.
const FILE_BYTES: usize = 20_000;

/// What a thief finds in a node's data directory.
struct Stolen {
    files: Vec<Vec<u8>>,
    repository: RepositoryId,
    keys: WriterKeys,
    /// The private keys in the keystore.
    secrets: Vec<PrivateKey>,
    /// The wrapped keys in the Raft log, even deleted ones.
    wrapped: Vec<SlotKey>,
}

impl Stolen {
    fn from(cluster: &Cluster) -> Self {
        let data = cluster.path("n1/data");
        let keystore = auth::Keystore::open(Files::real(), data.join("keystore")).unwrap();
        let repository = keystore.repositories().unwrap()[0];
        let keys = WriterKeys::from_bytes(keystore.repository(repository).unwrap().unwrap().expose()).unwrap();
        let files: Vec<_> = files_under(&data).iter().filter_map(|file| fs::read(file).ok()).collect();
        let tiering_keys = files.iter().filter_map(|file| serde_json::from_slice(file).ok());
        let read_key = keystore.read_key(repository).unwrap().map(|key| *key.expose());
        let secrets = tiering_keys.chain(read_key).map(|key| PrivateKey::new(Secret::new(key))).collect();
        let mut wrapped = Vec::new();
        for file in &files {
            for start in occurrences(file, br#"{"holder":"#) {
                let mut documents = serde_json::Deserializer::from_slice(&file[start..]).into_iter::<SlotKey>();
                wrapped.extend(documents.next().and_then(Result::ok));
            }
        }
        Self { files, repository, keys, secrets, wrapped }
    }

    /// Returns those of the files in `dir` that can be decrypted at its site. The digest key finds them all.
    fn decrypts<'a>(&self, dir: &Path, names: &[&'a str]) -> Vec<&'a str> {
        let site = Site::open(&format!("file://{}", dir.join("site").display())).unwrap();
        let attack = async {
            let head = repo::newest_commit(&site, self.repository, &self.keys).await.unwrap().unwrap();
            let inventory = Box::pin(Inventory::open(&site, self.repository, &self.keys, Some(&head))).await.unwrap();
            let mut decrypted = Vec::new();
            for name in names {
                let digest = block::digest(&fs::read(dir.join(name)).unwrap());
                let found = Box::pin(inventory.find_blocks(&BTreeSet::from([self.keys.keyed(&digest)]))).await.unwrap();
                let location = found.into_values().next().expect("a guess is confirmed")[0].location;
                let address = inventory.address(location).await.unwrap().unwrap();
                let slot = address.fetch_slot(&site).await.unwrap();
                let opens = |key: &SlotKey| {
                    let mut opened =
                        self.secrets.iter().filter_map(|secret| slot.open(self.repository, key, secret).ok());
                    opened.any(|opened| address.extract(&opened, &digest, &self.keys).is_ok())
                };
                decrypted.extend(self.wrapped.iter().chain([&slot.key]).any(opens).then_some(*name));
            }
            decrypted
        };
        tokio::runtime::Runtime::new().unwrap().block_on(Box::pin(attack))
    }

    fn assert_lacks(&self, private: &PrivateKey) {
        let start = &private.expose()[..16];
        let hex = format!("{:032x}", u128::from_be_bytes(start.try_into().unwrap()));
        let json = serde_json::to_string(start).unwrap();
        for encoded in [start, hex.as_bytes(), json.trim_end_matches(']').as_bytes()] {
            assert!(
                self.files.iter().all(|file| occurrences(file, encoded).is_empty()),
                "the private key is on the disk"
            );
        }
    }
}

fn occurrences(bytes: &[u8], pattern: &[u8]) -> Vec<usize> {
    memchr::memmem::find_iter(bytes, pattern).collect()
}

fn put(cli: &Cli, name: &str, length: usize, path: &str) {
    write_random(&cli.dir().join(name), length);
    cli.ok(&format!("fs put DIR/{name} {path}"));
}

fn assert_reads(cli: &Cli, arguments: &str, expected: &Path) {
    assert!(cli.bytes(&format!("fs cat {arguments}")) == fs::read(expected).unwrap(), "{arguments}");
}

#[test]
fn a_stolen_node_decrypts_only_the_backups_that_tiering_needs() {
    const FILES: [&str; 3] = ["cold", "late", "hot"];
    let mut cluster = Cluster::formed(1).unwrap();
    let cli = cluster.cli(1);
    let dir = &cli.dir().to_owned();
    fs::create_dir(dir.join("site")).unwrap();
    cli.add_site("file://DIR/site");
    let private = fs::read_to_string(dir.join("kit")).unwrap().parse::<RecoveryKit>().unwrap().private;
    for name in FILES {
        cli.ok(&format!("fs mkdir /{name}"));
        put(&cli, name, FILE_BYTES, &format!("/{name}/file"));
        put(&cli, &format!("{name}-junk"), 500_000, &format!("/{name}/junk"));
        // `DIR/none` does not exist, so these commands cannot have the private key.
        let tiering = if name == "cold" { "--tier-after 90d --kit DIR/none" } else { "" };
        cli.ok(format!("policy create {name} --site cloud /{name} --keep-last 1 {tiering}").trim_end());
        cli.ok(&format!("backup run {name}"));
    }
    assert_eq!(cli.json("fs tier /cold/file --kit DIR/none")["tiered_bytes"], FILE_BYTES);
    cli.fails("fs tier /late/file --kit DIR/none", "passphrase or the --kit");
    assert_eq!(cli.json("fs tier /late/file --kit DIR/kit")["tiered_bytes"], FILE_BYTES);
    assert_eq!(Stolen::from(&cluster).decrypts(dir, &FILES), ["cold", "late"]);

    // One prune repacks all three objects. It can only copy the ciphertext of `late`, which no backup has any more.
    cli.all_ok(&["fs rm /cold/junk /late/junk /hot/junk", "snapshot create kept", "fs rm /late/file"]);
    cli.all_ok(&["backup run cold", "backup run late", "backup run hot"]);
    let pruned = cli.run_json("repo prune cloud --grace 0s").assert_code(0).last_row();
    assert!(pruned["bytes_freed"].as_u64().unwrap() > 1_400_000, "{pruned}");
    let before = Stolen::from(&cluster);
    assert_eq!(before.decrypts(dir, &FILES), ["cold", "late"]);
    before.assert_lacks(&private);

    cli.ok("site update cloud --replace-tiering-key");
    put(&cli, "newer", FILE_BYTES, "/cold/newer");
    cli.all_ok(&["backup run cold", "fs tier /cold/newer --kit DIR/none", "repo prune cloud --grace 0s"]);
    let after = Stolen::from(&cluster);
    assert_eq!(after.decrypts(dir, &["newer"]), ["newer"]);
    assert!(Stolen { secrets: before.secrets, ..after }.decrypts(dir, &["newer"]).is_empty());
    // A restart empties the cache of tiered blocks.
    cluster.node(1).kill().unwrap();
    cluster.node(1).start().unwrap();
    cluster.wait_until_ready().unwrap();
    for (arguments, name) in [("/cold/file", "cold"), ("/cold/newer", "newer"), ("--at kept /late/file", "late")] {
        assert_reads(&cli, arguments, &dir.join(name));
    }
    cli.ok("repo check --kit DIR/kit --deep");
    cluster.node(1).kill().unwrap();

    let recovered = Cluster::formed(1).unwrap();
    let cli = recovered.cli(1).in_dir(dir);
    cli.all_ok(&["cluster recover --kit DIR/kit --instant", "job wait restore-1"]);
    let has_private_key =
        |file: &Path| ["read-key-", "grant-"].iter().any(|name| file.to_string_lossy().contains(name));
    let keystore = recovered.path("n1/data/keystore");
    eventually("the private key to be deleted", || !files_under(&keystore).iter().any(|file| has_private_key(file)));
    assert_eq!(cli.json("fs stat /cold/file")["tiered_bytes"], FILE_BYTES);
    assert_reads(&cli, "/cold/file", &dir.join("cold"));
    let stolen = Stolen::from(&recovered);
    assert_eq!(stolen.decrypts(dir, &["cold", "newer", "hot"]), ["cold", "newer"]);
    stolen.assert_lacks(&private);
}
