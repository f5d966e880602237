//! The checks of `cluster promote --dry-run`.

use std::time::Duration;

use types::problem::{Problem, Remedy, Span};
use types::{ErrorKind, FloatingAddress, PoolId, Principal, rounded_bytes, text};
use wire::v1::promotion_check::Outcome;
use wire::v1::{self, PromotionCheck};

use super::requests::event;
use super::sites;
use crate::job::Job;
use crate::{ImportContext, ImportError, Result, prepare};

/// Less free space than the capacity divided by this gets a warning.
const FREE_DIVISOR: u64 = 10;
const PROBE_TIMEOUT: Duration = Duration::from_mins(1);

/// Returns a check that has the outcome `bad` if `result` is an error.
fn check(name: &str, bad: Outcome, result: Result<String, Problem>) -> PromotionCheck {
    let outcome = if result.is_ok() { Outcome::Ok } else { bad };
    let detail = result.map_or_else(|problem| problem.or_code(wire::ErrorCode::Restore), Problem::opaque);
    PromotionCheck { name: name.to_owned(), outcome: outcome.into(), detail: Some(detail.into()) }
}

impl ImportContext {
    /// Runs the dry run of a promotion. Unlike [`Self::promote`], it goes on after a problem, and lists all of them. `alerts`
    /// are those of the floating addresses and SMB shares.
    ///
    /// # Errors
    /// The role of the cluster does not allow the promotion.
    pub async fn check_promotion(
        &self,
        principal: Principal,
        request: v1::PromoteRequest,
        alerts: Vec<v1::Alert>,
    ) -> Result<v1::PromoteResponse> {
        let promoted = Box::pin(self.promote(principal, v1::PromoteRequest { dry_run: true, ..request.clone() }));
        let Some(job) = self.standby_job().await? else { return promoted.await };
        job.clone().apply(&event(&request, [0; 32]))?;
        let (promoted, sites) = futures::future::join(promoted, Box::pin(self.check_sites(&job, &request))).await;
        let files = promoted.as_ref().map(|_| "the standby can reach it".to_owned()).map_err(ImportError::explain);
        let mut checks = vec![check("recovery point", Outcome::Failed, files)];
        checks.extend(sites?);
        checks.extend([self.check_addresses(&alerts).await?, self.check_space().await?]);
        Ok(v1::PromoteResponse { checks, ..promoted.unwrap_or_default() })
    }

    /// Tries the credentials of each site that the promotion would write to.
    async fn check_sites(&self, job: &Job, request: &v1::PromoteRequest) -> Result<Vec<PromotionCheck>> {
        let mut checks = Vec::new();
        if request.test {
            return Ok(checks);
        }
        if !request.no_adopt {
            let written = self.clock.timeout(PROBE_TIMEOUT, Box::pin(self.try_credentials(job, request))).await;
            let url = &job.site.url;
            let result = match written {
                Ok(Ok(())) => Ok(format!("they can write to {url}")),
                Ok(Err(ImportError::Open(error))) if error.kind() == ErrorKind::Denied => {
                    Err(error.explain().remedy(Remedy::give_write_credentials()))
                }
                Ok(Err(error)) => Err(error.explain()),
                Err(_) => Err(text!("{} does not answer", Span::address(url)).into()),
            };
            checks.push(check("credentials", Outcome::Failed, result));
        }
        let others = Box::pin(sites::fence_others(self, job, &request.other_sites, true)).await?;
        checks.extend(others.is_empty().then(|| check("other sites", Outcome::Ok, Ok("none is known".to_owned()))));
        for sites::SiteFence { name, problem } in others {
            let problem = problem.map(|problem| format!("the primary would not be fenced there: {problem}").into());
            let result = problem.map_or_else(|| Ok("its kit and credentials work".to_owned()), Err);
            checks.push(check(&format!("site {name}"), Outcome::Warning, result));
        }
        Ok(checks)
    }

    /// Writes a probe object to the followed site, as the promotion would write its owner object.
    async fn try_credentials(&self, job: &Job, request: &v1::PromoteRequest) -> Result<()> {
        let grant = self.promotion_grant(job, request).await?;
        let checksum = prepare::saved_checksum(&grant.open(job, self).await?).await?;
        let mut promoted = job.clone();
        promoted.apply(&event(request, grant.fingerprint()))?;
        prepare::inherit_checksum(&mut promoted.site, checksum);
        let repository = grant.open(&promoted, self).await?;
        let probed = repository.site().probe(&self.seed.uuid().to_string()).await;
        probed.map(drop).map_err(|error| ImportError::Open(error.into()))
    }

    async fn check_addresses(&self, alerts: &[v1::Alert]) -> Result<PromotionCheck> {
        let addresses = self.state.read(|view| view.records::<FloatingAddress>()).await?;
        let names = Vec::from_iter(addresses.into_iter().map(|address| address.name)).join(", ");
        let result = match alerts {
            [] if names.is_empty() => {
                Ok("this cluster has no floating address: point the clients at its nodes".to_owned())
            }
            [] => Ok(format!("point the clients at {names}")),
            _ => Err(Vec::from_iter(alerts.iter().map(|alert| alert.summary.as_str())).join(" ").into()),
        };
        Ok(check("addresses", Outcome::Warning, result))
    }

    async fn check_space(&self) -> Result<PromotionCheck> {
        let topology = self.host.topology().await?;
        let mut found = Vec::from_iter(self.host.check_growth().err().map(|error| error.to_string()));
        let mut is_enough = found.is_empty();
        for pool in topology.pools.iter().filter(|pool| pool.shards.is_none()) {
            let space = topology.effective_space(pool);
            let is_low = space.free_bytes <= space.capacity_bytes / FREE_DIVISOR;
            let [free, capacity] = [space.free_bytes, space.capacity_bytes].map(rounded_bytes);
            if is_low || pool.id == PoolId::DEFAULT {
                found.push(format!("pool {} has {free} of {capacity} free", pool.name()));
            }
            is_enough &= !is_low;
        }
        let found = found.join("; ");
        let result =
            if is_enough { Ok(found) } else { Err(format!("{found}: add nodes or disks, or delete snapshots").into()) };
        Ok(check("space", Outcome::Warning, result))
    }
}
