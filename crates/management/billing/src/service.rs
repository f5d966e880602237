//! The requests of the `Billing` service. Any node serves them. Queries advance the records only in memory.

use std::sync::Arc;

use cluster::ClusterError;
use cluster::net::Survey;
use control::{By, State};
use namespace::View;
use types::{Action, Principal, RecordUpdate};
use wire::v1;

use crate::books::Books;
use crate::report::{Statement, disabled, price_list};
use crate::sample::{Usage, UsageScan, lent_nodes, with_sizes};

/// The steps of a usage scan that a request waits for. A larger scan is left to the meter.
const SCAN_STEPS_MAX: usize = 64;

type Result<T, E = ClusterError> = std::result::Result<T, E>;

/// A node's handle to the billing records.
#[derive(Clone)]
pub struct Billing {
    /// The replicated state.
    pub state: Arc<dyn State>,
    /// Provides the sizes of the volumes.
    pub survey: Survey,
}

impl Billing {
    /// Changes the settings from now on.
    pub async fn configure(&self, principal: Principal, request: v1::ConfigureBillingRequest) -> Result<v1::PriceList> {
        let statuses = self.survey.nodes().await?;
        let usage = self.state.read(quick_usage).await?;
        self.update_time().await?;
        let change = move |view: &View| -> Result<_> {
            let mut books = Books::read(view)?;
            let reasons = books.configure(&request)?;
            let resource = match request.enabled {
                Some(false) => "billing was disabled".to_owned(),
                _ if books.settings.enabled && !reasons.is_empty() => reasons.join("; "),
                _ => "billing settings".to_owned(),
            };
            take_sample(&mut books, view, usage, &statuses)?;
            books.review_prices(reasons);
            let update = books.update().audited(Action::ConfigureBilling, resource);
            Ok((update, price_list(&books.settings, &books.pricing)))
        };
        self.state.transact(By::principal(principal), change, Ok).await
    }

    /// Returns the invoices of a month.
    ///
    /// # Errors
    /// Billing has never been enabled, the month or the owner has no invoice, or there is no leader.
    pub async fn invoices(&self, request: v1::InvoicesRequest) -> Result<v1::InvoiceList> {
        let read = move |view: View| -> Result<_> {
            let mut books = Books::read(&view)?;
            if books.settings.enabled
                && let Some(usage) = quick_usage(view.clone())?
            {
                books.set_usage(usage);
            }
            Ok(Statement::read(&books, &view, &request.month)?.invoices(&request.owner)?)
        };
        Ok(self.state.read(read).await?)
    }

    /// Returns the payouts of a month.
    ///
    /// # Errors
    /// Billing has never been enabled, the month or the lender has no payout, or there is no leader.
    pub async fn payouts(&self, request: v1::PayoutsRequest) -> Result<v1::PayoutList> {
        let statuses = self.survey.nodes().await?;
        let read = move |view: View| -> Result<_> {
            let mut books = Books::read(&view)?;
            take_sample(&mut books, &view, None, &statuses)?;
            Ok(Statement::read(&books, &view, &request.month)?.payouts(&request.lender)?)
        };
        Ok(self.state.read(read).await?)
    }

    /// Returns the prices in force, and their notices.
    ///
    /// # Errors
    /// Billing has never been enabled, or there is no leader.
    pub async fn prices(&self) -> Result<v1::PriceList> {
        let books = self.state.read(|view| Books::read(&view)).await?;
        if books.meter.months.is_empty() {
            return Err(disabled().into());
        }
        Ok(price_list(&books.settings, &books.pricing))
    }

    /// Bills the time since the last sample, stores a new one, and revises the prices. Without `usage`, that part of the
    /// sample is kept. Returns whether the sizes of all volumes are known.
    pub(crate) async fn store_sample(&self, usage: Option<Usage>) -> Result<bool> {
        let statuses = self.survey.nodes().await?;
        self.update_time().await?;
        let change = move |view: &View| -> Result<_> {
            let mut books = Books::read(view)?;
            take_sample(&mut books, view, usage, &statuses)?;
            books.review_prices(Vec::new());
            let is_complete = books.meter.nodes.iter().flat_map(|node| node.volumes.values()).all(|size| size.lent > 0);
            Ok((if books.settings.enabled { books.update() } else { RecordUpdate::default() }, is_complete))
        };
        self.state.transact(By::NODE, change, Ok).await
    }

    /// Cluster time is that of the last log entry. Without a new one, a change would take effect up to a minute ago.
    async fn update_time(&self) -> Result<()> {
        self.state.propose(RecordUpdate::default()).await?;
        Ok(())
    }
}

fn take_sample(books: &mut Books, view: &View, usage: Option<Usage>, statuses: &[v1::NodeStatus]) -> Result<()> {
    let nodes = with_sizes(lent_nodes(view)?, statuses, &books.meter.nodes);
    books.set_nodes(nodes);
    if let Some(usage) = usage {
        books.set_usage(usage);
    }
    Ok(())
}

/// Returns the usage, unless measuring it would take long.
fn quick_usage(view: View) -> Result<Option<Usage>> {
    let mut scan = UsageScan::start(view)?;
    for _ in 0..SCAN_STEPS_MAX {
        scan = scan.step()?;
    }
    Ok(scan.is_finished().then(|| scan.finish()))
}
