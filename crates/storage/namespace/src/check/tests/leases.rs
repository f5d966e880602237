//! Lease corruption.

use types::{LeaseMode, Lin, Revision, SessionId, Timestamp};

use super::fixture::{Fixture, Rows};
use crate::schema::family::Family;
use crate::schema::keys::{RecallKey, SessionLeaseKey};
use crate::schema::rows::{CooldownRow, LeaseRow, Present, RecallRow};
use crate::schema::tables::{Cooldowns, Leases, Recalls, SessionLease};

#[test]
fn detects_invalid_leases() {
    let fixture = Fixture::new();
    let lease = LeaseRow { mode: LeaseMode::Exclusive, holders: vec![fixture.session, SessionId(999)] };
    let unindexed = |rows: &mut Rows<'_>| rows.put::<Leases>(&fixture.removed, &lease);
    for reason in ["directory does not exist", "number of holders is wrong", "missing from the session index"] {
        fixture.assert_detects(unindexed, Family::Lease, reason);
    }
    fixture.assert_detects(unindexed, Family::Meta, "lease count is wrong");
    let key = SessionLeaseKey { session: SessionId(999), directory: Lin::ROOT };
    for reason in ["session does not exist", "missing from the directory index"] {
        fixture.assert_detects(|rows| rows.put::<SessionLease>(&key, &Present), Family::SessionLease, reason);
    }
    let miscounted = |rows: &mut Rows<'_>| rows.edit_session(fixture.session, |session| session.leases.held.all = 1);
    fixture.assert_detects(miscounted, Family::Session, "lease count is wrong");
}

#[test]
fn detects_invalid_recalls_and_cooldowns() {
    let fixture = Fixture::new();
    for (session, directory) in [(fixture.session, Some(Lin::ROOT)), (SessionId(999), None)] {
        let recall = RecallRow { issued: Revision(1), keep_shared: false };
        let stray = |rows: &mut Rows<'_>| rows.put::<Recalls>(&RecallKey { session, directory }, &recall);
        fixture.assert_detects(stray, Family::Recall, "recalled lease does not exist");
        fixture.assert_detects(stray, Family::Meta, "recall count is wrong");
    }
    let cooldown = CooldownRow { shared_from: Timestamp { seconds: 1, nanoseconds: 0 }, ..CooldownRow::default() };
    fixture.assert_detects(|rows| rows.put::<Cooldowns>(&Lin::ROOT, &cooldown), Family::Cooldown, "resume before");
}

#[test]
fn detects_reservation_of_used_or_future_lins() {
    let fixture = Fixture::new();
    for lin in [fixture.file.0, 1 << 40] {
        let reserve =
            |rows: &mut Rows<'_>| rows.edit_session(fixture.session, |row| row.leases.reserved = vec![(lin, lin + 1)]);
        fixture.assert_detects(reserve, Family::Session, "reserved LINs are invalid or in use");
    }
}
