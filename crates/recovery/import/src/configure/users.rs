//! Restores the users, and the trust in the certificates that they hold
//! (docs/protocols/storage-cluster.md#former-clusters).
//!
//! The hash of a console password is distributed before its user is written.
//! The users are written before the former clusters, whose records make the nodes accept connections.

use std::collections::BTreeMap;

use backup::Configuration;
use control::secrets::{FormerCluster, SharedSecret};
use control::{By, StateError};
use namespace::View;
use types::problem::{Remedy, Text};
use types::{Blocklist, ClusterId, Condition, Issuance, RecordUpdate, SignInPolicy, Stored, User};

use super::credentials::UserCredentials;
use super::records::saved_records;
use super::withdrawals::blocklist;
use super::{Configurer, Secrets, saved_secrets};
use crate::Result;
use crate::grant::Grant;

impl Configurer<'_> {
    /// Adds the saved blocks to this cluster's. They must precede the users that they stop.
    pub(super) async fn add_blocks(&self, saved: &Configuration) -> Result<()> {
        let saved = blocklist(saved);
        let read = |view: &View| view.record::<Blocklist>(Blocklist::NAME);
        let plan = |stored: Option<Stored<Blocklist>>| {
            let condition = Condition::as_read(stored.as_ref());
            let mut list = stored.map(|stored| stored.value).unwrap_or_default();
            for user in &saved.users {
                list.add(user.clone());
            }
            Ok::<_, StateError>((RecordUpdate::default().put(Blocklist::NAME, &list, condition), ()))
        };
        if !saved.users.is_empty() {
            self.context.state.transact(By::NODE, read, plan).await?;
        }
        Ok(())
    }

    /// `newest` is the newest configuration, if the recovery returns to an earlier one.
    pub(super) async fn add_users(
        &mut self,
        saved: &Configuration,
        secrets: &Secrets,
        newest: Option<Configuration>,
        grant: Option<&Grant>,
    ) -> Result<()> {
        let keeps_authority = !self.job.scope.has_new_authority();
        if !keeps_authority {
            // This cluster may know them from before a switch of roles.
            for configuration in std::iter::once(saved).chain(&newest) {
                Box::pin(UserCredentials::of(configuration).withdraw(self.context)).await?;
            }
        }
        // This cluster may have a laxer policy of its own, under which the saved passwords alone would suffice.
        let strict = saved_records::<SignInPolicy>(saved).find(|(_, policy)| policy.requires_code);
        if let Some((name, policy)) = strict {
            self.context.state.propose(RecordUpdate::default().put(name, &policy, Condition::Any)).await?;
        }
        let Some(lost) = saved.cluster else {
            self.job.warn("users were not restored: the backup is of a release that did not save them");
            return Ok(());
        };
        let later = newest.as_ref().map(users).unwrap_or_default();
        for (name, mut user) in users(saved) {
            // A new authority is final, even if the recovery returns to a time before it.
            if let Some(later) = later.get(&name) {
                user.inherited.retain(|issuance| later.inherited.contains(issuance));
                // The user's machines have the keys of the later time.
                user.keys.clone_from(&later.keys);
                user.certified_by.clone_from(&later.certified_by);
            }
            Box::pin(self.restore_login(&mut user, lost, secrets)).await?;
            if !keeps_authority {
                user.inherited.clear();
                user.keys.clear();
            }
            self.add_user(user).await?;
        }
        if !keeps_authority {
            return Ok(());
        }
        if !secrets.contains_key(&SharedSecret::Server(lost)) {
            self.job.warn(
                Text::from("the backup lacks the certificate authority, so the users need new certificates")
                    .remedy(Remedy::renew_certificates()),
            );
        }
        // Clients no longer trust a root that a rotation has retired since.
        let later_secrets = newest.map(|newest| saved_secrets(&newest, self.job, grant)).unwrap_or_default();
        for (&name, pem) in secrets {
            let SharedSecret::Server(cluster) = name else { continue };
            let pem = later_secrets.get(&name).unwrap_or(pem);
            if auth::Credentials::from_pem(pem).is_err() {
                self.job
                    .warn(format!("the certificate authority of cluster {cluster} was not restored: it is damaged"));
                continue;
            }
            self.context.host.distribute(name, pem.clone().into_bytes()).await?;
            let update = RecordUpdate::default().put(&cluster.to_string(), &FormerCluster, Condition::Any);
            self.context.state.propose(update).await?;
        }
        Ok(())
    }

    /// Distributes the console password of a user of the cluster `lost`, or else takes it from the user.
    async fn restore_login(&mut self, user: &mut User, lost: ClusterId, secrets: &Secrets) -> Result<()> {
        // The password is trusted exactly as far as the certificates of its generation are.
        let is_trusted =
            !user.revoked && user.inherited.contains(&Issuance { cluster: lost, generation: user.generation });
        let Some(login) = user.login.take().filter(|_| is_trusted) else { return Ok(()) };
        if let Some(reason) = self.distribute_secret(SharedSecret::Login(login.secret), secrets).await? {
            self.job.warn(format!("the console password of user {:?} was not restored: {reason}", user.name));
        } else {
            user.login = Some(login);
        }
        Ok(())
    }

    async fn add_user(&mut self, saved: User) -> Result<()> {
        let cluster = self.context.cluster;
        let name = saved.name.clone();
        let read = move |view: &View| view.record::<User>(&name);
        let plan = |stored: Option<Stored<User>>| {
            let condition = Condition::as_read(stored.as_ref());
            let user = match stored.map(|stored| stored.value) {
                None => saved.clone(),
                // Nobody can act as this user, as on a former primary, so the saved one takes its place.
                Some(existing) if !existing.revoked && existing.keys.is_empty() && existing.login.is_none() => {
                    saved.clone()
                }
                // A former primary has learned that the user was created again.
                Some(existing) if existing.revoked && existing.generation < saved.generation => saved.clone(),
                // An earlier attempt has written it.
                Some(existing) if existing == saved || !existing.inherited.is_empty() => existing,
                Some(existing) => merge(existing, &saved, cluster),
            };
            let is_restored = saved.revoked || is_alike(&user, &saved);
            Ok::<_, StateError>((RecordUpdate::default().put(&user.name, &user, condition), is_restored))
        };
        if !self.context.state.transact(By::NODE, read, plan).await? {
            self.job.warn(format!("user {:?} was not restored: this cluster has another of that name", saved.name));
        }
        Ok(())
    }
}

/// Returns the saved users by name, each with all its certificates as inherited.
pub fn users(saved: &Configuration) -> BTreeMap<String, User> {
    let inherit = |(name, mut user): (&str, User)| {
        user.inherited.extend(saved.cluster.map(|cluster| Issuance { cluster, generation: user.generation }));
        (name.to_owned(), user)
    };
    saved_records(saved).map(inherit).collect()
}

fn is_alike(one: &User, other: &User) -> bool {
    (one.role, &one.exports, &one.run_as, one.revoked, one.ends)
        == (other.role, &other.exports, &other.run_as, other.revoked, other.ends)
}

/// Combines a user of the new cluster, typically its first admin, with a saved one of the same name. The former keeps its
/// certificates and console password, and the latter only if it has the same rights. Of two passwords, the former's counts.
/// Generations continue those of the saved user, because its share links name them.
fn merge(existing: User, saved: &User, cluster: ClusterId) -> User {
    let continues = !saved.revoked && is_alike(&existing, saved);
    let mut inherited = if continues { saved.inherited.clone() } else { Vec::new() };
    inherited.push(Issuance { cluster, generation: existing.generation });
    let generation = existing.generation.max(saved.generation.saturating_add(u64::from(!continues)));
    let mut merged = User { generation, inherited, ..existing };
    if continues {
        merged.login = merged.login.or(saved.login);
        merged.keys.splice(..0, saved.keys.iter().cloned());
        merged.certified_by.extend(saved.certified_by.iter().cloned());
        merged.certified_by.sort();
        merged.certified_by.dedup();
    }
    merged
}
