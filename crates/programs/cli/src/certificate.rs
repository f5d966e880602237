//! Keeps the certificate of a context and of its connections up to date.
//!
//! Every command follows the rotations of the CA (docs/protocols/storage-cluster.md#ca-rotation), and renews a certificate
//! that is past half of its life. A mount keeps doing both, and takes a new certificate from its context.
//! The cluster decides whether a user may renew, and for how long, so renewal never outlasts a revocation, a block or the end of
//! the account.
//!
//! Renewal keeps the key, and so replaces a single file atomically. The earlier certificate stays valid, so processes that share
//! a context need no lock: each may renew, and all converge on the certificate that was issued last.

use std::cmp::Ordering;
use std::time::Duration;

use auth::{NodeKey, PkiError, Principal, SecretText, Validity};
use client::Client;
use runtime::{Clock, WallTime, error_chain};
use types::{ClusterId, Timestamp};
use wire::{Authority, Identity, v1};
use zeroize::Zeroizing;

use crate::Result;
use crate::config::{ClusterOptions, Context};
use crate::ui::{Format, text, warn};

/// How often a mount looks at its context. A short-lived certificate is looked at eight times in its life.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// The pause after an attempt to renew. It also follows a success, since a wrong clock may find each new certificate due.
const RENEWAL_PAUSE_MAX: Duration = Duration::from_hours(1);
/// Bounds the time for which an unavailable cluster keeps a mount from looking at its context.
const RENEWAL_TIMEOUT: Duration = Duration::from_mins(1);

/// Connects the certificate that a client presents with the context that it came from.
pub struct CertificateKeeper {
    client: Client,
    identity: Identity,
    options: ClusterOptions,
    /// The name of the context.
    context: String,
    /// The cluster that the context named when the client connected.
    cluster: ClusterId,
}

/// A certificate chain with the private key that matches it.
struct Certificate {
    chain_pem: String,
    key_pem: Zeroizing<String>,
    subject: Principal,
    validity: Validity,
}

/// What to do about the certificate that is saved in the context.
#[derive(Debug, PartialEq, Eq)]
enum Reconciliation {
    Ignore,
    /// The client presents it from now on.
    Adopt,
    /// The one that the client presents replaces it.
    Overwrite,
}

impl CertificateKeeper {
    /// Returns `None` if the client has no certificate, because it uses a Unix socket.
    pub fn new(client: &Client, options: &ClusterOptions, (name, context): (String, Context)) -> Option<Self> {
        let (identity, cluster) = (client.identity()?, context.cluster.parse().ok()?);
        Some(Self { client: client.clone(), identity, options: options.clone(), context: name, cluster })
    }

    /// Trusts the roots that a node has announced. If the context can be written, saves them there, and replaces a
    /// certificate of a former root.
    pub async fn follow_rotation(&self, announced: &v1::ListAddressesResponse) -> Result<()> {
        if !self.is_own_cluster(announced) {
            return Ok(());
        }
        self.identity.trust(&Authority(announced.authority_pem.clone()));
        let presented = self.presented()?;
        if !self.can_save(&presented) {
            return Ok(());
        }
        self.options.save_authority(&self.context, &announced.authority_pem)?;
        if !auth::is_under_current_root(&presented.chain_pem, &announced.authority_pem)
            && let Some(renewed) = self.renew(presented).await?
        {
            self.save(&renewed)?;
        }
        Ok(())
    }

    /// Renews and saves the certificate if that is due. A command has no use for one that it cannot save.
    pub async fn renew_if_due(&self, announced: &v1::ListAddressesResponse) -> Result<()> {
        let presented = self.presented()?;
        if self.is_own_cluster(announced)
            && is_due(presented.validity, true, now())
            && self.can_save(&presented)
            && let Some(renewed) = self.renew(presented).await?
        {
            self.save(&renewed)?;
        }
        Ok(())
    }

    /// Renews the certificate whenever that is due, and takes new ones from the context. Runs until it is dropped.
    pub async fn keep_current(&self, format: Format) {
        let clock = Clock::real();
        let mut next_attempt = clock.now();
        let mut reported_expiry = None;
        loop {
            // The context may be read-only, half written or removed. The presented certificate keeps working.
            let _ = self.reconcile();
            let Ok(presented) = self.presented() else { return };
            let interval = Duration::from_secs((presented.validity.lifetime_seconds() / 8).max(1));
            let expires = presented.validity.not_after;
            if now().seconds > expires.seconds && reported_expiry.replace(expires) != Some(expires) {
                self.warn_of_expiry(expires, format);
            }
            if clock.now() >= next_attempt && is_due(presented.validity, self.can_save(&presented), now()) {
                // The mount's own requests report an unavailable cluster.
                let _ = clock.timeout(RENEWAL_TIMEOUT, Box::pin(self.renew_or_warn(presented, format))).await;
                next_attempt = clock.now() + interval.min(RENEWAL_PAUSE_MAX);
            }
            clock.sleep(interval.min(CHECK_INTERVAL_MAX)).await;
        }
    }

    /// To the mount's requests, nodes that refuse its certificate look like an outage.
    fn warn_of_expiry(&self, expired: Timestamp, format: Format) {
        let problem = format!(
            "the certificate of context {:?} expired at {}; programs wait or fail until you replace the context with the output \
             of `holdfast user renew NAME --output DIR`, which an administrator can run",
            self.context,
            text::exact_time(expired)
        );
        warn(format, &problem);
    }

    fn reconcile(&self) -> Result<()> {
        let (presented, saved) = (self.presented()?, self.saved()?);
        match reconciliation(&presented, &saved, now()) {
            Reconciliation::Ignore => {}
            Reconciliation::Adopt => self.present(&saved),
            Reconciliation::Overwrite => self.options.save_certificate(&self.context, &presented.chain_pem)?,
        }
        Ok(())
    }

    async fn renew_or_warn(&self, presented: Certificate, format: Format) {
        let (context, expires) = (&self.context, text::exact_time(presented.validity.not_after));
        let renewal = async {
            let announced = self.client.node_addresses().await?;
            if self.is_own_cluster(&announced) { self.renew(presented).await } else { Ok(None) }
        };
        let problem = match renewal.await {
            Ok(None) => return,
            Ok(Some(renewed)) => match self.save(&renewed) {
                Ok(()) => return,
                Err(error) => format!(
                    "renewed the certificate of context {context:?} only for this mount: {}; before the saved one expires, \
                     replace the context with the output of `holdfast user renew NAME --output DIR`",
                    error_chain(&error)
                ),
            },
            Err(error) => format!(
                "cannot renew the certificate of context {context:?}, which expires at {expires}: {}",
                error_chain(&error)
            ),
        };
        warn(format, &problem);
    }

    /// Obtains another certificate for the same key, and presents it. Returns `None` if the client is better off without
    /// it: it has taken another key meanwhile, or the clock of the node that signed it is days off.
    async fn renew(&self, old: Certificate) -> Result<Option<Certificate>> {
        let certificate_request_pem = private_key(&old.key_pem)?.signing_request()?;
        let issued =
            self.client.renew_user(v1::RenewUserRequest { name: String::new(), certificate_request_pem }).await?;
        let renewed = Certificate::parse(issued.certificate_pem, old.key_pem, self.cluster)?;
        if !renewed.has_owner_and_key_of(&self.presented()?) || !renewed.validity.contains(now()) {
            return Ok(None);
        }
        self.present(&renewed);
        Ok(Some(renewed))
    }

    /// Saves a renewed certificate, unless another process has given the context to another user or key.
    fn save(&self, renewed: &Certificate) -> Result<()> {
        if self.saved()?.has_owner_and_key_of(renewed) {
            self.options.save_certificate(&self.context, &renewed.chain_pem)?;
        }
        Ok(())
    }

    /// Returns whether a renewal of `presented` would reach the context.
    fn can_save(&self, presented: &Certificate) -> bool {
        self.options.is_writable(&self.context) && self.saved().is_ok_and(|saved| saved.has_owner_and_key_of(presented))
    }

    /// A recovered cluster answers to the context's name with the roots of the lost one, until `user renew`. Its own
    /// certificates are of no use to this client.
    fn is_own_cluster(&self, announced: &v1::ListAddressesResponse) -> bool {
        announced.cluster == self.cluster.to_string()
    }

    fn present(&self, certificate: &Certificate) {
        self.identity.replace(certificate.chain_pem.clone(), certificate.key_pem.clone());
        self.client.reconnect();
    }

    fn presented(&self) -> Result<Certificate> {
        Ok(Certificate::parse(self.identity.certificate_pem(), self.identity.key_pem(), self.cluster)?)
    }

    fn saved(&self) -> Result<Certificate> {
        let (chain_pem, key_pem) = self.options.credentials(&self.context)?;
        Ok(Certificate::parse(chain_pem, key_pem, self.cluster)?)
    }
}

impl Certificate {
    /// Fails if the certificate is of another cluster, or if the key does not match, as while the two files are being replaced.
    fn parse(chain_pem: String, key_pem: Zeroizing<String>, cluster: ClusterId) -> Result<Self, PkiError> {
        let subject = Principal::of_chain(&chain_pem, cluster)?;
        if subject.fingerprint != private_key(&key_pem)?.fingerprint() {
            return Err(PkiError::KeyMismatch { what: "the context's certificate" });
        }
        Ok(Self { validity: Validity::of_chain(&chain_pem)?, chain_pem, key_pem, subject })
    }

    fn has_owner_and_key_of(&self, other: &Self) -> bool {
        self.subject.role == other.subject.role && self.subject.fingerprint == other.subject.fingerprint
    }
}

/// Compares the certificate in the context with the one that the client presents.
///
/// A user who was revoked and created again counts as another user: it must not inherit the cached files and buffered changes of
/// the revoked one.
fn reconciliation(presented: &Certificate, saved: &Certificate, now: Timestamp) -> Reconciliation {
    if saved.subject.role != presented.subject.role {
        return Reconciliation::Ignore;
    }
    let is_other_key = saved.subject.fingerprint != presented.subject.fingerprint;
    let issued = saved.validity.not_before.seconds.cmp(&presented.validity.not_before.seconds);
    if is_other_key || issued == Ordering::Greater {
        return if saved.validity.contains(now) { Reconciliation::Adopt } else { Reconciliation::Ignore };
    }
    if issued == Ordering::Less { Reconciliation::Overwrite } else { Reconciliation::Ignore }
}

/// Returns whether to renew a certificate now, which is halfway through its life.
///
/// A renewal ends the alert `certificate_expiring`, although the next mount needs the saved certificate. So one that cannot be
/// saved waits until the alert has been raised for half of its time.
fn is_due(validity: Validity, can_save: bool, now: Timestamp) -> bool {
    let lifetime_seconds = validity.lifetime_seconds();
    let period_seconds = if can_save { lifetime_seconds } else { auth::expiry_notice_seconds(lifetime_seconds) };
    validity.contains(now) && validity.not_after.seconds_after(now) <= period_seconds / 2
}

fn private_key(pem: &str) -> Result<NodeKey, PkiError> {
    NodeKey::from_pem(&SecretText::new(pem.to_owned()))
}

fn now() -> Timestamp {
    let WallTime { seconds, nanoseconds } = Clock::real().wall();
    Timestamp { seconds, nanoseconds }
}

#[cfg(test)]
mod tests {
    use types::{User, UserRole};

    use super::*;

    const CLUSTER: &str = "00000000-0000-0000-0000-000000000001";

    const fn day(number: i64) -> Timestamp {
        Timestamp { seconds: 1_800_000_000 + number * 86_400, nanoseconds: 0 }
    }

    fn user(name: &str) -> User {
        User::new(name.to_owned(), UserRole::Client, auth::USER_CERTIFICATE_LIFETIME)
    }

    fn issue(mut user: User, key: &NodeKey, now: Timestamp) -> Certificate {
        let cluster = CLUSTER.parse().unwrap();
        user.certify(key.fingerprint().as_str(), now);
        let authority = auth::Authority::create(cluster, day(0)).unwrap();
        let chain_pem = authority.sign_user(&key.signing_request().unwrap(), &user, [1; 16], now).unwrap();
        Certificate::parse(chain_pem, Zeroizing::new(key.to_pem().expose().to_owned()), cluster).unwrap()
    }

    #[test]
    fn renewal_is_due_halfway_or_after_two_weeks_of_the_alert() {
        let validity = issue(user("laptop"), &NodeKey::generate().unwrap(), day(0)).validity;
        let due_days = |can_save| Vec::from_iter((0..400).filter(|number| is_due(validity, can_save, day(*number))));
        assert_eq!(due_days(true), Vec::from_iter(183..=365));
        assert_eq!(due_days(false), Vec::from_iter(350..=365));
    }

    #[test]
    fn only_a_valid_certificate_of_the_same_user_is_adopted() {
        use Reconciliation::{Adopt, Ignore, Overwrite};
        let [key, new_key] = [(); 2].map(|()| NodeKey::generate().unwrap());
        let presented = issue(user("laptop"), &key, day(400));
        for (case, owner, saved_key, issued, expected) in [
            ("the same", user("laptop"), &key, 400, Ignore),
            ("renewed by another process", user("laptop"), &key, 450, Adopt),
            ("not saved after a renewal", user("laptop"), &key, 200, Overwrite),
            ("a new key", user("laptop"), &new_key, 450, Adopt),
            ("a key that was issued earlier", user("laptop"), &new_key, 200, Adopt),
            ("expired", user("laptop"), &new_key, 0, Ignore),
            ("not valid yet", user("laptop"), &key, 600, Ignore),
            ("another user", user("desktop"), &new_key, 450, Ignore),
            ("another user with the same key", user("desktop"), &key, 200, Ignore),
            ("revoked and created again", User { generation: 2, ..user("laptop") }, &new_key, 450, Ignore),
        ] {
            let saved = issue(owner, saved_key, day(issued));
            assert_eq!(reconciliation(&presented, &saved, day(500)), expected, "{case}");
        }
    }

    #[test]
    fn certificate_of_another_cluster_or_key_is_refused() {
        let [one, other] = [(); 2].map(|()| issue(user("laptop"), &NodeKey::generate().unwrap(), day(0)));
        let mixed = Certificate::parse(one.chain_pem.clone(), other.key_pem, CLUSTER.parse().unwrap());
        assert!(matches!(mixed, Err(PkiError::KeyMismatch { .. })));
        let foreign = Certificate::parse(one.chain_pem, one.key_pem, CLUSTER.replace('1', "2").parse().unwrap());
        assert!(matches!(foreign, Err(PkiError::OtherCluster { .. })));
    }
}
