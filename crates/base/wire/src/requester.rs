//! The export and the POSIX credentials under which a file request is made. They travel as gRPC metadata.

use std::net::IpAddr;
use std::str::FromStr;
use std::sync::Arc;

use tonic::Status;
use tonic::metadata::{MetadataMap, MetadataValue};
use types::{Actor, Credentials, Origin, Protocol};

use crate::v1;

/// The gRPC metadata key that carries the export's name.
pub const EXPORT_HEADER: &str = "holdfast-export";
/// The gRPC metadata key that carries the [`Credentials`], in their text form.
pub const CREDENTIALS_HEADER: &str = "holdfast-credentials";
/// The gRPC metadata key that carries a [`Relay`], as `PROTOCOL UID ADDRESS` with `-` for an absent value.
pub const RELAY_HEADER: &str = "holdfast-relay";

/// Carries [`Requester::caller`], in its stored encoding.
const CALLER_HEADER: &str = "holdfast-caller-bin";
const ABSENT: &str = "-";

tokio::task_local! {
    static CURRENT: Option<Requester>;
}

/// The process on whose behalf a client calls the cluster, and the export that confines it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Requester {
    /// The export's name.
    pub export: String,
    /// The credentials before squashing.
    pub credentials: Credentials,
    /// Set if a server on the node makes the request for one of its own clients.
    pub relay: Option<Relay>,
    /// The authenticated caller of the `Files` service, which a [`Relay`] cannot describe. It counts only with a relay.
    pub caller: Option<Arc<Actor>>,
}

/// The client for which a server on a node, such as the NFS server, makes a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Relay {
    /// The client's protocol.
    pub protocol: Protocol,
    /// The UID to which the request is attributed.
    pub uid: Option<u32>,
    /// The client's address.
    pub address: Option<IpAddr>,
    /// Whether the requester's export and credentials apply. Otherwise the request is only attributed.
    pub is_confined: bool,
}

impl Relay {
    /// Returns the origin in a request's metadata, or `None` if it is absent or malformed.
    ///
    /// Any client can send the header, so the caller must check that the request comes from the node itself.
    pub fn origin_in(metadata: &MetadataMap) -> Option<Origin> {
        let mut words = metadata.get(RELAY_HEADER)?.to_str().ok()?.split(' ');
        let protocol = Protocol::from_name(words.next()?)?;
        let uid = parse_optional::<u32>(words.next()?).ok()?;
        let address = parse_optional::<IpAddr>(words.next()?).ok()?;
        words.next().is_none().then(|| Self { protocol, uid, address, is_confined: false }.origin())
    }

    /// Like [`Self::origin_in`], with the relayed caller's principal if it has one.
    pub fn actor_in(metadata: &MetadataMap) -> Option<Actor> {
        let origin = Self::origin_in(metadata)?;
        match metadata.get_bin(CALLER_HEADER) {
            Some(value) => types::encoding::decode::<Actor>(&value.to_bytes().ok()?).ok(),
            None => Some(Actor { principal: None, origin }),
        }
    }

    /// Returns the origin of the relayed requests. Only SMB authenticates its users.
    pub fn origin(self) -> Origin {
        let Self { protocol, uid, address, .. } = self;
        let is_verified = protocol == Protocol::Smb && uid.is_some();
        Origin { protocol, uid, address: address.map(|address| address.to_canonical()), is_verified }
    }

    fn header(self) -> String {
        let uid = self.uid.map_or_else(|| ABSENT.to_owned(), |uid| uid.to_string());
        let address = self.address.map_or_else(|| ABSENT.to_owned(), |address| address.to_string());
        format!("{} {uid} {address}", self.protocol)
    }
}

fn parse_optional<T: FromStr>(word: &str) -> Result<Option<T>, T::Err> {
    (word != ABSENT).then(|| word.parse()).transpose()
}

impl Requester {
    /// Returns a requester without an export, whose requests are attributed to `relay` and not confined.
    pub fn attributed(relay: Relay) -> Self {
        let relay = Some(Relay { is_confined: false, ..relay });
        Self { export: String::new(), credentials: Credentials::NOBODY, relay, caller: None }
    }

    /// Returns a requester whose requests are attributed to `actor`. They are confined if `export` has a name and credentials.
    pub fn relaying(actor: &Actor, export: Option<(String, Credentials)>) -> Self {
        let Origin { protocol, uid, address, .. } = actor.origin;
        let relay = Some(Relay { protocol, uid, address, is_confined: export.is_some() });
        let (export, credentials) = export.unwrap_or_else(|| (String::new(), Credentials::NOBODY));
        Self { export, credentials, relay, caller: actor.principal.is_some().then(|| Arc::new(actor.clone())) }
    }

    /// Returns the UID of the user for whom the requests are made, before squashing, if it is known.
    pub fn user(&self) -> Option<u32> {
        self.relay.map_or(Some(self.credentials.uid), |relay| relay.uid)
    }

    /// Returns whether the export and the credentials apply to the requests.
    pub fn is_confined(&self) -> bool {
        self.relay.is_none_or(|relay| relay.is_confined)
    }

    /// Like [`Self::current`], but returns `None` for a requester that is not confined. Use it to decide access.
    pub fn confining() -> Option<Self> {
        Self::current().filter(Self::is_confined)
    }

    /// Returns a requester that attributes in the same way without confining, or `None` if there is no relay.
    /// It has no export or credentials, so that all writes of one client can share a buffer.
    pub fn unconfined(self) -> Option<Self> {
        let attributed = Self::attributed(self.relay?);
        Some(Self { caller: self.caller, ..attributed })
    }

    /// Returns the requester that the current task works for, if any.
    pub fn current() -> Option<Self> {
        CURRENT.try_with(Clone::clone).ok().flatten()
    }

    /// Runs a future whose RPCs are all made for this requester.
    pub fn scope<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        Self::scope_of(Some(self), work)
    }

    /// Runs a future for a requester that was saved from [`Self::current`]. `None` leaves any enclosing scope.
    pub fn scope_of<F: Future>(requester: Option<Self>, work: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(requester, work)
    }

    /// Like [`Self::scope_of`], for a function.
    pub fn scope_sync<T>(requester: Option<Self>, work: impl FnOnce() -> T) -> T {
        CURRENT.sync_scope(requester, work)
    }

    /// Carries the current requester into a future that will run in another task.
    pub fn propagate<F: Future>(work: F) -> impl Future<Output = F::Output> {
        Self::scope_of(Self::current(), work)
    }

    /// Adds the metadata to a request. Fails rather than send a request that would be unconfined.
    pub(crate) fn attach(&self, metadata: &mut MetadataMap) -> Result<(), Status> {
        if let Some(relay) = self.relay {
            let value = MetadataValue::try_from(relay.header().as_str());
            metadata.insert(RELAY_HEADER, value.map_err(|_| Status::internal("invalid relay header"))?);
        }
        if let Some(caller) = &self.caller {
            metadata.insert_bin(CALLER_HEADER, MetadataValue::from_bytes(&types::encoding::encode(&**caller)));
        }
        if !self.is_confined() {
            return Ok(());
        }
        for (key, text) in [(EXPORT_HEADER, &self.export), (CREDENTIALS_HEADER, &self.credentials.to_string())] {
            let invalid = |_| Status::invalid_argument(format!("invalid export name {:?}", self.export));
            metadata.insert(key, MetadataValue::try_from(text.as_str()).map_err(invalid)?);
        }
        Ok(())
    }
}

impl v1::LogRequester {
    /// Describes the requester of `count` changes, without its [`Requester::caller`].
    pub fn new(requester: Option<&Requester>, count: usize) -> Self {
        let confining = requester.filter(|requester| requester.is_confined());
        Self {
            count: u32::try_from(count).unwrap_or(u32::MAX),
            export: confining.map(|requester| requester.export.clone()),
            credentials: confining.map(|requester| requester.credentials.to_string()),
            relay: requester.and_then(|requester| requester.relay).map(Relay::header),
        }
    }

    /// Returns the metadata that a request of this requester would have.
    ///
    /// # Errors
    /// A value contains a control character.
    pub fn metadata(&self) -> Result<MetadataMap, Status> {
        let mut metadata = MetadataMap::new();
        let values =
            [(EXPORT_HEADER, &self.export), (CREDENTIALS_HEADER, &self.credentials), (RELAY_HEADER, &self.relay)];
        for (key, text) in values {
            let Some(text) = text else { continue };
            let invalid = |_| Status::invalid_argument(format!("invalid value of {key}"));
            metadata.insert(key, MetadataValue::try_from(text.as_str()).map_err(invalid)?);
        }
        Ok(metadata)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sent(requester: &Requester) -> MetadataMap {
        let mut metadata = MetadataMap::new();
        requester.attach(&mut metadata).unwrap();
        metadata
    }

    #[test]
    fn unconfined_relay_sends_only_its_origin() {
        let address = "::ffff:192.0.2.7".parse().ok();
        let relay = Some(Relay { protocol: Protocol::Smb, uid: Some(7), address, is_confined: true });
        let confined = Requester { export: "home".to_owned(), credentials: Credentials::ROOT, relay, caller: None };
        let address = "192.0.2.7".parse().ok();
        let origin = Some(Origin { protocol: Protocol::Smb, uid: Some(7), address, is_verified: true });
        for (requester, headers) in [(confined.clone(), 3), (confined.clone().unconfined().unwrap(), 1)] {
            let metadata = sent(&requester);
            let in_log = v1::LogRequester::new(Some(&requester), 1).metadata().unwrap();
            assert_eq!(in_log.into_headers(), metadata.clone().into_headers());
            assert_eq!((metadata.len(), Relay::origin_in(&metadata)), (headers, origin));
            assert_eq!(Requester::scope_sync(Some(requester), Requester::confining).is_some(), headers == 3);
        }
        let direct = Requester { relay: None, ..confined };
        assert_eq!(sent(&direct).len(), 2);
        assert_eq!(direct.unconfined(), None);
    }

    #[test]
    fn relayed_caller_keeps_its_principal_and_verification() {
        let origin = Origin { protocol: Protocol::Native, uid: Some(7), address: None, is_verified: true };
        let actor = Actor { principal: Some(types::Principal::Client("bob".to_owned())), origin };
        let confined = Requester::relaying(&actor, Some(("home".to_owned(), Credentials::ROOT)));
        assert_eq!(confined.clone().unconfined(), Some(Requester::relaying(&actor, None)));
        assert_eq!(Relay::actor_in(&sent(&confined)), Some(actor));
        assert_eq!(Relay::actor_in(&sent(&Requester { relay: None, ..confined })), None);
    }

    #[test]
    fn relay_header_has_exactly_three_valid_words() {
        let parse = |text: &'static str| {
            let mut metadata = MetadataMap::new();
            metadata.insert(RELAY_HEADER, MetadataValue::from_static(text));
            Relay::origin_in(&metadata)
        };
        assert_eq!(parse("nfs - -"), Some(Origin { protocol: Protocol::Nfs, ..Origin::INTERNAL }));
        assert_eq!(["", "nfs 7", "ftp 7 -", "nfs x -", "nfs 7 host", "nfs 7 - -"].map(parse), [None; 6]);
    }
}
