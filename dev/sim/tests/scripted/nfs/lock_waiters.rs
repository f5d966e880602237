//! The notification of NFSv4 clients that wait for a lock.

use sim::cluster::{eventually, simulate};

use super::Fixture;
use super::client::Client;
use super::client4::{BOTH, CALLBACK_PROGRAM, File, Op, Session, compound, op, opcode, put};

const DENIED: u32 = 10_010;
const WRITEW_LT: u32 = 4;
pub const CB_SEQUENCE: u32 = 11;
const CB_NOTIFY_LOCK: u32 = 13;
const CB_PATH_DOWN_SESSION: u32 = 0x200;

#[test]
fn waiter_is_notified_of_a_release_on_another_node() {
    simulate(|| {
        let fixture = Fixture::new(3);
        fixture.export("home");
        let mut holder = Session::new(fixture.client(1, 0), "holder");
        let mut waiter = Session::new(fixture.client(2, 0), "waiter");
        let callbacks = bind_back_channel(&fixture, &waiter);
        let home = holder.lookup("home").unwrap();
        let [first, second] = ["first", "second"].map(|name| {
            let held = holder.open(&home, name, BOTH, 0).unwrap();
            holder.lock(&held, 0, false).unwrap();
            let wanted = waiter.open(&home, name, BOTH, 0).unwrap();
            wait_for_lock(&mut waiter, &wanted);
            Contended { held, wanted }
        });

        holder.close(&second.held);
        expect_notification(&callbacks, &waiter, 1, &second.wanted);
        waiter.lock(&second.wanted, 0, false).unwrap();
        assert_eq!(status_flags(&mut waiter), 0);

        drop(callbacks);
        eventually("the loss of the back channel", || status_flags(&mut waiter) == CB_PATH_DOWN_SESSION);
        holder.close(&first.held);
        let callbacks = bind_back_channel(&fixture, &waiter);
        expect_notification(&callbacks, &waiter, 2, &first.wanted);
        assert_eq!(status_flags(&mut waiter), 0);
    });
}

struct Contended {
    held: File,
    wanted: File,
}

/// Binds a new connection to node 2.
pub fn bind_back_channel(fixture: &Fixture, session: &Session) -> Client {
    const BACK: u32 = 2;
    let connection = fixture.client(2, 0);
    compound(&connection, 2, &[op(opcode::BIND_CONN_TO_SESSION).raw(&session.id).words(&[BACK, 0])]).unwrap();
    connection
}

/// Asks twice, as an owner that has another lock, and so does not send its name again.
fn wait_for_lock(session: &mut Session, file: &File) {
    let locks = session.lock(file, 100, false).unwrap();
    let lock = op(opcode::LOCK).words(&[WRITEW_LT, 0]).longs(&[0, 10]).words(&[0]).raw(&locks).words(&[0]);
    for _ in 0..2 {
        assert_eq!(session.call(&[put(&file.handle), lock.clone()]), Err(DENIED));
    }
}

fn status_flags(session: &mut Session) -> u32 {
    session.sequence += 1;
    let sequence = op(opcode::SEQUENCE).raw(&session.id).words(&[session.sequence, 0, 0, 0]);
    let mut results = compound(&session.rpc, 2, &[sequence]).unwrap();
    results.take(40);
    results.word()
}

fn expect_notification(connection: &Client, session: &Session, sequence: u32, file: &File) {
    let call = connection.receive().unwrap();
    let xid = Op(call[..4].to_vec());
    let header = xid.clone().words(&[0, 2, CALLBACK_PROGRAM, 1, 1, 0, 0, 0, 0]).opaque("").words(&[2, 0, 2]);
    let slot = op(CB_SEQUENCE).raw(&session.id).words(&[sequence, 0, 0, 0, 0]);
    let notification = op(CB_NOTIFY_LOCK).opaque(&file.handle).raw(&session.id[..8]).opaque("locker");
    assert_eq!(call, [header.0, slot.0, notification.0].concat());

    let header = xid.words(&[1, 0, 0, 0, 0]).words(&[0]).opaque("").words(&[2]);
    let slot = op(CB_SEQUENCE).words(&[0]).raw(&session.id).words(&[sequence, 0, 0, 0]);
    connection.send_fragment(&[header.0, slot.0, op(CB_NOTIFY_LOCK).words(&[0]).0].concat(), true);
}
