//! Restores the local users with their SMB passwords, the groups, and the membership of the domain.
//!
//! Each secret is distributed before the record that refers to it.

use std::collections::BTreeMap;

use backup::Configuration;
use control::secrets::SharedSecret;
use types::problem::{Remedy, Span};
use types::{Condition, LocalGroup, LocalUser, Record, RecordUpdate, SmbDomain, Stored, text};

use super::records::{UNTRUSTED, saved_records};
use super::{Configurer, Secrets};
use crate::Result;

impl Configurer<'_> {
    /// Adds the local users, the groups and the domain. Returns whether the cluster is now a member of the saved domain.
    pub(super) async fn add_accounts(&mut self, saved: &Configuration, secrets: &Secrets) -> Result<bool> {
        Box::pin(self.reserve_ids(saved)).await?;
        self.add_identities(saved, secrets).await?;
        self.add_groups(saved).await?;
        self.add_domain(saved, secrets).await
    }

    /// An account whose password cannot be restored keeps its name and IDs, because its files have them.
    async fn add_identities(&mut self, saved: &Configuration, secrets: &Secrets) -> Result<()> {
        let existing = self.context.state.read(|view| view.records::<LocalUser>()).await?;
        let mut reset = BTreeMap::<&str, usize>::new();
        for (name, mut user) in Vec::from_iter(saved_records::<LocalUser>(saved)) {
            let uid = user.run_as.uid;
            if let Some(other) = existing.iter().find(|other| (other.name == name) != (other.value.run_as.uid == uid)) {
                self.job.warn(format!(
                    "user {name:?} with the UID {uid} was not restored: this cluster has the user {:?} with the UID {}",
                    other.name, other.value.run_as.uid
                ));
                continue;
            }
            if let Some(id) = user.secret
                && let Some(reason) = self.distribute_secret(SharedSecret::Smb(id), secrets).await?
            {
                *reset.entry(reason).or_default() += 1;
                user.secret = None;
            }
            self.add_record(name, user).await?;
        }
        for (reason, count) in reset {
            self.job.warn(
                text!("SMB passwords were not restored ({}): {}", Span::value(count), Span::detail(reason))
                    .remedy(Remedy::set_password()),
            );
        }
        Ok(())
    }

    async fn add_groups(&mut self, saved: &Configuration) -> Result<()> {
        let existing = self.context.state.read(|view| view.records::<LocalGroup>()).await?;
        for (name, group) in Vec::from_iter(saved_records::<LocalGroup>(saved)) {
            match group_collision(&existing, name, group.gid) {
                Some(warning) => self.job.warn(warning),
                None => self.add_record(name, group).await?,
            }
        }
        Ok(())
    }

    /// Returns whether the cluster is now a member of the saved domain.
    async fn add_domain(&mut self, saved: &Configuration, secrets: &Secrets) -> Result<bool> {
        let Some((name, domain)) = Vec::from_iter(saved_records::<SmbDomain>(saved)).pop() else { return Ok(false) };
        let problem = match self.is_final() {
            true => self.distribute_secret(SharedSecret::Smb(domain.secret), secrets).await?,
            false => Some("a rehearsal must not use the live cluster's computer account"),
        };
        let sid = domain.sid.clone();
        match problem {
            Some(reason) => self.job.warn(format!("{} {name:?} was not restored: {reason}", SmbDomain::KIND)),
            None => self.add_record(name, domain).await?,
        }
        let joined = self.context.state.read(|view| view.records::<SmbDomain>()).await?;
        Ok(joined.iter().any(|joined| joined.value.sid == sid))
    }

    /// Sends a saved secret to the nodes, or returns the reason why it is not restored.
    pub(super) async fn distribute_secret(
        &mut self,
        secret: SharedSecret,
        secrets: &Secrets,
    ) -> Result<Option<&'static str>> {
        match secrets.get(&secret) {
            _ if self.job.scope.has_new_authority() => Ok(Some(UNTRUSTED)),
            None => Ok(Some("the backup lacks the secret")),
            Some(text) => {
                self.context.host.distribute(secret, text.clone().into_bytes()).await?;
                Ok(None)
            }
        }
    }

    async fn add_record<R: Record + Send>(&mut self, name: &str, record: R) -> Result<()> {
        let update = RecordUpdate::default().put(name, &record, Condition::Absent);
        self.add(format!("{} {name:?}", R::KIND), update.into()).await
    }
}

/// Returns a warning if another group has the GID or the name of a saved one.
fn group_collision(existing: &[Stored<LocalGroup>], name: &str, gid: u32) -> Option<String> {
    let reason = match existing.iter().find(|other| other.value.gid == gid) {
        Some(other) if other.name == name => return None,
        Some(other) => format!("this cluster's group {:?} has that GID, and now has its files and members", other.name),
        None => {
            let namesake = existing.iter().find(|other| other.name == name)?;
            format!("this cluster's group of that name has the GID {}", namesake.value.gid)
        }
    };
    Some(format!("group {name:?} with the GID {gid} was not restored: {reason}"))
}

#[cfg(test)]
mod tests {
    use types::Revision;

    use super::*;

    #[test]
    fn group_collides_by_name_or_by_gid() {
        let value = LocalGroup { gid: 70_000 };
        let existing = [Stored { name: "sales".to_owned(), created: Revision(1), modified: Revision(1), value }];
        assert_eq!(group_collision(&existing, "sales", 70_000), None);
        assert_eq!(group_collision(&existing, "finance", 70_001), None);
        assert!(group_collision(&existing, "finance", 70_000).unwrap().contains("\"sales\" has that GID"));
        assert!(group_collision(&existing, "sales", 70_001).unwrap().ends_with("has the GID 70000"));
    }
}
