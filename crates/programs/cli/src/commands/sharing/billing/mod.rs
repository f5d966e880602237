//! `holdfast billing`: invoices, payouts and prices.

mod render;

use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use client::Client;
use types::{ErrorKind, Rank};
use wire::{ErrorCode, Numbered as _, v1};

use crate::commands::examples;
use crate::ui::{Format, text, warn};
use crate::{CliError, Invocation, Result, accounts};

/// Billing commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Start or stop metering usage, or change prices, rates and other settings from now on
    #[command(arg_required_else_help = true, after_help = examples(&[
        "holdfast billing update --enable --currency EUR --price A=0.05,B=0.03,C=0.02 --lent-rate 0.002",
        "holdfast billing update --price A=550 --factor C=0.6",
        "holdfast billing update --name 1000=ada",
    ]))]
    Update(Settings),
    /// Show what the owners of files are charged
    ///
    /// A file is billed by its size, to its owner, at the rank of its placement rule; without a rule, at rank C. A GB is
    /// 10^9 bytes, and months are in UTC.
    #[command(after_help = examples(&[
        "holdfast billing invoice",
        "holdfast billing invoice --owner 1000 --month 2027-01 --format csv",
    ]))]
    Invoice {
        /// Show only this owner, by UID, name on invoices, or user name
        #[arg(long)]
        owner: Option<String>,
        /// Show this month [default: the current one]
        #[arg(long, value_name = "YYYY-MM")]
        month: Option<String>,
        #[command(flatten)]
        layout: LayoutOption,
    },
    /// Show what the lenders of nodes are paid
    ///
    /// The lender of a node is its organization; see `holdfast node update`. The payout is (lent GB x lent rate + used GB x
    /// used rate) x the factor of the node's rank.
    #[command(after_help = examples(&["holdfast billing payout", "holdfast billing payout --lender acme --format csv"]))]
    Payout {
        /// Show only this lender
        #[arg(long)]
        lender: Option<String>,
        /// Show this month [default: the current one]
        #[arg(long, value_name = "YYYY-MM")]
        month: Option<String>,
        #[command(flatten)]
        layout: LayoutOption,
    },
    /// Show the prices in force, and the notices of their changes
    #[command(after_help = examples(&["holdfast billing show", "holdfast billing show --notices --format csv"]))]
    Show {
        /// Show all notices instead of the prices
        #[arg(long)]
        notices: bool,
        #[command(flatten)]
        layout: LayoutOption,
    },
}

#[derive(Debug, Args)]
pub struct LayoutOption {
    /// Output format
    #[arg(long, value_enum, default_value = "table")]
    format: Layout,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Layout {
    Table,
    Json,
    Csv,
}

/// Settings; those that are omitted keep their values.
#[derive(Debug, Args)]
pub struct Settings {
    /// Start metering usage by owner and rank
    #[arg(long)]
    enable: bool,
    /// Stop metering; the invoices so far are kept
    #[arg(long, conflicts_with = "enable")]
    disable: bool,
    /// Name of the currency; prices and rates are not converted [initially: points]
    #[arg(long)]
    currency: Option<String>,
    /// Change the currency during a month, and show that month's amounts in the new one without converting them
    #[arg(long, requires = "currency")]
    relabel: bool,
    /// Decimal places of an amount due [initially: 2]
    #[arg(long, value_name = "N")]
    decimals: Option<u32>,
    /// Base price per GB and month [initially: A=500,B=300,C=200]
    #[arg(long, value_name = "RANK=PRICE", value_delimiter = ',', value_parser = parse_rank_value)]
    price: Vec<v1::RankValue>,
    /// Whether prices follow the capacity of the nodes [initially: true]
    #[arg(long, value_name = "BOOL")]
    automatic: Option<bool>,
    /// Payout per GB and month of lent capacity [initially: 200]
    #[arg(long, value_name = "RATE")]
    lent_rate: Option<String>,
    /// Payout per GB and month of stored data [initially: 300]
    #[arg(long, value_name = "RATE")]
    used_rate: Option<String>,
    /// Factor of the payouts for a rank [initially: A=1,B=0.85,C=0.7]
    #[arg(long, value_name = "RANK=FACTOR", value_delimiter = ',', value_parser = parse_rank_value)]
    factor: Vec<v1::RankValue>,
    /// Time between samples of the usage [initially: 1m]
    #[arg(long, value_name = "DURATION", value_parser = text::parse_duration)]
    interval: Option<Duration>,
    /// Name an owner on invoices; an empty name removes it. May be repeated
    #[arg(long, value_name = "USER=NAME", value_parser = parse_name)]
    name: Vec<(String, String)>,
}

pub async fn run(command: Command, invocation: &mut Invocation) -> Result<()> {
    let client = invocation.connect().await?;
    let output = &mut invocation.output;
    let format = output.format();
    let layout_of = |option: LayoutOption| if format == Format::Json { Layout::Json } else { option.format };
    let settings = match command {
        Command::Update(settings) => settings,
        Command::Invoice { owner, month, layout } => {
            let request = v1::InvoicesRequest { month: month.unwrap_or_default(), owner: owner.unwrap_or_default() };
            let list = invoices(&client, request).await?;
            warn_if_disabled(format, list.period.as_ref().is_some_and(|period| period.enabled));
            accounts::prefetch(&client, &Vec::from_iter(list.invoices.iter().map(|invoice| invoice.owner)), &[]).await;
            return render::invoices(output, layout_of(layout), &list);
        }
        Command::Payout { lender, month, layout } => {
            let request = v1::PayoutsRequest { month: month.unwrap_or_default(), lender: lender.unwrap_or_default() };
            let list = client.payouts(request).await?;
            warn_if_disabled(format, list.period.as_ref().is_some_and(|period| period.enabled));
            return render::payouts(output, layout_of(layout), &list);
        }
        Command::Show { notices, layout } => {
            let list = client.prices(v1::PricesRequest {}).await?;
            warn_if_disabled(format, list.enabled);
            return render::prices(output, layout_of(layout), &list, notices);
        }
    };
    if let Some(currency) = settings.currency.as_deref().filter(|_| !settings.relabel) {
        check_currency(&client, currency).await?;
    }
    let request = settings.request(&client).await?;
    render::settings(output, &client.configure_billing(request).await?)
}

/// Gets invoices. An owner that is not a name on invoices may be a user of the cluster or of this host.
async fn invoices(client: &Client, request: v1::InvoicesRequest) -> Result<v1::InvoiceList> {
    let result = client.invoices(request.clone()).await;
    if result.as_ref().is_err_and(|error| error.kind() == ErrorKind::NotFound)
        && let Ok(uid) = accounts::resolve_user(client, &request.owner).await
    {
        return Ok(client.invoices(v1::InvoicesRequest { owner: uid.to_string(), ..request }).await?);
    }
    Ok(result?)
}

/// Refuses a currency that differs from that of the open month, whose amounts would be shown in it unconverted.
async fn check_currency(client: &Client, new: &str) -> Result<()> {
    let period = match client.invoices(v1::InvoicesRequest::default()).await {
        Err(error) if error.code() == ErrorCode::BillingDisabled => None,
        list => list?.period,
    };
    match period {
        Some(v1::BillingPeriod { month, currency, closed: false, .. }) if currency != new => {
            let message = format!(
                "{month} is already billed in {currency}, and amounts are not converted: disable billing at the end \
                 of the month and enable it with the new currency in the next, or use --relabel to turn each amount \
                 so far into the same number of {new}"
            );
            Err(CliError::usage(message))
        }
        _ => Ok(()),
    }
}

fn warn_if_disabled(format: Format, is_enabled: bool) {
    if !is_enabled {
        warn(format, &"billing is off, so nothing accrues: run `holdfast billing update --enable` to resume");
    }
}

impl Settings {
    async fn request(self, client: &Client) -> Result<v1::ConfigureBillingRequest> {
        let mut names = Vec::new();
        for (user, name) in self.name {
            names.push((accounts::resolve_user(client, &user).await?, name));
        }
        Ok(v1::ConfigureBillingRequest {
            enabled: (self.enable || self.disable).then_some(self.enable),
            currency: self.currency,
            decimals: self.decimals,
            base_prices: self.price,
            automatic: self.automatic,
            lent_rate: self.lent_rate,
            used_rate: self.used_rate,
            factors: self.factor,
            interval: self.interval.map(wire::duration_message),
            names: names.into_iter().collect(),
        })
    }
}

fn parse_rank_value(input: &str) -> Result<v1::RankValue, String> {
    let (rank, value) = input.split_once('=').ok_or("expected a rank and a number, such as A=500")?;
    let rank = rank.parse::<Rank>().map_err(|error| error.to_string())?;
    Ok(v1::RankValue { rank: rank.number(), value: value.to_owned() })
}

fn parse_name(input: &str) -> Result<(String, String), String> {
    let (user, name) = input.split_once('=').ok_or("expected a user and a name, such as 1000=ada")?;
    Ok((user.to_owned(), name.to_owned()))
}
