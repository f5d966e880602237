//! What survives when a mount is killed.

use super::Fixture;

#[test]
fn synchronous_writes_are_durable_in_every_open_mode() {
    let Some(mut fixture) = Fixture::new(1, &[]) else { return };
    // One mount for each case, because any sync commits all earlier changes of its mount.
    for name in ["0", "1", "2", "3", "4", "5"] {
        fixture.mount(name, &[]);
    }
    fixture.python(
        "
        append = os.O_WRONLY | os.O_APPEND
        cases = [
            (append | os.O_SYNC, 0), (append | os.O_DSYNC, 0), (append, os.RWF_DSYNC),
            (os.O_RDWR | os.O_APPEND | os.O_SYNC, 0), (os.O_WRONLY | os.O_SYNC, 0), (os.O_RDWR, os.RWF_SYNC),
        ]
        shell('holdfast fs mkdir /0 /1 /2 /3 /4 /5')
        for number, (open_flags, write_flags) in enumerate(cases):
            file = os.open(f'{number}/{number}/file', os.O_CREAT | open_flags)
            for record in range(20):
                os.pwritev(file, [b'record'], record * 6, write_flags)
            signal_mount(str(number), signal.SIGKILL)
        contents = in_parallel(*[lambda number=number: shell(f'holdfast fs cat /{number}/file') for number in range(6)])
        assert contents == [b'record' * 20] * 6, contents
        ",
    );
}

#[test]
fn killed_mount_leaves_a_prefix_that_includes_everything_synced() {
    let Some(fixture) = Fixture::new(1, &["a", "b"]) else { return };
    fixture.python(
        "
        def content(number):
            return str(number).encode() * (number % 7 * 1500 + 1)
        os.mkdir('a/d')
        for number in range(400):
            write('a/d/temporary', content(number))
            os.rename('a/d/temporary', f'a/d/{number}')
            if number == 100:
                fsync('a/d')
        signal_mount('a', signal.SIGKILL)
        survivors = sorted(int(name) for name in os.listdir('b/d') if name != 'temporary')
        assert len(survivors) > 100 and survivors == list(range(len(survivors))), survivors
        assert all(read(f'b/d/{number}') == content(number) for number in survivors)
        assert metric('namespace_lease_revocations_total') == 1
        ",
    );
}

#[test]
fn synchronous_mount_commits_every_change() {
    let Some(mut fixture) = Fixture::new(1, &[]) else { return };
    fixture.mount("a", &["--sync"]);
    fixture.shell(
        "mkdir a/d; echo data > a/d/temporary; mv a/d/temporary a/d/file; kill -9 $PID_a
        test $(holdfast fs cat /d/file) = data",
    );
}

#[test]
fn changes_outlast_an_outage_longer_than_the_timeout() {
    let Some(mut fixture) = Fixture::new(1, &[]) else { return };
    let log = std::fs::File::create(fixture.cluster.path("log")).unwrap();
    fixture.mount_logging_to("a", &["--timeout", "1s"], log.into());
    let node = fixture.cluster.node(1).pid().unwrap();
    fixture.python(&format!(
        "
        os.mkdir('a/d')
        write('a/d/file', b'old')
        fsync('a/d')
        os.kill({node}, signal.SIGKILL)
        os.rename('a/d/file', 'a/d/renamed')
        fails(errno.EIO, fsync, 'a/d')
        assert b'a system call has failed with EIO' in read('log')
        "
    ));
    fixture.cluster.node(1).kill().unwrap();
    fixture.cluster.node(1).start().unwrap();
    fixture.cluster.wait_until_ready().unwrap();
    fixture.shell("test $(holdfast fs cat /d/renamed) = old");
}

/// Commits 21 rows to `a/db` and locks `a/lock`. Then stops the mount, runs a line of Python, and mounts `b`.
///
/// In that line, `record` is the path of the stopped mount's local record.
fn restart_sqlite_after(crash: &str) -> Option<Fixture> {
    let mut fixture = Fixture::new(1, &["a"])?;
    fixture.python(&format!(
        "
        process = '/proc/' + os.environ['PID_a']
        [record] = [path for path in map(os.path.realpath, glob.glob(process + '/fd/*')) if 'holdfast-mounts' in path]
        done, signal_done = os.pipe()
        if os.fork() == 0:
            database = sqlite3.connect('a/db', isolation_level=None)
            database.executescript('pragma journal_mode = wal; pragma synchronous = full; create table t (n); insert into t values (0)')
            # Closing another connection stores the index in `db-shm`, which the later commits then make stale.
            subprocess.run(['python3', '-c', 'import sqlite3; sqlite3.connect(\"a/db\").execute(\"select * from t\")'], check=True)
            fcntl.flock(os.open('a/lock', os.O_RDWR | os.O_CREAT), fcntl.LOCK_EX)
            for _ in range(20):
                database.execute('insert into t values (1)')
            os.closerange(1, 3)
            os.write(signal_done, b'x')
            # The files stay open for as long as the mount exists.
            eventually(lambda: not os.path.exists(process))
            os._exit(0)
        os.close(signal_done)
        assert os.read(done, 1)
        def kill():
            signal_mount('a', signal.SIGKILL)
            with open(record) as file:
                fcntl.flock(file, fcntl.LOCK_EX)
        signal_mount('a', signal.SIGSTOP)
        {crash}
        "
    ));
    fixture.mount("b", &[]);
    Some(fixture)
}

/// Checks that the programs on `b` wait for the eviction of the old mount, which must not have happened yet.
fn restarted_sqlite_waits_for_the_eviction(fixture: &Fixture) {
    fixture.python(
        "
        # This waits for the revocation of the dead mount's leases. Its locks remain.
        write('b/other', b'')
        session = json.loads(shell('holdfast --json fs locks /lock'))['session']
        def count_rows():
            assert sqlite3.connect('b/db').execute('select count(*) from t').fetchone() == (21,)
        def lock():
            fcntl.flock(os.open('b/lock', os.O_RDWR), fcntl.LOCK_EX | fcntl.LOCK_NB)
        def evict_early():
            # The leader would take another half minute. Both calls have met the locks long before this pause ends.
            time.sleep(2)
            shell(f'holdfast fs open --close session-{session}')
        in_parallel(count_rows, lock, evict_early)
        signal_mount('a', signal.SIGKILL)
        ",
    );
}

#[test]
fn sqlite_keeps_its_commits_and_waits_for_nothing_when_it_restarts_on_the_same_host() {
    let Some(fixture) = restart_sqlite_after("kill()") else { return };
    fixture.python(
        "
        assert shell('holdfast --json fs locks /lock') == b'', 'the new mount has closed the old session'
        assert sqlite3.connect('b/db').execute('select count(*) from t').fetchone() == (21,)
        assert metric('namespace_lease_revocations_total') == 0
        ",
    );
}

#[test]
fn sqlite_keeps_its_commits_when_it_restarts_on_another_host() {
    // A host sees another's record only if they share the directory, and then with a different boot ID.
    let crash =
        "kill(); os.rename(record, os.path.dirname(record) + '/other.' + record.rsplit('/')[-1].split('.', 1)[1])";
    let Some(fixture) = restart_sqlite_after(crash) else { return };
    restarted_sqlite_waits_for_the_eviction(&fixture);
}

#[test]
fn sqlite_keeps_its_commits_when_it_restarts_while_the_old_connections_hang() {
    let Some(fixture) = restart_sqlite_after("pass") else { return };
    restarted_sqlite_waits_for_the_eviction(&fixture);
}
