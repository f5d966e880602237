//! Golden invoices, payouts and notices, from samples to CSV.

use std::borrow::Cow;
use std::collections::BTreeMap;

use invoice::Sheet;
use rust_decimal::Decimal;
use types::{Condition, Rank, Record};
use wire::{Numbered as _, v1};

use crate::books::{Books, Meter};
use crate::ledger::{Credit, Ledger, OTHER_OWNERS, OWNERS_MAX};
use crate::month::Month;
use crate::parse_amount;
use crate::ranks::ByRank;
use crate::report::{Statement, price_list};
use crate::sample::{LentNode, Space, with_sizes};

const GB: u64 = 1_000_000_000;
const DAY: i64 = 86_400;
/// A month of 30 days.
const APRIL: &str = "2027-04";

fn month(name: &str) -> Month {
    name.parse().unwrap()
}

/// Returns the time after some days of April.
fn day(days: i64) -> i64 {
    month(APRIL).start() + days * DAY
}

fn node(name: &str, rank: Rank, lent_gb: u64, used_gb: u64) -> LentNode {
    let volumes = [(format!("{name}-volume"), Space { lent: lent_gb * GB, used: used_gb * GB })].into();
    LentNode { name: name.to_owned(), lender: "acme".to_owned(), rank, volumes }
}

fn configure(books: &mut Books, request: &v1::ConfigureBillingRequest) {
    let reasons = books.configure(request).unwrap();
    books.review_prices(reasons);
}

fn switch(enabled: bool) -> v1::ConfigureBillingRequest {
    v1::ConfigureBillingRequest { enabled: Some(enabled), ..Default::default() }
}

fn base_price(rank: Rank, value: &str) -> v1::ConfigureBillingRequest {
    let base_prices = vec![v1::RankValue { rank: rank.number(), value: value.to_owned() }];
    v1::ConfigureBillingRequest { base_prices, ..Default::default() }
}

/// Enables billing at the start of April, while owner 1000 has 4, 6 and 10 GB.
fn enabled(nodes: Vec<LentNode>) -> Books {
    let mut books = Books::default();
    books.advance(day(0));
    let reasons = books.configure(&switch(true)).unwrap();
    books.set_nodes(nodes);
    books.set_usage([(1000, ByRank { a: 4 * GB, b: 6 * GB, c: 10 * GB })].into());
    books.review_prices(reasons);
    books
}

/// Nodes with 1,000 GB in all, of which `small` has 2 %.
fn nodes(small: Option<Rank>) -> Vec<LentNode> {
    let mut nodes = vec![node("a", Rank::A, 300, 0), node("b", Rank::B, 300, 0), node("c", Rank::C, 380, 0)];
    nodes.extend(small.map(|rank| node("small", rank, 20, 0)));
    nodes
}

fn sample_nodes(books: &mut Books, nodes: Vec<LentNode>) {
    books.set_nodes(nodes);
    books.review_prices(Vec::new());
}

fn statement<'a>(books: &'a Books, name: &str) -> Statement<'a> {
    Statement::new(books, month(name), Cow::Borrowed(&books.ledgers[&month(name)]))
}

fn lines(sheet: &Sheet) -> Vec<String> {
    String::from_utf8(sheet.csv()).unwrap().lines().map(str::to_owned).collect()
}

fn invoice(books: &Books, name: &str) -> Vec<String> {
    lines(&Sheet::invoices(&statement(books, name).invoices("").unwrap()))
}

fn totals(books: &Books, name: &str) -> v1::BillingTotals {
    statement(books, name).invoices("1000").unwrap().invoices[0].totals.clone().unwrap()
}

fn prices(books: &Books) -> Vec<String> {
    price_list(&books.settings, &books.pricing).ranks.into_iter().map(|rank| rank.unit_price).collect()
}

#[test]
fn invoice_for_three_ranks_is_5800() {
    let mut books = enabled(nodes(None));
    books.advance(day(3));
    let open = [
        "month,currency,owner,name,item,gb,unit_price,monthly,gb_months,amount,projected,due",
        "2027-04,points,1000,,rank A,4,500,2000,0.4,200,,",
        "2027-04,points,1000,,rank B,6,300,1800,0.6,180,,",
        "2027-04,points,1000,,rank C,10,200,2000,1,200,,",
        "2027-04,points,1000,,total,,,5800,,580,5800,580.00",
    ];
    assert_eq!(invoice(&books, APRIL), open);

    // Irregular samples, some of them from a clock that went back, add up without rounding errors.
    for time in (day(3)..day(31)).step_by(7919) {
        books.advance(time);
        books.advance(time - 5000);
    }
    let closed = [
        "2027-04,points,1000,,rank A,,500,,4,2000,,",
        "2027-04,points,1000,,rank B,,300,,6,1800,,",
        "2027-04,points,1000,,rank C,,200,,10,2000,,",
        "2027-04,points,1000,,total,,,,,5800,,5800.00",
    ];
    assert_eq!(invoice(&books, APRIL)[1..], closed);
    assert!(books.is_closed(month(APRIL)) && !books.is_closed(month("2027-05")));
    assert_eq!(totals(&books, "2027-05").projected.unwrap(), "5800", "a month of 31 days costs the same");

    let names = [(1000, "ada".to_owned())].into();
    let change = v1::ConfigureBillingRequest { currency: Some("EUR".to_owned()), names, ..base_price(Rank::A, "1") };
    books.credits.push(("late".to_owned(), Credit { owner: 1000, amount: Decimal::TEN, ..Credit::default() }));
    configure(&mut books, &change);
    books.advance(day(40));
    assert_eq!(invoice(&books, APRIL)[1..], closed, "a closed month never changes");
}

#[test]
fn payout_for_300_gb_lent_and_167_gb_used_is_77070() {
    let mut books = enabled(vec![node("nas", Rank::C, 300, 167)]);
    let payout = |books: &Books| lines(&Sheet::payouts(&statement(books, APRIL).payouts("acme").unwrap()));
    assert_eq!(payout(&books)[1], "2027-04,points,acme,nas,rank C,300,200,167,300,0.7,77070,0,0,0,,");
    books.advance(day(30));
    let closed = [
        "month,currency,lender,node,item,lent_gb,lent_rate,used_gb,used_rate,factor,monthly,lent_gb_months,\
         used_gb_months,amount,projected,due",
        "2027-04,points,acme,nas,rank C,,200,,300,0.7,,300,167,77070,,",
        "2027-04,points,acme,,total,,,,,,,,,77070,,77070.00",
    ];
    assert_eq!(payout(&books), closed);
}

#[test]
fn loss_of_two_percent_raises_prices_from_then_on() {
    for rank in [Rank::A, Rank::B, Rank::C] {
        let mut books = enabled(nodes(Some(rank)));
        books.advance(day(15));
        sample_nodes(&mut books, nodes(None));
        let notices = Sheet::notices(&price_list(&books.settings, &books.pricing), |time| (time - day(0)).to_string());
        let reason = format!("capacity fell by 2 % from 1000 to 980 GB: node small of rank {rank} is out or leaving");
        assert_eq!(notices.rows[0], ["1296000", "A 500 to 600, B 300 to 400, C 200 to 250", reason.as_str()]);
        assert_eq!(notices.rows[1], ["0", "A 500, B 300, C 200", "billing was enabled"]);
        assert_eq!(totals(&books, APRIL).total, "2900", "the first half of the month keeps its prices");

        books.advance(day(30));
        let rank_a = ["2027-04,points,1000,,rank A,,500,,2,1000,,", "2027-04,points,1000,,rank A,,600,,2,1200,,"];
        assert_eq!(invoice(&books, APRIL)[1..3], rank_a);
        assert_eq!(totals(&books, APRIL).total, "6550");
        sample_nodes(&mut books, nodes(Some(rank)));
        assert_eq!(prices(&books), ["500", "300", "200"], "the capacity is back");
    }
}

#[test]
fn prices_follow_ranks_and_growth_but_not_small_changes() {
    let mut books = enabled(nodes(Some(Rank::A)));
    sample_nodes(&mut books, [nodes(None), vec![node("small", Rank::A, 18, 0)]].concat());
    assert_eq!(books.pricing.notices.len(), 1);
    sample_nodes(&mut books, nodes(Some(Rank::B)));
    assert_eq!(prices(&books), ["600", "300", "200"]);
    assert_eq!(books.pricing.notices[1].reason, "the capacity of a rank changed: node small changed from rank A to B");

    configure(&mut books, &base_price(Rank::A, "0.023"));
    assert_eq!(prices(&books), ["0.023", "300", "200"], "a new base price applies as it is");
    sample_nodes(&mut books, [nodes(Some(Rank::B)), vec![node("new", Rank::A, 15, 0)]].concat());
    assert_eq!(prices(&books), ["0.023", "300", "200"], "more supply raises no price");
    sample_nodes(&mut books, [nodes(None), vec![node("new", Rank::A, 90_000, 0)]].concat());
    assert_eq!(prices(&books), ["0.012", "150", "100"]);
    sample_nodes(&mut books, Vec::new());
    assert_eq!(prices(&books), ["0.05", "600", "400"]);

    configure(&mut books, &v1::ConfigureBillingRequest { automatic: Some(false), ..Default::default() });
    let notices = books.pricing.notices.len();
    sample_nodes(&mut books, nodes(None));
    assert_eq!(prices(&books), ["0.023", "300", "200"]);
    assert_eq!(books.pricing.notices.len(), notices);
}

#[test]
fn unreachable_node_keeps_its_capacity() {
    let volume = v1::VolumeStatus { volume: "a-volume".to_owned(), ..Default::default() };
    let statuses = [v1::NodeStatus { volumes: vec![volume], ..Default::default() }];
    let previous = vec![node("a", Rank::A, 300, 7)];
    assert_eq!(with_sizes(vec![node("a", Rank::A, 0, 0)], &statuses, &previous), previous);
}

#[test]
fn nothing_accrues_while_disabled_and_a_clock_jump_costs_at_most_31_days() {
    let mut books = enabled(nodes(None));
    books.advance(day(3));
    configure(&mut books, &switch(false));
    books.advance(day(27));
    configure(&mut books, &switch(true));
    books.set_usage([(1000, ByRank { a: 4 * GB, b: 6 * GB, c: 10 * GB })].into());
    books.advance(i64::MAX);
    assert_eq!(totals(&books, APRIL).total, "1160");
    assert_eq!(statement(&books, "2027-05").invoices("").unwrap().invoices[0].lines[0].gb_months, "3.612903226");
    assert_eq!(books.meter.months.len(), 3);
}

#[test]
fn credits_are_listed_once_and_cannot_inject_formulas() {
    let mut books = enabled(nodes(None));
    let credit = Credit { owner: 7, amount: Decimal::new(125, 3), description: "a \"b\", c".to_owned() };
    books.credits.push(("sponsor/1".to_owned(), credit));
    let names = [(7, "=cmd()".to_owned())].into();
    configure(&mut books, &v1::ConfigureBillingRequest { names, ..Default::default() });
    books.advance(day(1));
    let expected = [
        "2027-04,points,7,'=cmd(),\"credit: a \"\"b\"\", c\",,,,,-0.125,,",
        "2027-04,points,7,'=cmd(),total,,,0,,-0.125,-0.125,-0.13",
    ];
    assert_eq!(invoice(&books, APRIL)[1..3], expected);
    let writes = books.update().writes;
    let deleted: Vec<_> = writes.iter().filter(|write| write.value.is_none()).map(|write| &write.name).collect();
    assert_eq!(deleted, ["sponsor/1"]);
    assert!(writes.iter().any(|write| write.kind == Meter::KIND && write.condition == Condition::Absent));
}

#[test]
fn records_stay_bounded() {
    let mut books = enabled(nodes(None));
    (1..=130).for_each(|step| books.advance(day(31 * step)));
    let writes = books.update().writes;
    let meter: Meter = serde_json::from_slice(writes.last().unwrap().value.as_ref().unwrap()).unwrap();
    assert_eq!(meter.months.len(), 120);
    assert!(writes.iter().any(|write| write.name == APRIL && write.value.is_none()));

    let mut books = enabled(nodes(None));
    let huge = ByRank { a: u64::MAX, b: u64::MAX, c: u64::MAX };
    books.set_usage((0..6000).map(|uid| (uid, huge)).collect::<BTreeMap<_, _>>());
    configure(&mut books, &base_price(Rank::A, "1000000000000"));
    books.advance(day(29));
    let writes = books.update().writes;
    assert!(writes.iter().flat_map(|write| &write.value).map(|value| value.len()).sum::<usize>() < 3 << 20);
    let stored = writes.iter().find(|write| write.kind == Ledger::KIND).unwrap().value.as_ref().unwrap();
    let ledger: Ledger = serde_json::from_slice(stored).unwrap();
    assert_eq!(ledger.owners.len(), OWNERS_MAX + 1);
    assert_eq!(ledger.owners[&OTHER_OWNERS].charges[0].byte_seconds, u128::from(u64::MAX) * 1000 * 29 * 86_400);
    assert!(totals(&books, APRIL).projected.unwrap().starts_with("18446744082"));
}

#[test]
fn invalid_numbers_and_months_are_rejected() {
    assert_eq!(parse_amount("12.500").unwrap().to_string(), "12.5");
    for text in ["", ".", "-1", "1e3", "1_0", "1.2.3", "NaN", "0.0000001", "1000000000001", &"9".repeat(1000)] {
        assert!(parse_amount(text).is_err(), "{text}");
    }
    for text in ["", "2027", "2027-13", "2027-01-01", "99999-01", "-1-1"] {
        assert!(text.parse::<Month>().is_err(), "{text}");
    }
    assert_eq!((month("2028-02").seconds(), month("1970-02").start()), (29 * 86_400, 31 * DAY));
}
