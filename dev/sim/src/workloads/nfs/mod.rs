//! NFS clients at floating addresses. Each rewrites a file of its own, and must always read back its last committed write.
//!
//! An older version means that an acknowledged write was lost, or that a former holder of the address was not fenced.

pub(crate) mod client;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use nfs3_types::nfs3::{nfs_fh3, nfsstat3, stable_how};
use runtime::{Seed, Shutdown};

use self::client::Client;
use super::operator::Operator;
use crate::checkers::exclusive;
use crate::services::Kernels;
use crate::{Failure, Machine, Process, Run, Workload};

const PATH: &str = "/nfs";
const ADDRESSES: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::new(10, 0, 200, 1)), IpAddr::V4(Ipv4Addr::new(10, 0, 200, 2))];
/// A version fills its file with this many copies of its number.
const WORDS: usize = 1024;
const THINK_TIME_MAX_MILLISECONDS: u64 = 600;
const DEADLINE: Duration = Duration::from_mins(3);

/// The workload. The nodes' configuration must include [`Nfs::TABLES`].
pub struct Nfs {
    operator: Operator,
    kernels: Kernels,
    machine: Machine,
    stop: Shutdown,
    writers: Vec<Process<Result<(), Failure>>>,
}

impl Nfs {
    /// Makes a node serve NFS at all its addresses.
    pub const TABLES: &str = "[nfs]\nlisten = \"0.0.0.0:2049\"\n";

    /// Creates the workload, and the machine `nfs` for its clients.
    pub fn new(run: &Run) -> Self {
        Self {
            operator: Operator::new(run, "nfs", Duration::ZERO),
            kernels: Kernels::install(&run.world, &run.nodes),
            machine: run.add_client_machine("nfs"),
            stop: Shutdown::new(),
            writers: Vec::new(),
        }
    }
}

impl Workload for Nfs {
    fn start(&mut self, run: &Run) -> Result<(), Failure> {
        self.operator.require(&format!("fs mkdir -p {PATH}"))?;
        let access = "--nfs --insecure --no-root-squash --clients 10.0.0.0/16";
        self.operator.require(&format!("export create nfs {PATH} {access}"))?;
        for ip in ADDRESSES {
            self.operator.require(&format!("address create {ip}/16 --interface eth0"))?;
            let opening = Writer::open(run.clone(), ip);
            let writer = run.world.wait(run.world.spawn(&self.machine, &[], opening), DEADLINE)??;
            self.writers.push(run.world.spawn(&self.machine, &[], writer.run(self.stop.clone())));
        }
        Ok(())
    }

    fn tick(&mut self, _: &Run) -> Result<(), Failure> {
        self.writers.iter().try_for_each(|writer| writer.try_result().unwrap_or(Ok(())))?;
        ADDRESSES.into_iter().try_for_each(|ip| exclusive::address(&self.kernels, ip))
    }

    fn check(&mut self, run: &Run) -> Result<(), Failure> {
        self.stop.cancel();
        for writer in self.writers.drain(..) {
            run.world.wait(writer, DEADLINE)??;
        }
        self.tick(run)
    }

    fn remove_data(&mut self, _: &Run) -> Result<bool, Failure> {
        self.operator.delete("export delete nfs")?;
        self.operator.delete(&format!("fs rm -r {PATH}")).map(|()| true)
    }
}

struct Writer {
    run: Run,
    ip: IpAddr,
    client: Client,
    file: nfs_fh3,
    seed: Seed,
    /// The last version that was begun.
    version: u64,
    committed: u64,
    /// The versions whose writes have failed, and may take effect at any time.
    failed: BTreeSet<u64>,
}

impl Writer {
    /// Creates the file with version 0. Returns without a connection, so that another process can go on.
    async fn open(run: Run, ip: IpAddr) -> Result<Self, Failure> {
        let seed = run.world.seed(&format!("nfs {ip}"));
        let mut client = Client::new(format!("{ip}:2049"), u32::from_le_bytes(seed.bytes()));
        let root = client.mount(PATH).await.map_err(|status| failure(ip, &format!("cannot mount: {status}")))?;
        let refused = |status: nfsstat3| failure(ip, &format!("cannot create its file: {status:?}"));
        let file = client.create(&root, &ip.to_string()).await.map_err(refused)?;
        client.write(&file, &content(0), stable_how::FILE_SYNC).await.map_err(refused)?;
        client.disconnect();
        Ok(Self { run, ip, client, file, seed, version: 0, committed: 0, failed: BTreeSet::new() })
    }

    async fn run(mut self, stop: Shutdown) -> Result<(), Failure> {
        // Writes may fail during the faults, but not for good.
        while !stop.is_cancelled() || self.committed != self.version {
            self.version += 1;
            if self.write().await.is_ok() {
                self.committed = self.version;
            } else {
                self.failed.insert(self.version);
            }
            self.think().await;
            if let Ok(data) = self.client.read(&self.file).await {
                self.verify(&data)?;
            }
        }
        let read = self.client.read(&self.file).await;
        self.verify(&read.map_err(|status| failure(self.ip, &format!("cannot read after the faults: {status:?}")))?)
    }

    /// Writes the current version durably. Like Linux, it repeats an unstable write if the verifier has changed.
    async fn write(&mut self) -> Result<(), nfsstat3> {
        let data = content(self.version);
        if self.seed.below(3) == 0 {
            return self.client.write(&self.file, &data, stable_how::FILE_SYNC).await.map(drop);
        }
        loop {
            let verifier = self.client.write(&self.file, &data, stable_how::UNSTABLE).await?;
            self.think().await;
            if self.client.commit(&self.file).await? == verifier {
                return Ok(());
            }
        }
    }

    async fn think(&self) {
        self.run.think(Duration::from_millis(self.seed.below(THINK_TIME_MAX_MILLISECONDS))).await;
    }

    fn verify(&self, data: &[u8]) -> Result<(), Failure> {
        let versions: BTreeSet<u64> = data.as_chunks::<8>().0.iter().map(|word| u64::from_le_bytes(*word)).collect();
        let is_allowed = |version: &u64| *version == self.committed || self.failed.contains(version);
        if data.len() == WORDS * 8 && versions.iter().all(is_allowed) {
            return Ok(());
        }
        let found = format!("{} bytes of the versions {versions:?}", data.len());
        Err(failure(self.ip, &format!("has committed version {}, but reads {found}", self.committed)))
    }
}

fn content(version: u64) -> Vec<u8> {
    version.to_le_bytes().repeat(WORDS)
}

fn failure(ip: IpAddr, problem: &str) -> Failure {
    Failure::new("nfs", format!("the client of {ip} {problem}"))
}
