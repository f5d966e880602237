//! The policies and sites of the cluster, which jobs and policies refer to by ID.

use maud::{Markup, html};
use types::{Policy, PolicyId, Site, SiteId};
use wire::v1;
use wire::v1::policies_client::PoliciesClient;
use wire::v1::sites_client::SitesClient;

use crate::{Page, PageError, ui};

/// All policies and sites.
pub struct Inventory {
    /// One record for each site of each policy.
    pub policies: Vec<Policy>,
    pub sites: Vec<Site>,
}

impl Inventory {
    pub async fn fetch(page: &Page) -> Result<Self, PageError> {
        let policies = PoliciesClient::new(page.api()).list(v1::ListPoliciesRequest {}).await?.into_inner().policies;
        let sites = SitesClient::new(page.api()).list(v1::ListSitesRequest {}).await?.into_inner().sites;
        Ok(Self { policies: policies.into_iter().map(Into::into).collect(), sites: wire::each(sites)? })
    }

    /// Returns the primary record of the policy that has a record with this ID.
    pub fn policy(&self, id: PolicyId) -> Result<&Policy, PageError> {
        let record = self.policies.iter().find(|policy| policy.id == id);
        let missing = || PageError::not_found(format!("There is no policy {id}. It may have been deleted."));
        record.and_then(|record| self.policy_named(&record.spec.name)).ok_or_else(missing)
    }

    /// Returns the primary record of a policy.
    pub fn policy_named(&self, name: &str) -> Option<&Policy> {
        self.policies.iter().find(|policy| policy.spec.name == name && policy.is_primary())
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
        policy.spec.sites().into_iter().map(|id| self.site_name(id)).collect::<Vec<_>>().join(", ")
    }
}

/// Shows how long ago or how far ahead a time is, or `absent` if there is none.
pub fn relative_time(page: &Page, time: Option<v1::Timestamp>, absent: &str) -> Markup {
    time.map_or_else(|| html! { span.muted { (absent) } }, |time| ui::ago(page.now(), time.seconds))
}
