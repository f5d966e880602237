//! State that lives as long as a session: open handles, locks and snapshot pins.

use client::{Client, NamedLock};
use types::{Attributes, Change, Create, ErrorKind, HeldLock, Lin, Lock, LockKind, LockMode, LockRange, Name, Outcome};

use crate::harness::{Daemons, content, get_lin, new_file, put, remove, simulate, small};

const FILES: usize = 40;

async fn lin(client: &Client, name: &str) -> Lin {
    let name = Name::new(name.to_owned()).unwrap();
    client.lookup(Lin::ROOT, &[name], None).await.unwrap().last().unwrap().lin
}

#[test]
fn unlinked_file_lives_until_last_handle_closes() {
    simulate(async || {
        let daemons = Daemons::start(1);
        daemons.form().await;
        let client = daemons.client(0).await;
        let [opener, other] = ["holder", "other"].map(|label| client.open_session(label));
        let opener = opener.await.unwrap();
        let other = other.await.unwrap();
        let bytes = content(7, 3 << 20);
        put(&other, "large", &bytes).await;
        let large = lin(&client, "large").await;
        assert_eq!(opener.execute_on_inode("open", Change::OpenHandle { lin: large }).await.unwrap().nlink, 1);
        remove(&other, "large").await.unwrap();
        assert!(get_lin(&client, large).await.unwrap() == bytes);
        opener.execute_one("close", Change::CloseHandle { lin: large }).await.unwrap();
        let gone = client.read_file(large, None).await.err().map(|error| error.kind());
        assert_eq!(gone, Some(ErrorKind::NotFound));

        let create = Create::new(Lin::ROOT, Name::new("fresh").unwrap(), new_file());
        let fresh =
            opener.execute_on_inode("create", Change::Create(Create { open: true, ..create })).await.unwrap().lin;
        remove(&other, "fresh").await.unwrap();
        assert!(get_lin(&client, fresh).await.unwrap().is_empty(), "the handle is opened atomically with the create");
        opener.execute_one("close", Change::CloseHandle { lin: fresh }).await.unwrap();

        let names: Vec<String> = (0..FILES).map(|number| number.to_string()).collect();
        let files = names.iter().map(|name| small(name, b"small")).collect();
        for made in other.create_small_files(files).await.unwrap() {
            let Ok(Outcome::Inode(made)) = made else { panic!("{made:?}") };
            opener.execute_on_inode("open", Change::OpenHandle { lin: made.lin }).await.unwrap();
        }
        for name in &names {
            remove(&other, name).await.unwrap();
        }
        assert_eq!(client.stat_fs(None).await.unwrap().inodes, 1 + FILES as u64);
        opener.close().await.unwrap();
        // Closing releases some handles; housekeeping releases the rest.
        let is_empty = || async {
            let inodes = client.stat_fs(None).await.map_err(|error| error.to_string())?.inodes;
            if inodes == 1 { Ok(()) } else { Err(format!("{inodes} inodes")) }
        };
        daemons.until("the unlinked files are deleted", is_empty).await;
        other.close().await.unwrap();
    });
}

#[test]
fn locks_and_pins_are_visible_and_end_with_session() {
    simulate(async || {
        let daemons = Daemons::start(1);
        daemons.form().await;
        let client = daemons.client(0).await;
        let [one, other] = ["one", "other"].map(|label| client.open_session(label));
        let one = one.await.unwrap();
        let other = other.await.unwrap();
        let made = other.create_small_files(vec![small("file", b"small")]).await.unwrap();
        let Ok(Outcome::Inode(Attributes { lin, .. })) = made[0] else { panic!("{made:?}") };
        let range = LockRange { start: 10, end: 20 };
        let lock = Lock { kind: LockKind::Range, owner: 7, range, mode: LockMode::Exclusive };
        one.lock(lin, lock).await.unwrap();
        let taken = HeldLock { session: one.id(), lock };
        assert_eq!(other.conflicting_lock(lin, lock).await.unwrap(), Some(taken));
        assert_eq!(client.locks(lin).await.unwrap(), [NamedLock { held: taken, label: "one".into() }]);
        let rejected = other.lock(lin, lock).await.unwrap_err();
        assert_eq!((rejected.kind(), rejected.code().as_str()), (ErrorKind::Conflict, "locked"), "{rejected}");
        let unlock = Change::Unlock { lin, kind: LockKind::Range, owner: 7, range: LockRange { start: 10, end: 12 } };
        one.execute_one("unlock", unlock).await.unwrap();
        other.lock(lin, Lock { range: LockRange { start: 0, end: 12 }, ..lock }).await.unwrap();

        let snapshot = client.create_snapshot("monday").await.unwrap().id;
        one.pin_snapshot(snapshot, "a long walk").await.unwrap();
        assert_eq!(client.snapshots().await.unwrap()[0].pins, 1);
        let rejected = client.delete_snapshot(snapshot).await.unwrap_err();
        assert_eq!((rejected.kind(), rejected.code().as_str()), (ErrorKind::Conflict, "snapshot_pinned"), "{rejected}");
        assert!(rejected.to_string().contains("a long walk"), "{rejected}");
        one.close().await.unwrap();
        other.lock(lin, lock).await.unwrap();
        client.delete_snapshot(snapshot).await.unwrap();
        other.close().await.unwrap();
    });
}
