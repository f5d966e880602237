//! A simulated bucket that records its requests, and refuses those that a rule selects.

use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use sim::cluster::{Cli, Runtime, world};
use sim::services::{Sites, Store};
use site::{
    Backend, Connector, DefaultLock, Listed, Location, Lock, LockMode, Operation, Put, Reply, SiteError, ThawTier,
};
use types::ErrorKind;

const URL: &str = "s3://backups/nas";
const CREDENTIALS: &str = "[default]\naws_access_key_id = simulated\naws_secret_access_key = simulated\n";

#[derive(Clone, Debug)]
pub struct Request {
    pub operation: Operation,
    /// The object, or the prefix of a listing.
    pub name: String,
    /// The bytes of a put or of a range, and otherwise zero.
    pub length: u64,
}

/// The classes of an object store's errors.
#[derive(Clone, Copy, Debug)]
pub enum Refusal {
    Unavailable,
    /// Like `Unavailable`, but only after an hour.
    Stalled,
    /// The request succeeds, but only after ten seconds.
    Delayed,
    Denied,
    NotFound,
    OverQuota,
}

/// What the credentials may not read of Object Lock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Hidden {
    #[default]
    Nothing,
    ObjectLocks,
    /// Also the default retention.
    All,
}

type Rule = Box<dyn FnMut(&Request) -> Option<Refusal> + Send>;

/// The only bucket of a world. Clones share it.
#[derive(Clone, derive_more::Debug)]
#[debug("Bucket")]
pub struct Bucket {
    /// Opens directories, such as those in which a restore builds tables.
    sites: Sites,
    objects: Arc<dyn Backend>,
    rule: Arc<Mutex<Rule>>,
    requests: Arc<Mutex<Vec<Request>>>,
    /// The objects that puts have replaced; `None` while puts are conditional.
    overwritten: Arc<Mutex<Option<Vec<String>>>>,
    /// The locks of the objects; `None` without versioning and Object Lock.
    locks: Arc<Mutex<Option<BTreeMap<String, Lock>>>>,
    /// The retention that new objects get.
    default_lock: Arc<Mutex<Option<DefaultLock>>>,
    hidden: Arc<Mutex<Hidden>>,
}

impl Bucket {
    /// Creates the bucket, and adds it as the site `cloud` with further `options`.
    pub fn add(cli: &Cli, options: &str) -> Self {
        let sites = Sites::install(&world());
        let objects = sites.connect(&URL.parse().unwrap()).unwrap();
        let rule: Rule = Box::new(|_| None);
        let bucket = Self {
            sites,
            objects,
            rule: Arc::new(Mutex::new(rule)),
            requests: Arc::default(),
            overwritten: Arc::default(),
            locks: Arc::default(),
            default_lock: Arc::default(),
            hidden: Arc::default(),
        };
        world().provide::<dyn Connector>(None, Arc::new(bucket.clone()));
        fs::write(cli.dir().join("credentials"), CREDENTIALS).unwrap();
        cli.add_site(format!("{URL} --region us-east-1 --credentials-file DIR/credentials {options}").trim_end());
        bucket
    }

    /// Returns the stored objects, to archive them.
    pub fn objects(&self) -> Arc<Store> {
        self.sites.store(URL)
    }

    /// Replaces the rule.
    pub fn refuse(&self, rule: impl FnMut(&Request) -> Option<Refusal> + Send + 'static) {
        *self.rule.lock() = Box::new(rule);
    }

    pub fn accept_all(&self) {
        self.refuse(|_| None);
    }

    /// Returns the requests since the last call, including the refused ones.
    pub fn take_requests(&self) -> Vec<Request> {
        std::mem::take(&mut *self.requests.lock())
    }

    /// Lets every put replace an existing object.
    pub fn ignore_conditions(&self) {
        *self.overwritten.lock() = Some(Vec::new());
    }

    /// Reports versioning and a default retention of 30 days, which it does not apply to new objects.
    pub fn enable_object_lock(&self) {
        *self.locks.lock() = Some(BTreeMap::new());
    }

    /// Turns on Object Lock, with a default retention in compliance mode that it applies to new objects.
    pub fn set_default_lock(&self, days: u64) {
        self.locks.lock().get_or_insert_default();
        *self.default_lock.lock() =
            Some(DefaultLock { mode: LockMode::Compliance, period: Duration::from_hours(days * 24) });
    }

    pub fn hide(&self, hidden: Hidden) {
        *self.hidden.lock() = hidden;
    }

    /// Returns when the first lock ends among the objects under a prefix. All of them must have one.
    pub fn first_expiry(&self, prefix: &str) -> types::Timestamp {
        let locks = self.locks.lock().clone().unwrap();
        let names = self.objects().contents().into_keys().filter(|name| name.starts_with(prefix));
        names.map(|name| locks[&name].until).min().unwrap()
    }

    pub fn is_locked(&self, name: &str) -> bool {
        self.locks.lock().as_ref().is_some_and(|locks| locks.contains_key(name))
    }

    pub fn overwritten(&self) -> Vec<String> {
        self.overwritten.lock().clone().unwrap_or_default()
    }

    async fn put(&self, name: &str, bytes: Bytes) -> Result<Put, SiteError> {
        let put = self.objects.put_new(name, bytes.clone()).await?;
        self.apply_default_lock(name);
        match self.overwritten.lock().as_mut() {
            Some(names) if put == Put::AlreadyExists => names.push(name.to_owned()),
            _ => return Ok(put),
        }
        self.objects.delete(name).await?;
        self.objects.put_new(name, bytes).await
    }

    /// The lock counts from the time of the calling node, which a test may have moved.
    fn apply_default_lock(&self, name: &str) {
        let Some(DefaultLock { mode, period }) = *self.default_lock.lock() else { return };
        let now = types::Timestamp { seconds: runtime::Clock::real().wall().seconds, nanoseconds: 0 };
        self.locks.lock().as_mut().unwrap().entry(name.to_owned()).or_insert(Lock { mode, until: now.plus(period) });
    }

    /// Deletes an object, whatever the rule.
    pub fn lose(&self, name: &str) {
        Runtime::new().unwrap().block_on(self.objects.delete(name)).unwrap();
    }

    /// Overwrites an object as another client would, whatever the rule. Listings then show the present time.
    pub fn replace(&self, name: &str, bytes: Bytes) {
        self.lose(name);
        Runtime::new().unwrap().block_on(self.objects.put_new(name, bytes)).unwrap();
    }

    fn send<'a, T: 'a>(&self, operation: Operation, name: &str, length: u64, reply: Reply<'a, T>) -> Reply<'a, T> {
        let request = Request { operation, name: name.to_owned(), length };
        self.requests.lock().push(request.clone());
        let Some(refusal) = self.rule.lock().as_mut()(&request) else { return reply };
        Box::pin(async move {
            if matches!(refusal, Refusal::Delayed) {
                tokio::time::sleep(Duration::from_secs(10)).await;
                return reply.await;
            }
            let is_stalled = matches!(refusal, Refusal::Stalled);
            tokio::time::sleep(if is_stalled { Duration::from_hours(1) } else { Duration::from_millis(10) }).await;
            Err(refusal.into_error(request))
        })
    }
}

impl Refusal {
    fn into_error(self, request: Request) -> SiteError {
        let Request { operation, name, .. } = request;
        let site = URL.to_owned();
        let (kind, reason) = match self {
            Self::Unavailable | Self::Stalled | Self::Delayed => (ErrorKind::Unavailable, "HTTP 503"),
            Self::Denied => (ErrorKind::Denied, "HTTP 403"),
            Self::NotFound if matches!(operation, Operation::Put | Operation::List) => {
                (ErrorKind::NotFound, "HTTP 404")
            }
            Self::NotFound => return SiteError::NotFound { site, name },
            Self::OverQuota => return SiteError::Full { site, name, reason: "HTTP 403 QuotaExceeded".to_owned() },
        };
        SiteError::Request { site, name, operation, kind, reason: Box::new(reason.to_owned().into()) }
    }
}

impl Connector for Bucket {
    fn connect(&self, location: &Location) -> Result<Arc<dyn Backend>, SiteError> {
        if matches!(location, Location::File(_)) {
            return self.sites.connect(location);
        }
        assert_eq!(location.to_string().trim_end_matches('/'), URL);
        Ok(Arc::new(self.clone()))
    }
}

impl Backend for Bucket {
    fn put_new<'a>(&'a self, name: &'a str, bytes: Bytes) -> Reply<'a, Put> {
        self.send(Operation::Put, name, bytes.len() as u64, Box::pin(self.put(name, bytes)))
    }

    fn get<'a>(&'a self, name: &'a str) -> Reply<'a, Bytes> {
        self.send(Operation::Get, name, 0, self.objects.get(name))
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> Reply<'a, Bytes> {
        self.send(Operation::GetRange, name, range.end - range.start, self.objects.get_range(name, range))
    }

    fn size<'a>(&'a self, name: &'a str) -> Reply<'a, u64> {
        self.send(Operation::Size, name, 0, self.objects.size(name))
    }

    fn list<'a>(&'a self, prefix: &'a str, after: Option<&'a str>, limit: usize) -> Reply<'a, Vec<Listed>> {
        self.send(Operation::List, prefix, 0, self.objects.list(prefix, after, limit))
    }

    fn thaw<'a>(&'a self, name: &'a str, tier: ThawTier) -> Reply<'a, ()> {
        self.send(Operation::Thaw, name, 0, self.objects.thaw(name, tier))
    }

    fn delete<'a>(&'a self, name: &'a str) -> Reply<'a, ()> {
        self.send(Operation::Delete, name, 0, self.objects.delete(name))
    }

    fn is_versioned<'a>(&'a self, _: &'a str) -> Reply<'a, bool> {
        Box::pin(async move { Ok(self.locks.lock().is_some()) })
    }

    fn default_lock(&self) -> Reply<'_, Option<DefaultLock>> {
        let unapplied = DefaultLock { mode: LockMode::Compliance, period: Duration::from_hours(30 * 24) };
        let default = self.default_lock.lock().unwrap_or(unapplied);
        let is_visible = *self.hidden.lock() != Hidden::All;
        Box::pin(async move { Ok((is_visible && self.locks.lock().is_some()).then_some(default)) })
    }

    fn lock_of<'a>(&'a self, name: &'a str) -> Reply<'a, Option<Lock>> {
        let is_visible = *self.hidden.lock() == Hidden::Nothing;
        Box::pin(async move {
            Ok(self.locks.lock().as_ref().filter(|_| is_visible).and_then(|locks| locks.get(name).copied()))
        })
    }

    fn set_lock<'a>(&'a self, name: &'a str, lock: Lock) -> Reply<'a, ()> {
        let set = async move {
            self.locks.lock().as_mut().unwrap().insert(name.to_owned(), lock);
            Ok(())
        };
        self.send(Operation::SetLock, name, 0, Box::pin(set))
    }

    fn overwrite<'a>(&'a self, name: &'a str, bytes: &'static [u8]) -> Reply<'a, ()> {
        self.send(Operation::Put, name, bytes.len() as u64, self.objects.overwrite(name, bytes))
    }
}
