//! Backup sites.

use types::{OperationError, Outcome, RecordKind, Revision, Site, SiteId, SiteSettings, SiteState, UseKind};

use crate::error::{Failure, in_use, no_record, record_exists, record_modified};
use crate::schema::keys::Named;
use crate::schema::tables::{Names, Policies, Sites, Tiered};
use crate::schema::validate::check_record_name;
use crate::storage::{Read as _, Transaction};

/// Adds a site with a new repository.
pub fn add(tx: &mut Transaction<'_>, proposed: &Site) -> Result<Outcome, Failure> {
    insert(tx, &Site { state: SiteState::default(), ..proposed.clone() })
}

/// Adds a site, using the current revision as its id.
pub fn insert(tx: &mut Transaction<'_>, proposed: &Site) -> Result<Outcome, Failure> {
    check_record_name(&proposed.name)?;
    let key = Named::Site.key(&proposed.name);
    if tx.row::<Names>(&key)?.is_some() {
        return Err(record_exists(RecordKind::Site, &proposed.name).into());
    }
    let site = Site { id: SiteId(tx.revision().0), ..proposed.clone() };
    tx.put::<Names>(&key, &site.id.0);
    tx.put::<Sites>(&site.id, &site);
    Ok(Outcome::Site(site))
}

/// Replaces a site's labels and settings, and its credentials if new ones are given.
pub fn update(
    tx: &mut Transaction<'_>,
    id: SiteId,
    organization: &str,
    location: &str,
    settings: &SiteSettings,
    credentials: Option<u64>,
    modified: Revision,
) -> Result<Outcome, Failure> {
    let mut current = existing(tx, id)?;
    if current.state.modified != modified {
        return Err(record_modified(RecordKind::Site, &current.name).into());
    }
    current.state.modified = tx.revision();
    let old = &current.settings;
    if old.endpoint != settings.endpoint || old.account != settings.account {
        current.state.kit_outdated = current.state.kit_exported;
    }
    if settings.reroutes(old) {
        current.state.rerouted = tx.revision();
    }
    let site = Site {
        organization: organization.to_owned(),
        location: location.to_owned(),
        settings: Box::new(settings.clone()),
        credentials: credentials.or(current.credentials),
        ..current
    };
    tx.put::<Sites>(&id, &site);
    Ok(Outcome::Site(site))
}

/// Removes a site that no policy and no tiered block uses.
pub fn remove(tx: &mut Transaction<'_>, id: SiteId) -> Result<Outcome, Failure> {
    let site = existing(tx, id)?;
    for policy in tx.all::<Policies>() {
        let policy = policy?.1;
        if policy.spec.sites.contains(&id) {
            let what = RecordKind::Site;
            let by = UseKind::Policy;
            return Err(OperationError::InUse { what, name: site.name, by, user: policy.spec.name }.into());
        }
    }
    if tx.row::<Tiered>(&id)?.is_some() {
        return Err(in_use(RecordKind::Site, site.name, UseKind::Tiered).into());
    }
    tx.delete::<Names>(&Named::Site.key(&site.name));
    tx.delete::<Sites>(&id);
    Ok(Outcome::Done)
}

/// Records that a site's recovery kit was exported, which backups require
/// (docs/protocols/protection-repository.md#write-only-nodes).
pub fn kit_exported(tx: &mut Transaction<'_>, id: SiteId) -> Result<Outcome, Failure> {
    let mut site = existing(tx, id)?;
    (site.state.kit_exported, site.state.kit_outdated) = (true, false);
    tx.put::<Sites>(&id, &site);
    Ok(Outcome::Done)
}

/// Loads a site, or fails if it does not exist.
pub fn existing(tx: &Transaction<'_>, id: SiteId) -> Result<Site, Failure> {
    Ok(tx.row::<Sites>(&id)?.ok_or_else(|| no_record(RecordKind::Site, id))?)
}
