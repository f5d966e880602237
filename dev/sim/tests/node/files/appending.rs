//! Concurrent appends to one file.

use bytes::Bytes;
use client::Session;
use types::{Create, FileExtent, Lin, Name, TAIL_LENGTH_MAX};

use crate::harness::{Daemons, content, find, get_at, new_file, put, simulate};

/// Appends records of varied lengths and returns each with its offset.
async fn append_lines(session: &Session, lin: Lin, writer: u64, lines: u64) -> Vec<(u64, Vec<u8>)> {
    let mut appended = Vec::new();
    for line in 0..lines {
        let length = match line % 40 {
            39 => 1 << 20,
            20 => TAIL_LENGTH_MAX,
            number => usize::try_from(1 + number * 97).unwrap(),
        };
        let bytes = content(writer * 1000 + line, length);
        let offset = session.append(lin, Bytes::from(bytes.clone())).await.unwrap();
        appended.push((offset, bytes));
    }
    appended
}

#[test]
fn concurrent_appends_are_atomic() {
    simulate(async || {
        let daemons = Daemons::start_with(3, "[blocks]\ndefragment_after_seconds = 1\n");
        daemons.form().await;
        let first = daemons.client(0).await.open_session("test").await.unwrap();
        put(&first, "log", b"begin").await;
        let lin = find(first.client(), "log").await;
        let mut sessions = vec![first];
        for node in 1..3 {
            sessions.push(daemons.client(node).await.open_session("test").await.unwrap());
        }
        let writers = sessions.iter().zip(0..).map(|(session, writer)| append_lines(session, lin, writer, 80));
        let mut appended: Vec<_> = futures::future::join_all(writers).await.into_iter().flatten().collect();
        appended.push((0, b"begin".to_vec()));
        appended.sort();
        let before = appended.iter().fold(0, |end, (offset, bytes)| {
            assert_eq!(*offset, end, "appends are contiguous");
            offset + bytes.len() as u64
        });
        let expected: Vec<u8> = appended.into_iter().flat_map(|(_, bytes)| bytes).collect();
        let session = &sessions[0];
        assert_eq!(expected.len() as u64, before);
        assert!(get_at(session.client(), lin, None).await.unwrap() == expected);

        let snapshot = session.client().create_snapshot("then").await.unwrap();
        append_lines(session, lin, 7, 38).await;
        assert!(
            get_at(session.client(), lin, Some(snapshot.id)).await.unwrap() == expected,
            "the snapshot is unchanged"
        );
        runtime::Clock::real().sleep(std::time::Duration::from_secs(10)).await;
        let page = session.client().list_extents(lin, 0, None).await.unwrap();
        let tails = page.extents.iter().filter(|piece| matches!(piece, FileExtent::Tail(_))).count();
        assert!(
            page.extents.len() < 100 && tails == 0,
            "{} extents after 279 appends, {tails} of them tails",
            page.extents.len()
        );
    });
}

#[test]
fn clone_converts_tails_to_blocks() {
    simulate(async || {
        let daemons = Daemons::start(1);
        daemons.form().await;
        let client = daemons.client(0).await;
        let session = client.open_session("test").await.unwrap();
        let mut bytes = content(1, 100_000);
        put(&session, "log", &bytes).await;
        let lin = find(&client, "log").await;
        let mut append = async |number, length| {
            let more = content(number, length);
            session.append(lin, Bytes::from(more.clone())).await.unwrap();
            bytes.extend(more);
            bytes.clone()
        };
        let before = append(2, 30_000).await;
        let snapshot = client.create_snapshot("before").await.unwrap().id;
        let now = append(3, 20_000).await;
        for (name, at, expected) in [("then", Some(snapshot), before), ("now", None, now)] {
            let name = Name::new(name).unwrap();
            let target = Create::new(Lin::ROOT, name, new_file());
            let clone = session.clone_file(lin, at, target).await.unwrap();
            assert!(get_at(&client, clone.lin, None).await.unwrap() == expected, "{at:?}");
            let extents = client.list_extents(clone.lin, 0, None).await.unwrap().extents;
            assert!(extents.iter().all(|piece| matches!(piece, FileExtent::Block(_))), "{at:?}");
        }
    });
}
