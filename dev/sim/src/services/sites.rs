//! Sites. Buckets are in memory, and have latency and faults. Directories are real.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::{Deref, Range};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use runtime::{Clock, Seed};
use site::{
    Backend, Connector, DefaultLock, Listed, Location, Lock, Memory, Operation, Put, Reply, SiteError, ThawTier,
};
use types::{ErrorKind, Timestamp};

use super::directory;
use crate::{Fault, Run, Trace, World, interpose};

/// For each direction.
const LATENCY_MAX_MILLISECONDS: u64 = 20;

/// All sites of a world. Each bucket URL has its own objects, and accepts any credentials. Clones share them.
#[derive(Clone)]
pub struct Sites(Arc<Shared>);

struct Shared {
    trace: Trace,
    seed: Seed,
    stores: Mutex<BTreeMap<String, Arc<Store>>>,
    injected: Mutex<BTreeMap<SiteProblem, u64>>,
}

/// What outlasts a connection to a site. It dereferences to the objects of a bucket.
#[derive(Default)]
pub struct Store {
    /// Empty for a directory.
    objects: Arc<Memory>,
    /// When each object was stored, in seconds since 1970. The times of real files are not repeatable.
    times: Mutex<BTreeMap<String, i64>>,
    /// The objects for which a read has had a wrong answer.
    misread: Mutex<BTreeSet<String>>,
    /// The virtual time at which the requested retrievals of archived objects end.
    thawed_at: Mutex<Option<Duration>>,
    archived: Mutex<BTreeMap<String, Archive>>,
    /// Whether requests take the least time instead of a random one.
    is_nearby: AtomicBool,
    /// The retention that new objects get.
    default_lock: Mutex<Option<DefaultLock>>,
    locks: Mutex<BTreeMap<String, Lock>>,
}

/// The state of an object in an offline storage class.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Archive {
    Offline,
    Thawing,
    Thawed,
}

impl Store {
    /// Archives the existing objects under `prefix`, as a lifecycle rule would. Their thawed copies expire.
    pub fn archive(&self, prefix: &str) {
        let names = self.contents().into_keys().filter(|name| name.starts_with(prefix));
        self.archived.lock().extend(names.map(|name| (name, Archive::Offline)));
    }

    /// Returns the objects under `prefix` to an online storage class.
    pub fn unarchive(&self, prefix: &str) {
        self.archived.lock().retain(|name, _| !name.starts_with(prefix));
    }

    /// Completes the retrievals that have been requested.
    pub fn finish_thaws(&self) {
        for state in self.archived.lock().values_mut().filter(|state| **state == Archive::Thawing) {
            *state = Archive::Thawed;
        }
    }

    /// Sets the default retention of S3 Object Lock. Existing objects keep their locks.
    ///
    /// The bucket keeps no noncurrent versions, so it refuses to delete a locked object instead of hiding it.
    pub fn set_default_lock(&self, lock: Option<DefaultLock>) {
        *self.default_lock.lock() = lock;
    }

    /// Returns the retention of an object, which may have ended.
    pub fn lock_of(&self, name: &str) -> Option<Lock> {
        self.locks.lock().get(name).copied()
    }

    /// Gives an object any retention, even a shorter one.
    pub fn set_lock(&self, name: &str, lock: Lock) {
        self.locks.lock().insert(name.to_owned(), lock);
    }

    fn active_lock(&self, name: &str) -> Option<Lock> {
        self.lock_of(name).filter(|lock| lock.until > now())
    }

    /// Cuts the latency to a millisecond. Nodes poll while they wait, so that saves a test much CPU time.
    pub fn shorten_latency(&self) {
        self.is_nearby.store(true, Ordering::Relaxed);
    }
}

impl Deref for Store {
    type Target = Memory;

    fn deref(&self) -> &Memory {
        &self.objects
    }
}

/// How a request to a bucket fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SiteProblem {
    /// It has no effect.
    Error,
    /// A put or a deletion takes effect, but reports an error.
    LostReply,
    /// A read reports an existing object as missing. No object gets more than one wrong answer.
    WrongStatus,
    /// A read returns a flipped bit, or other bytes of the right length. No object gets more than one wrong answer.
    WrongBytes,
}

impl SiteProblem {
    /// Returns its name in the coverage report.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Error => "site-error",
            Self::LostReply => "lost-site-reply",
            Self::WrongStatus => "wrong-site-status",
            Self::WrongBytes => "wrong-site-bytes",
        }
    }
}

impl Sites {
    /// How long the retrieval of an archived object takes at most.
    pub const THAW_TIME: Duration = Duration::from_secs(30);

    /// Makes all machines open their sites here.
    pub fn install(world: &World) -> Self {
        let sites = Self(Arc::new(Shared {
            trace: world.trace().clone(),
            seed: world.seed("sites"),
            stores: Mutex::default(),
            injected: Mutex::default(),
        }));
        world.provide::<dyn Connector>(None, Arc::new(sites.clone()));
        sites
    }

    /// Returns the objects of the bucket at `url`, to copy or damage them.
    pub fn objects(&self, url: &str) -> Arc<Memory> {
        Arc::clone(&self.store(url).objects)
    }

    /// Returns the bucket at `url`, to archive its objects.
    pub fn store(&self, url: &str) -> Arc<Store> {
        let location: Location = url.parse().expect("the URL of a bucket");
        Arc::clone(self.0.stores.lock().entry(location.to_string()).or_default())
    }

    /// Makes this percentage of the requests to buckets fail. Zero ends the problem.
    pub fn set_problem(&self, problem: SiteProblem, percent: u64) {
        self.0.trace.record(format_args!("{percent} % of site requests get {}", problem.name()));
        self.0.injected.lock().insert(problem, percent);
    }
}

/// Sees the requests of some machines when they reach a bucket, and decides what happens to them.
pub trait Gate: Send + Sync {
    /// `name` is that of the object, or the prefix of a listing.
    fn pass(&self, url: &str, operation: Operation, name: &str) -> Passage;
}

/// What a [`Gate`] does with a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Passage {
    /// The request is served as usual.
    Open,
    /// The request has no effect, and fails with this kind of error.
    Refused(ErrorKind),
    /// The request takes effect, but fails.
    LostReply,
}

struct GatedSites {
    sites: Sites,
    gate: Arc<dyn Gate>,
}

impl Connector for GatedSites {
    fn connect(&self, location: &Location) -> Result<Arc<dyn Backend>, SiteError> {
        self.sites.open(location, Some(Arc::clone(&self.gate)))
    }
}

impl Connector for Sites {
    fn connect(&self, location: &Location) -> Result<Arc<dyn Backend>, SiteError> {
        self.open(location, None)
    }
}

impl Sites {
    /// Returns a connector to these sites for [`World::provide`], whose requests pass through `gate`.
    pub fn behind(&self, gate: Arc<dyn Gate>) -> Arc<dyn Connector> {
        Arc::new(GatedSites { sites: self.clone(), gate })
    }

    fn open(&self, location: &Location, gate: Option<Arc<dyn Gate>>) -> Result<Arc<dyn Backend>, SiteError> {
        let url = location.to_string();
        let store = Arc::clone(self.0.stores.lock().entry(url.clone()).or_default());
        let backend: Arc<dyn Backend> = match location {
            Location::File(path) => Arc::new(directory::open(path)?),
            Location::Bucket(_) => Arc::<Memory>::clone(&store.objects),
        };
        let is_directory = matches!(location, Location::File(_));
        Ok(Arc::new(Connection { url, shared: Arc::clone(&self.0), store, backend, is_directory, gate }))
    }
}

#[derive(derive_more::Debug)]
#[debug("Connection({url})")]
struct Connection {
    url: String,
    shared: Arc<Shared>,
    store: Arc<Store>,
    backend: Arc<dyn Backend>,
    is_directory: bool,
    gate: Option<Arc<dyn Gate>>,
}

impl Connection {
    fn send<'a, T: Send + 'a>(&'a self, operation: Operation, name: &'a str, request: Reply<'a, T>) -> Reply<'a, T> {
        Box::pin(async move {
            // Also for a directory, so that concurrent requests interleave.
            self.travel().await;
            if self.is_directory {
                return directory::complete(request);
            }
            self.inject(SiteProblem::Error, operation, name)?;
            let result = self.pass_gate(operation, name, request).await;
            self.travel().await;
            if matches!(operation, Operation::Put | Operation::Delete) {
                self.inject(SiteProblem::LostReply, operation, name)?;
            }
            result
        })
    }

    async fn pass_gate<T>(&self, operation: Operation, name: &str, request: Reply<'_, T>) -> Result<T, SiteError> {
        let kind = match self.gate.as_ref().map_or(Passage::Open, |gate| gate.pass(&self.url, operation, name)) {
            Passage::Open => return request.await,
            Passage::Refused(kind) => kind,
            Passage::LostReply => request.await.map(|_| ErrorKind::Unavailable)?,
        };
        Err(self.refusal(operation, name, kind, "injected fault"))
    }

    fn refusal(&self, operation: Operation, name: &str, kind: ErrorKind, reason: &str) -> SiteError {
        let reason = Box::new(reason.to_owned().into());
        SiteError::Request { site: self.url.clone(), name: name.to_owned(), operation, kind, reason }
    }

    async fn travel(&self) {
        let is_nearby = self.is_directory || self.store.is_nearby.load(Ordering::Relaxed);
        let latency = if is_nearby { 1 } else { 1 + self.shared.seed.below(LATENCY_MAX_MILLISECONDS) };
        Clock::real().sleep(Duration::from_millis(latency)).await;
    }

    fn inject(&self, problem: SiteProblem, operation: Operation, name: &str) -> Result<(), SiteError> {
        let percent = self.shared.injected.lock().get(&problem).copied().unwrap_or(0);
        if self.shared.seed.below(100) >= percent {
            return Ok(());
        }
        self.shared.trace.count(problem.name());
        let cause = Box::new(io::Error::new(io::ErrorKind::ConnectionReset, problem.name()));
        Err(SiteError::Store { site: self.url.clone(), name: name.to_owned(), operation, cause })
    }

    async fn read(&self, name: &str, request: Reply<'_, Bytes>) -> Result<Bytes, SiteError> {
        if self.store.thawed_at.lock().take_if(|time| *time <= self.shared.trace.now()).is_some() {
            self.store.finish_thaws();
        }
        let bytes = request.await?;
        if self.store.archived.lock().get(name).is_some_and(|state| *state != Archive::Thawed) {
            return Err(SiteError::Archived { site: self.url.clone(), name: name.to_owned() });
        }
        if self.answers_wrongly(SiteProblem::WrongStatus, name) {
            return Err(SiteError::NotFound { site: self.url.clone(), name: name.to_owned() });
        }
        Ok(if self.answers_wrongly(SiteProblem::WrongBytes, name) { garble(&self.shared.seed, &bytes) } else { bytes })
    }

    fn answers_wrongly(&self, problem: SiteProblem, name: &str) -> bool {
        let percent = self.shared.injected.lock().get(&problem).copied().filter(|_| !self.is_directory);
        let is_wrong = percent.is_some_and(|percent| self.shared.seed.below(100) < percent)
            && self.store.misread.lock().insert(name.to_owned());
        if is_wrong {
            self.shared.trace.record(format_args!("a read of {name} gets a wrong answer"));
            self.shared.trace.count(problem.name());
        }
        is_wrong
    }

    async fn store_new(&self, name: &str, bytes: Bytes) -> Result<Put, SiteError> {
        // The caller's buffer may be much larger, or belong to a pool.
        let put = self.backend.put_new(name, Bytes::copy_from_slice(&bytes)).await?;
        if put == Put::Created {
            self.store.archived.lock().remove(name);
            self.store.times.lock().insert(name.to_owned(), now().seconds);
            if let Some(DefaultLock { mode, period }) = *self.store.default_lock.lock() {
                self.store.set_lock(name, Lock { mode, until: now().plus(period) });
            }
        }
        Ok(put)
    }

    async fn delete_unlocked(&self, name: &str) -> Result<(), SiteError> {
        if self.store.active_lock(name).is_some() {
            return Err(self.refusal(Operation::Delete, name, ErrorKind::Denied, "the object is locked"));
        }
        self.store.locks.lock().remove(name);
        self.backend.delete(name).await?;
        self.store.times.lock().remove(name);
        Ok(())
    }

    async fn strengthen_lock(&self, name: &str, lock: Lock) -> Result<(), SiteError> {
        self.backend.size(name).await?;
        if self.store.active_lock(name).is_some_and(|active| lock.until < active.until || lock.mode < active.mode) {
            return Err(self.refusal(Operation::SetLock, name, ErrorKind::Denied, "the object has a stronger lock"));
        }
        self.store.set_lock(name, lock);
        Ok(())
    }

    /// As with S3, credentials that may not read a retention see none. A bucket without any costs no request.
    async fn read_lock<T: Send>(&self, name: &str, lock: Option<T>) -> Result<Option<T>, SiteError> {
        if lock.is_none() {
            return Ok(None);
        }
        match self.send(Operation::GetLock, name, Box::pin(async { Ok(lock) })).await {
            Err(SiteError::Request { kind: ErrorKind::Denied, .. }) => Ok(None),
            result => result,
        }
    }

    async fn list_with_times(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<Listed>, SiteError> {
        let mut page = self.backend.list(prefix, after, limit).await?;
        let times = self.store.times.lock();
        for listed in &mut page {
            listed.archived = self.store.archived.lock().contains_key(&listed.name);
            listed.modified =
                Some(times.get(&listed.name).copied().unwrap_or(interpose::EPOCH.as_secs().cast_signed()));
        }
        Ok(page)
    }
}

fn garble(seed: &Seed, bytes: &[u8]) -> Bytes {
    let mut wrong = bytes.to_vec();
    if seed.below(2) == 0 {
        seed.fill(&mut wrong);
    } else if let Some(byte) = wrong.get_mut(seed.below(bytes.len() as u64) as usize) {
        *byte ^= 1;
    }
    wrong.into()
}

/// Returns the time of the stores in whole seconds. Their clock is always right.
fn now() -> Timestamp {
    Timestamp { seconds: interpose::true_time().as_secs().cast_signed(), nanoseconds: 0 }
}

impl Backend for Connection {
    fn put_new<'a>(&'a self, name: &'a str, bytes: Bytes) -> Reply<'a, Put> {
        self.send(Operation::Put, name, Box::pin(self.store_new(name, bytes)))
    }

    fn get<'a>(&'a self, name: &'a str) -> Reply<'a, Bytes> {
        self.send(Operation::Get, name, Box::pin(self.read(name, self.backend.get(name))))
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> Reply<'a, Bytes> {
        self.send(Operation::GetRange, name, Box::pin(self.read(name, self.backend.get_range(name, range))))
    }

    fn size<'a>(&'a self, name: &'a str) -> Reply<'a, u64> {
        self.send(Operation::Size, name, self.backend.size(name))
    }

    fn list<'a>(&'a self, prefix: &'a str, after: Option<&'a str>, limit: usize) -> Reply<'a, Vec<Listed>> {
        self.send(Operation::List, prefix, Box::pin(self.list_with_times(prefix, after, limit)))
    }

    fn page_max(&self) -> usize {
        self.backend.page_max()
    }

    fn thaw<'a>(&'a self, name: &'a str, _: ThawTier) -> Reply<'a, ()> {
        let request = async move {
            self.store.thawed_at.lock().get_or_insert(self.shared.trace.now() + Sites::THAW_TIME);
            if let Some(state @ Archive::Offline) = self.store.archived.lock().get_mut(name) {
                *state = Archive::Thawing;
            }
            self.backend.size(name).await.map(drop)
        };
        self.send(Operation::Thaw, name, Box::pin(request))
    }

    fn delete<'a>(&'a self, name: &'a str) -> Reply<'a, ()> {
        self.send(Operation::Delete, name, Box::pin(self.delete_unlocked(name)))
    }

    fn default_lock(&self) -> Reply<'_, Option<DefaultLock>> {
        let lock = *self.store.default_lock.lock();
        Box::pin(self.read_lock("", lock))
    }

    fn lock_of<'a>(&'a self, name: &'a str) -> Reply<'a, Option<Lock>> {
        Box::pin(self.read_lock(name, self.store.lock_of(name)))
    }

    fn set_lock<'a>(&'a self, name: &'a str, lock: Lock) -> Reply<'a, ()> {
        self.send(Operation::SetLock, name, Box::pin(self.strengthen_lock(name, lock)))
    }

    fn overwrite<'a>(&'a self, name: &'a str, bytes: &'static [u8]) -> Reply<'a, ()> {
        let replace = async move {
            self.backend.delete(name).await?;
            self.store_new(name, Bytes::from_static(bytes)).await.map(drop)
        };
        self.send(Operation::Put, name, Box::pin(replace))
    }
}

/// Makes some or all requests to buckets fail.
pub struct SiteFault {
    sites: Sites,
    problem: SiteProblem,
}

impl SiteFault {
    /// Creates the fault. It is counted for each request that it hits.
    pub fn new(sites: &Sites, problem: SiteProblem) -> Self {
        Self { sites: sites.clone(), problem }
    }
}

impl Fault for SiteFault {
    fn inject(&mut self, _: &Run) -> bool {
        self.sites.set_problem(self.problem, 25 * (1 + self.sites.0.seed.below(4)));
        true
    }

    fn heal(&mut self, _: &Run) {
        self.sites.set_problem(self.problem, 0);
    }
}
