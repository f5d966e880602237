//! Removals and renames whose replies are lost with their node, while another client takes the lock file.

use nfs3_types::nfs3::{self, NFS_PROGRAM};
use sim::cluster::simulate;

use super::Fixture;
use super::client::{entry, status};
use super::client4::{Op, Session, op, opcode, put};

fn restart(fixture: &mut Fixture) {
    fixture.cluster.node(1).kill().unwrap();
    fixture.cluster.node(1).start().unwrap();
    fixture.client_after_start(1);
}

#[test]
fn retransmission_of_version_3_spares_the_next_lock_file() {
    simulate(|| {
        let mut fixture = Fixture::new(1);
        let home = fixture.export("home");
        let client = fixture.client(1, 0);
        let procedure = |procedure| [nfs3::PROGRAM, nfs3::VERSION, procedure as u32];
        let remove = client.record(procedure(NFS_PROGRAM::NFSPROC3_REMOVE), &entry(&home, "lock"));
        let publish = nfs3::RENAME3args { from: entry(&home, "index.lock"), to: entry(&home, "index") };
        let publish = client.record(procedure(NFS_PROGRAM::NFSPROC3_RENAME), &publish);
        let index = client.create(&home, "index.lock", 0o644).unwrap();
        client.create(&home, "lock", 0o644).unwrap();
        status(client.call::<nfs3::REMOVE3res>(&remove)).unwrap();
        status(client.call::<nfs3::RENAME3res>(&publish)).unwrap();

        restart(&mut fixture);
        let client = fixture.client(1, 0);
        let taken = ["lock", "index.lock"].map(|name| client.create(&home, name, 0o644));
        status(client.call::<nfs3::REMOVE3res>(&remove)).unwrap();
        status(client.call::<nfs3::RENAME3res>(&publish)).unwrap();
        assert_eq!(["lock", "index.lock"].map(|name| client.lookup(&home, name)), taken);
        assert_eq!(client.lookup(&home, "index"), Ok(index));

        client.remove(&home, "lock").unwrap();
        assert_eq!(client.lookup(&home, "lock"), Err(nfs3::nfsstat3::NFS3ERR_NOENT), "a new call must take effect");
    });
}

/// Makes a call, restarts the server, runs `meanwhile`, and repeats the call as Linux does if it has missed the reply.
fn call_through_restart(fixture: &mut Fixture, session: &mut Session, call: &[Op], meanwhile: impl FnOnce(&Fixture)) {
    const BADSESSION: u32 = 10_052;
    session.call(call).unwrap();
    restart(fixture);
    meanwhile(fixture);
    session.rpc = fixture.client(1, 0);
    session.sequence -= 1;
    assert_eq!(session.call(call).err(), Some(BADSESSION));
    *session = Session::new(fixture.client(1, 0), "linux");
    session.call(call).unwrap();
}

#[test]
fn repetition_in_a_new_session_spares_the_next_lock_directory() {
    const NOENT: u32 = 2;
    simulate(|| {
        let mut fixture = Fixture::new(1);
        fixture.export("home");
        let take_lock = |fixture: &Fixture| drop(fixture.cluster.cli(1).ok("fs mkdir /home/lock"));
        let mut session = Session::new(fixture.client(1, 0), "linux");
        let home = session.lookup("home").unwrap();
        let remove = [put(&home), op(opcode::REMOVE).opaque("lock")];

        take_lock(&fixture);
        call_through_restart(&mut fixture, &mut session, &remove, take_lock);
        assert_eq!(session.list(&home), ["lock"]);
        session.call(&remove).unwrap();
        assert_eq!(session.call(&remove).err(), Some(NOENT), "new calls must take effect");

        // The repetition also succeeds if nobody has taken the name.
        take_lock(&fixture);
        call_through_restart(&mut fixture, &mut session, &remove, |_| ());
    });
}
