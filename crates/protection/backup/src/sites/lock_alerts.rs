//! The alerts about a site's Object Lock (docs/protocols/protection-repository.md#object-lock).

use repo::Weakening;
use site::DefaultLock;
use types::problem::{Remedy, Span, Text};
use types::{Timestamp, text};
use wire::{AlertCode, v1};

use super::Verification;

impl Verification {
    /// Accepts the protection that the site has at the state time `now`, and the objects that were overwritten or deleted so far.
    pub fn accept_protection(&mut self, now: Timestamp) {
        self.locks.accept(now);
        self.overwritten_objects = 0;
    }

    /// Returns the alert about a failed check or extension.
    pub(crate) fn lock_alert(&self, site: &str) -> Option<v1::Alert> {
        let reason = Span::detail(&self.locks.failure()?.reason);
        let summary = text!("The locks on the objects at site {} were not extended: {}.", Span::site(site), reason);
        Some(AlertCode::LocksNotExtended.alert(site, summary))
    }

    /// Returns the alert about a protection that has weakened, at the state time `now`. The `backups` make the leader look again.
    pub(crate) fn protection_alert(&self, site: &str, now: Timestamp, backups: Vec<Remedy>) -> Option<v1::Alert> {
        let mut causes = Vec::new();
        let mut remedies = Vec::new();
        if let Some((weakening, accepted)) = self.locks.weakening(now).zip(self.locks.accepted()) {
            causes.push(text!("it had a default retention of {}, but {}", describe(accepted), explain(weakening)));
            remedies.push(Remedy::restore_object_lock(site));
            remedies.extend(backups);
        }
        if self.overwritten_objects > 0 {
            causes.push(text!("objects were overwritten or deleted ({})", Span::value(self.overwritten_objects)));
            remedies.push(Remedy::find_overwriter(site));
        }
        remedies.push(Remedy::accept_protection(site));
        (!causes.is_empty()).then(|| {
            let summary =
                text!("The protection of site {} has weakened: {}.", Span::site(site), Text::join(causes, "; "));
            AlertCode::ProtectionWeakened.alert(site, summary).with_remedies(remedies)
        })
    }
}

fn explain(weakening: Weakening) -> Text {
    match weakening {
        Weakening::NoDefault => text!("now has none that its credentials can see"),
        Weakening::NotExtended => text!("its locks are not extended"),
        Weakening::Lowered(present) => text!("now protects some objects only for {}", describe(present)),
    }
}

fn describe(lock: DefaultLock) -> Text {
    text!("{} in {} mode", Span::value(policy::exact_duration(lock.period)), Span::value(lock.mode))
}
