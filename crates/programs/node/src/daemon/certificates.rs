//! The HTTPS certificates that the admin has configured for the console and for share links. The node cannot renew them, so it
//! reloads their files and reports those that are about to expire.

use std::sync::Arc;

use auth::Validity;
use cluster::status::ExpiryCheck;
use parking_lot::Mutex;
use runtime::{Files, error_chain};
use types::Timestamp;
use wire::v1;

/// The configured certificates of the listeners that have started. Clones share the list.
#[derive(Clone, Default)]
pub struct ListenerCertificates(Arc<Mutex<Vec<Entry>>>);

#[derive(Clone)]
struct Entry {
    /// The name of the listener's table in the configuration file.
    listener: &'static str,
    tls: web::Tls,
}

impl ListenerCertificates {
    /// Adds the certificate of a listener, if it has a configured one.
    pub fn add(&self, listener: &'static str, tls: Option<web::Tls>) {
        self.0.lock().extend(tls.map(|tls| Entry { listener, tls }));
    }

    /// Reads all files again, and logs each change and each failure. Blocks the calling thread.
    pub fn reload(&self, files: &Files, now: Timestamp) {
        let is_valid = |der: &[u8]| Validity::of_certificate(der).is_ok_and(|validity| validity.contains(now));
        let entries = self.0.lock().clone();
        for Entry { listener, tls } in entries {
            match tls.reload(files, is_valid) {
                Ok(false) => {}
                Ok(true) => tracing::info!(listener, sha256 = tls.fingerprint(), "loaded a new certificate"),
                Err(error) => tracing::error!(
                    error = error_chain(&error),
                    "cannot reload {listener}.certificate and {listener}.key; still serving the previous certificate, if any"
                ),
            }
        }
    }

    /// Returns the check through which the node's status names the certificates that expire. One that could not be loaded has no time.
    pub fn expiry_check(&self) -> ExpiryCheck {
        let certificates = self.clone();
        Box::new(move |now| certificates.expiring(now))
    }

    fn expiring(&self, now: Timestamp) -> Vec<v1::ListenerCertificate> {
        let describe = |Entry { listener, tls }: &Entry| {
            let listener = (*listener).to_owned();
            let Some(der) = tls.certificate() else {
                return Some(v1::ListenerCertificate { listener, expiry_time: None });
            };
            let Validity { not_before, not_after } = Validity::of_certificate(&der).ok()?;
            auth::is_expiring(not_after, not_after.seconds_after(not_before), now)
                .then(|| v1::ListenerCertificate { listener, expiry_time: Some(not_after.into()) })
        };
        self.0.lock().iter().filter_map(describe).collect()
    }
}
