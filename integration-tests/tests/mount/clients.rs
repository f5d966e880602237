//! Consistency between two mounts.

use super::Fixture;

#[test]
fn open_sees_what_another_client_has_closed() {
    let Some(fixture) = Fixture::new(3, &["a", "b"]) else { return };
    fixture.python(
        "
        cases = [(name, size) for name in ['a/file', 'a/temporary'] for size in [0, 10, 5000, 300_000]] * 3
        random.shuffle(cases)
        for round, (name, size) in enumerate(cases):
            data = random.randbytes(size)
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
        "for mount in a b; do (for line in $(seq 50); do echo $mount$line >> $mount/log; done) & done; wait
        test $(sort -u a/log | wc -l) = 100",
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
            blocked = f'import fcntl; fcntl.{lock.__name__}(open(\"b/file\", \"r+\"), fcntl.LOCK_EX)'
            assert subprocess.run(['timeout', '1', 'python3', '-c', blocked]).returncode == 124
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
            for row in range(14):
                database.execute('insert into t values (randomblob(3000))')
                if row % 7 == 6:
                    database.execute('vacuum')
        list(ThreadPoolExecutor().map(work, 'ab'))
        assert connect('a').execute('pragma integrity_check').fetchall() == [('ok',)]
        assert connect('b').execute('select count(*) from t').fetchone() == (28,)
        ",
    );
}

/// Runs a snippet twice in each of three directories `top`. The first round recalls leases; the second runs without any.
#[track_caller]
fn with_and_without_leases(snippet: &str) {
    let Some(fixture) = Fixture::new(1, &["a", "b"]) else { return };
    let snippet = snippet.replace('\n', "\n    ");
    fixture.python(&format!(
        "
        for round in range(6):
            top = round // 2
            os.makedirs(f'b/{{top}}/d', exist_ok=True){snippet}"
    ));
}

#[test]
fn open_sees_a_new_file_under_a_name_that_it_renamed() {
    with_and_without_leases(
        "
        write(f'b/{top}/r', b'old')
        os.rename(f'a/{top}/r', f'a/{top}/r.bak')
        write(f'b/{top}/r', b'new')
        assert (read(f'a/{top}/r.bak'), read(f'a/{top}/r')) == (b'old', b'new'), round
        ",
    );
}

#[test]
fn open_sees_a_new_file_below_a_directory_that_it_replaced() {
    with_and_without_leases(
        "
        write(f'b/{top}/d/r', b'old')
        os.rename(f'a/{top}/d', f'a/{top}/d{round}')
        os.mkdir(f'a/{top}/d')
        write(f'b/{top}/d/r', b'new')
        assert (read(f'a/{top}/d{round}/r'), read(f'a/{top}/d/r')) == (b'old', b'new'), round
        ",
    );
}

#[test]
fn absent_name_appears_once_another_client_creates_it() {
    with_and_without_leases(
        "
        assert not os.path.exists(f'b/{top}/absent{round}')
        write(f'a/{top}/absent{round}', b'')
        os.stat(f'b/{top}/absent{round}')
        ",
    );
}

#[test]
fn appended_records_stay_whole() {
    let Some(fixture) = Fixture::new(1, &["a", "b"]) else { return };
    fixture.python(
        "
        def append(mount, opens_for_append):
            file = os.open(f'{mount}/log', os.O_RDWR | (os.O_APPEND if opens_for_append else 0))
            fcntl.fcntl(file, fcntl.F_SETFL, os.O_APPEND)
            for _ in range(1000):
                os.write(file, mount.encode() * 2999 + b'.')
            os.close(file)
        for opens_for_append in True, False:
            write('a/log', b'')
            watcher = subprocess.Popen(['python3', '-c', 'import os\\nprint(flush=True)\\nwhile True: os.stat(\"a/log\"), os.stat(\"b/log\")'], stdout=subprocess.PIPE)
            watcher.stdout.readline()
            try:
                in_parallel(lambda: append('a', opens_for_append), lambda: append('b', opens_for_append))
            finally:
                watcher.kill()
            records = read('a/log').split(b'.')[:-1]
            assert sorted(records) == [b'a' * 2999] * 1000 + [b'b' * 2999] * 1000, opens_for_append
        ",
    );
}

#[test]
fn lock_file_that_its_holder_removes_has_one_holder() {
    let Some(fixture) = Fixture::new(1, &["a", "b"]) else { return };
    fixture.python(
        "
        holders = []
        def take_turns(path):
            turns = 0
            while turns < 12:
                file = os.open(path, os.O_RDWR | os.O_CREAT)
                fcntl.flock(file, fcntl.LOCK_EX)
                try:
                    is_current = os.stat(path).st_ino == os.fstat(file).st_ino
                except FileNotFoundError:
                    is_current = False
                if is_current:
                    holders.append(path)
                    time.sleep(0.005)
                    assert holders == [path]
                    holders.pop()
                    os.unlink(path)
                    turns += 1
                os.close(file)
        in_parallel(*[lambda mount=mount: take_turns(f'{mount}/lock') for mount in 'aab'])
        ",
    );
}

#[test]
fn rewrite_with_the_same_size_and_time_is_noticed() {
    let Some(fixture) = Fixture::new(1, &["a", "b"]) else { return };
    fixture.python(
        "
        def rewrite(data):
            with open('a/file', 'r+b') as file:
                file.write(data)
            os.utime('a/file', (1, 1))
        write('a/file', b'')
        rewrite(b'1' * 50_000)
        kept = os.open('b/file', os.O_RDONLY)
        assert os.pread(kept, 50_000, 0) == b'1' * 50_000
        rewrite(b'2' * 50_000)
        eventually(lambda: os.pread(kept, 50_000, 0) == b'2' * 50_000)
        rewrite(b'3' * 50_000)
        assert read('b/file') == b'3' * 50_000
        ",
    );
}

#[test]
fn directory_can_be_moved_on_after_another_client_has_moved_it() {
    let Some(fixture) = Fixture::new(1, &["a", "b"]) else { return };
    fixture.python(
        "
        shell('mkdir -p a/x/d/inner a/y a/z')
        for first, second, third in 'xyz', 'zxy', 'yzx':
            os.rename(f'b/{first}/d', f'b/{second}/d')
            os.rename(f'a/{second}/d', f'a/{third}/d')
        directory = os.open('a/x/d/inner', os.O_RDONLY)
        os.rmdir('b/x/d/inner')
        fails(errno.ENOENT, lambda: os.open('new', os.O_CREAT, dir_fd=directory))
        ",
    );
}
