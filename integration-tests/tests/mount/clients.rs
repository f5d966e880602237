//! Consistency between two mounts.

use super::Fixture;

#[test]
fn open_sees_what_another_client_has_closed() {
    let Some(fixture) = Fixture::new(3, &["a", "b"]) else { return };
    fixture.python(
        "
        for round in range(60):
            data = random.randbytes(random.choice([0, 10, 5000, 300_000]))
            name = random.choice(['a/file', 'a/temporary'])
            with open(name, 'wb') as file:
                file.write(data)
            os.rename(name, 'a/file')
            assert read('b/file') == data, round
        ",
    );
}

#[test]
fn open_file_survives_removal_by_another_client() {
    let Some(fixture) = Fixture::new(1, &["a", "b"]) else { return };
    fixture.python(
        "
        file = os.open('a/file', os.O_RDWR | os.O_CREAT)
        os.unlink('b/file')
        os.write(file, b'x' * 100_000)
        os.fsync(file)
        os.posix_fadvise(file, 0, 0, os.POSIX_FADV_DONTNEED)
        assert os.pread(file, 200_000, 0) == b'x' * 100_000
        fails(errno.ENOENT, os.open, 'a/file', os.O_RDONLY)
        ",
    );
}

#[test]
fn concurrent_appends_lose_nothing() {
    let Some(fixture) = Fixture::new(1, &["a", "b"]) else { return };
    fixture.shell(
        "for mount in a b; do (for line in $(seq 100); do echo $mount$line >> $mount/log; done) & done; wait
        test $(sort -u a/log | wc -l) = 200",
    );
    fixture.python(
        "
        files = [os.open(f'{mount}/mailbox', os.O_RDWR | os.O_APPEND | os.O_CREAT) for mount in 'ab']
        for file in files * 2:
            os.write(file, b'line')
            os.fsync(file)
        assert read('a/mailbox') == b'line' * 4
        ",
    );
}

#[test]
fn locks_exclude_wait_and_are_interruptible() {
    let Some(fixture) = Fixture::new(1, &["a", "b"]) else { return };
    fixture.python(
        "
        for lock in fcntl.flock, fcntl.lockf:
            first, second = os.open('a/file', os.O_RDWR | os.O_CREAT), os.open('b/file', os.O_RDWR)
            lock(first, fcntl.LOCK_EX)
            fails(errno.EAGAIN, lock, second, fcntl.LOCK_SH | fcntl.LOCK_NB)
            assert subprocess.run(['timeout', '0.3', 'flock', 'b/file', 'true']).returncode == 124
            os.pread(second, 100, 0)
            waiter = threading.Thread(target=lock, args=(second, fcntl.LOCK_EX))
            waiter.start()
            data = random.randbytes(100)
            os.pwrite(first, data, 0)
            assert waiter.is_alive()
            os.close(first)
            waiter.join()
            assert os.pread(second, 100, 0) == data
            os.close(second)
            with open('b/file', 'wb') as third:
                lock(third, fcntl.LOCK_EX | fcntl.LOCK_NB)
                lock(third, fcntl.LOCK_UN)
        ",
    );
}

#[test]
fn sqlite_transactions_serialize_across_clients() {
    let Some(fixture) = Fixture::new(1, &["a", "b"]) else { return };
    fixture.python(
        "
        from concurrent.futures import ThreadPoolExecutor
        def connect(mount):
            return sqlite3.connect(f'{mount}/db', timeout=100, isolation_level=None)
        connect('a').execute('create table t (data blob)')
        def work(mount):
            database = connect(mount)
            for row in range(30):
                database.execute('insert into t values (randomblob(3000))')
                if row % 10 == 9:
                    database.execute('vacuum')
        list(ThreadPoolExecutor().map(work, 'ab'))
        assert connect('a').execute('pragma integrity_check').fetchall() == [('ok',)]
        assert connect('b').execute('select count(*) from t').fetchone() == (60,)
        ",
    );
}
