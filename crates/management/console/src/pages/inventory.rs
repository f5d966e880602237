//! The policies and sites of the cluster, which jobs and policies refer to by ID.

use maud::{Markup, html};
use types::{Policy, PolicyId, Site, SiteId};

use crate::{Page, PageError, Result, ui};

/// All policies and sites.
pub struct Inventory {
    pub policies: Vec<Policy>,
    pub sites: Vec<Site>,
}

impl Inventory {
    pub async fn fetch(page: &Page) -> Result<Self> {
        let client = page.client().await?;
        Ok(Self { policies: client.policies().await?, sites: client.sites().await? })
    }

    /// Returns a policy, or the error page for a missing one.
    pub fn policy(&self, id: PolicyId) -> Result<&Policy> {
        let missing = || PageError::not_found(format!("There is no policy {id}. It may have been deleted."));
        self.policies.iter().find(|policy| policy.id == id).ok_or_else(missing)
    }

    /// Returns a link to a policy's page.
    pub fn policy_link(&self, id: PolicyId) -> Markup {
        match self.policy(id) {
            Ok(policy) => html! { a href={ "/policies/" (policy.id.0) } { (ui::name(policy.spec.name.as_bytes())) } },
            Err(_) => html! { span.muted { "deleted" } },
        }
    }

    pub fn site(&self, id: SiteId) -> Option<&Site> {
        self.sites.iter().find(|site| site.id == id)
    }

    /// Returns the printable name of a site, or its ID if it has just been removed.
    pub fn site_name(&self, id: SiteId) -> String {
        self.site(id).map_or_else(|| id.to_string(), |site| web::name::display(site.name.as_bytes()))
    }

    /// Returns the printable names of a policy's sites, the preferred one first.
    pub fn site_names(&self, policy: &Policy) -> String {
        policy.spec.sites.iter().map(|id| self.site_name(*id)).collect::<Vec<_>>().join(", ")
    }
}
