//! Directory leases, as other clients and administrators meet them.

use rustix::mount::{UnmountFlags, unmount};

use super::Fixture;
use crate::support::{PROMPT_ALERTS, Webhook};

#[test]
fn another_client_sees_logged_changes_and_takes_the_lease_away() {
    let Some(fixture) = Fixture::new(1, &["a", "b"]) else { return };
    fixture.shell(
        "mkdir a/d; echo one > a/d/file; sync a/d
        holdfast fs leases | grep /d | grep exclusive | grep \"process $PID_a\"
        echo two > a/d/file; test $(cat b/d/file) = two
        holdfast fs leases | grep /d | grep shared | grep \"process $PID_a\"
        echo three > b/d/file; test $(cat a/d/file) = three
        test -z \"$(holdfast fs leases | grep /d | grep exclusive)\"",
    );
}

#[test]
fn administration_sees_logged_changes() {
    let Some(fixture) = Fixture::new(1, &["a"]) else { return };
    fixture.shell(
        "mkdir a/d; echo one > a/d/file; holdfast snapshot create now
        echo two > a/d/file; test $(holdfast fs cat --at now /d/file) = one
        mkdir a/d/export; holdfast export create new /d/export",
    );
}

#[test]
fn restores_in_place_recall_leases_and_leave_open_files_readable() {
    let Some(fixture) = Fixture::new(1, &["a"]) else { return };
    std::fs::create_dir(fixture.cluster.path("bucket")).unwrap();
    fixture.cluster.cli(1).add_site("file://DIR/bucket");
    fixture.shell(
        "round=0; mkdir -p a/d/sub; echo old > a/d/file; echo old > a/d/sub/file; holdfast snapshot create monday
        holdfast policy create daily --site cloud /d; holdfast backup run daily
        for restore in 'restore --kit kit --path /d --to-cluster --overwrite' 'snapshot rollback monday'; do
            mkdir a/d/own$((++round)); echo new > a/d/file; exec 3< a/d/file; sync a/d
            holdfast fs leases | grep /d | grep \"process $PID_a\"
            echo buffered > a/d/own$round/file; echo buffered > a/d/sub/file
            undo=$(holdfast $restore /d | sed -n 's/^to undo this: //p')
            test \"$(cat a/d/file a/d/sub/file - <&3 | xargs)\" = 'old old new'
            if [ $round = 2 ]; then test \"$(ls a/d | xargs)\" = 'file sub'; fi
            $undo
            test \"$(cat a/d/file a/d/sub/file a/d/own$round/file | xargs)\" = 'new buffered buffered'
        done
        cd a/d/sub; mv ../sub ../renamed; holdfast snapshot rollback monday /d
        echo here > new; test $(holdfast fs cat /d/sub/new) = here; holdfast fsck",
    );
}

#[test]
fn exclusive_create_has_one_winner() {
    let Some(fixture) = Fixture::new(1, &["a", "b"]) else { return };
    fixture.python(
        "
        def claim(mount, directory):
            won = set()
            for name in range(15):
                try:
                    os.close(os.open(f'{mount}/{directory}/{name}', os.O_CREAT | os.O_EXCL))
                    won.add(name)
                except FileExistsError:
                    pass
            return won
        for directory in range(4):
            os.mkdir(f'a/{directory}')
            first, second = in_parallel(lambda: claim('a', directory), lambda: claim('b', directory))
            assert sorted([*first, *second]) == list(range(15))
        ",
    );
}

#[test]
fn locks_and_open_files_outlive_the_lease_that_they_began_under() {
    let Some(fixture) = Fixture::new(1, &["a", "b"]) else { return };
    fixture.python(
        "
        os.mkdir('a/d')
        data = random.randbytes(100_000)
        write('a/d/file', data)
        file = os.open('a/d/file', os.O_RDWR)
        fcntl.lockf(file, fcntl.LOCK_EX)
        other = os.open('b/d/file', os.O_RDWR)
        fails(errno.EAGAIN, fcntl.lockf, other, fcntl.LOCK_EX | fcntl.LOCK_NB)
        os.close(other)
        shell('holdfast fs rm /d/file')
        os.pwrite(file, b'new', 0)
        os.fsync(file)
        os.posix_fadvise(file, 0, 0, os.POSIX_FADV_DONTNEED)
        assert os.pread(file, 200_000, 0) == b'new' + data[3:]
        ",
    );
}

#[test]
fn lock_from_before_the_lease_is_respected() {
    let Some(mut fixture) = Fixture::new(1, &["a"]) else { return };
    fixture.mount("s", &["--sync"]);
    fixture.python(
        "
        # The lock moves with the file into a directory on which nobody else has a lease.
        shell('holdfast fs mkdir /from /to')
        held = os.open('s/from/file', os.O_RDWR | os.O_CREAT)
        fcntl.lockf(held, fcntl.LOCK_EX)
        shell('holdfast fs mv /from/file /to/file')
        file = os.open('a/to/file', os.O_RDWR)
        assert b'exclusive' in shell('holdfast fs leases')
        fails(errno.EAGAIN, fcntl.lockf, file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        ",
    );
}

/// Stops the mounts `a`, `c` and `u` with unsent changes, while `b` changes the files of the first two.
const INTERFERE: &str = "
        data = random.randbytes(6000)
        os.mkdir('a/d/own')
        os.mkdir('c/e/own')
        os.mkdir('c/e/own/full')
        # Started first, because a child would close its copies of the descriptors, and wait for the stopped mounts.
        limit = 'read go; holdfast quota set /e/own/full --inodes 1; while holdfast quota list | grep counting; do sleep 0.1; done'
        admin = subprocess.Popen(limit, shell=True, stdin=subprocess.PIPE)
        a, c, u = 'a/d/own/', 'c/e/own/', 'u/f/own/'
        os.makedirs(u + 'big')
        os.mkdir(u + 'maps')
        home = lambda name: u if name == 'alone' else a
        for path in [a + name for name in ['open', 'patched', 'buffered', 'changed', 'unwanted', 'target']] + [c + 'original', c + 'full/ann']:
            write(path, b'old')
        # Too large for the log. The last fills a buffer, whose write-back thus begins before the lease is lost.
        os.mkdir(a + 'big')
        contents = dict(alone=random.randbytes(1_100_000), held=random.randbytes(1_100_000), started=random.randbytes(8 << 20))
        big = dict((name, os.open(home(name) + 'big/' + name, os.O_RDWR | os.O_CREAT)) for name in contents)
        os.mkdir(a + 'logs')
        logs = dict(empty=(b'', b'ours'), short=(b'old', b'ours'), long=(data, b'ours'))
        for name, (old, _) in logs.items():
            write(a + 'logs/' + name, old)
        appenders = dict((name, os.open(a + 'logs/' + name, os.O_WRONLY | os.O_APPEND)) for name in logs)
        os.chown(c + 'full/ann', 1000, 1000)
        write(c + 'full/ann', b'old')
        other = os.open(c + 'original', os.O_RDWR)
        still_open, patched = os.open(a + 'open', os.O_RDWR), os.open(a + 'patched', os.O_RDWR)
        buffered = os.open(a + 'buffered', os.O_RDWR)
        os.mkdir(a + 'maps')
        mappings = dict()
        mapped = dict()
        shortened = ['shortened', 'synced', 'chmod', 'link', 'truncate', 'fault']
        for name in ['alone', *shortened]:
            write(home(name) + 'maps/' + name, b'.' * 8192)
            mapped[name] = os.open(home(name) + 'maps/' + name, os.O_RDWR)
            mappings[name] = mmap.mmap(mapped[name], 0)
            assert mappings[name][:] == b'.' * 8192
        fsync(a)
        # The next access to this page has to read it.
        mappings['fault'].madvise(mmap.MADV_DONTNEED, 0, 4096)
        os.posix_fadvise(mapped['fault'], 0, 4096, os.POSIX_FADV_DONTNEED)
        fsync(c)
        fsync(u)
        def first():
            os.mkdir(a + 'first')
            os.utime(c + 'original')
            os.mkdir(u + 'first')
        def rest():
            write(a + 'first/large', data)
            write(a + 'part', b'ours')
            os.rename(a + 'part', a + 'target')
            write(a + 'both', b'ours')
            os.pwrite(patched, b'O', 0)
            os.close(patched)
            os.ftruncate(still_open, 0)
            os.write(still_open, b'ours')
            os.unlink(a + 'changed')
            os.unlink(a + 'unwanted')
            write(c + 'unaffected', b'arrives')
            write(c + 'full/copy', b'old')
            write(c + 'full/ann', b'private')
            os.unlink(c + 'original')
            for name, (_, ours) in logs.items():
                os.write(appenders[name], ours)
                # Closing moves the buffer to the log.
                os.close(os.dup(appenders[name]))
            os.pwrite(buffered, b'B', 0)
            # Only the kernel has these changes.
            for mapping in mappings.values():
                mapping[4096:4100] = b'ours'
            for name, content in contents.items():
                assert os.write(big[name], content) == len(content)
        def interfere():
            for name in ['open', 'patched', 'buffered', 'changed', 'target', 'both', 'big/held', 'big/started'] + ['maps/' + name for name in shortened]:
                write('b/d/own/' + name, b'theirs')
            for name in logs:
                with open('b/d/own/logs/' + name, 'ab') as log:
                    log.write(b'theirs')
        leave_unsent('acu', first, rest)
        try:
            in_parallel(interfere, lambda: os.utime('b/e/own/full/ann'), lambda: write('b/f/own/other', b''))
            fsync('b')
            admin.communicate(b'go')
            write('c.rescue', b'not a directory')
        finally:
            for mount in 'acu':
                signal_mount(mount, signal.SIGCONT)
        ";

/// Checks that `a` has kept both versions of each file, and still accepts changes.
const CHECK_CONFLICTS: &str = "
        fails(errno.EIO, mappings['synced'].flush)
        fails(errno.EIO, os.fsync, buffered)
        fsync('a')
        # Each of these calls is the first to tell the kernel the size of the other version.
        os.fchmod(mapped['chmod'], 0o600)
        os.link(str(mapped['link']), a + 'maps/link2', src_dir_fd=os.open('/proc/self/fd', os.O_RDONLY))
        os.ftruncate(mapped['truncate'], 8192)
        try:
            # In a system call, a page fault that fails raises no signal.
            os.write(os.pipe()[1], memoryview(mappings['fault'])[:1])
        except OSError as error:
            assert error.errno == errno.EFAULT, error
        mappings['alone'].flush()
        assert read('b/f/own/maps/alone') == b'.' * 4096 + b'ours' + b'.' * 4092
        for name in shortened:
            theirs = b'theirs'.ljust(8192 if name == 'truncate' else 0, bytes(1))
            assert read(a + 'maps/' + name) == read('b/d/own/maps/' + name) == theirs, name
            [copy] = glob.glob(a + 'maps/' + name + '*.conflict-*')
            assert read(copy)[4096:] == b'ours' + b'.' * 4092, name
        assert len(os.listdir('b/d/own/maps')) == 2 * len(shortened) + 1
        fails(errno.EIO, fsync, 'a')
        # A new mapping changes the file itself.
        with open(a + 'maps/synced', 'r+b') as file, mmap.mmap(file.fileno(), 0) as mapping:
            mapping[:] = b'merged'
            mapping.flush()
        assert read('b/d/own/maps/synced') == b'merged'
        fails(errno.EIO, os.close, still_open)
        os.close(big['alone'])
        assert read('b/f/own/big/alone') == contents['alone']
        for name in 'held', 'started':
            fails(errno.EIO, os.close, big[name])
            [copy] = glob.glob('b/d/own/big/' + name + '.conflict-*')
            assert read('b/d/own/big/' + name) == b'theirs' and read(copy) == contents[name], name
        assert len(os.listdir('b/d/own/big')) == 4
        for name, (old, ours) in logs.items():
            fails(errno.EIO, os.close, appenders[name])
            assert read(a + 'logs/' + name) == read('b/d/own/logs/' + name) == old + b'theirs', name
            [copy] = glob.glob('b/d/own/logs/' + name + '.conflict-*')
            assert read(copy) == old + b'theirs' + ours, name
        assert len(os.listdir('b/d/own/logs')) == 6
        write(a + 'later', b'later')
        fsync('a')
        files = [name for name in os.listdir('b/d/own') if name not in ['first', 'big', 'logs', 'maps']]
        found = sorted((name.split('-')[0], read('b/d/own/' + name)) for name in files)
        assert found == [
            ('both', b'theirs'), ('both.conflict', b'ours'), ('buffered', b'theirs'), ('buffered.conflict', b'Bheirs'),
            ('changed', b'theirs'), ('later', b'later'),
            ('open', b'theirs'), ('open.conflict', b'ours'), ('patched', b'theirs'), ('patched.conflict', b'Oheirs'),
            ('target', b'theirs'), ('target.conflict', b'ours'), ('unwanted', b'old'),
        ], found
        assert read('b/d/own/first/large') == data
        ";

/// Checks that `c` has rescued its changes, and refuses further ones.
const CHECK_RESCUE: &str = "
        for path in ['c', c, c + 'unaffected'] * 2:
            fails(errno.EDQUOT, fsync, path)
        for change in [
            (os.unlink, c + 'original'), (os.rename, c + 'unaffected', c + 'original'), (os.mkdir, 'c/new'),
            (os.link, c + 'original', c + 'link'), (write, c + 'later', b''), (os.open, c + 'original', os.O_WRONLY),
            (os.chmod, c, 0o700), (os.write, other, b'x'), (os.ftruncate, other, 0),
            (os.posix_fallocate, other, 0, 4096), (os.setxattr, other, 'user.name', b''),
        ]:
            fails(errno.EROFS, *change)
        fcntl.flock(other, fcntl.LOCK_EX)
        fcntl.flock(other, fcntl.LOCK_UN)
        assert (read('b/e/own/original'), read('b/e/own/unaffected')) == (b'old', b'arrives')
        is_unsaved = lambda: b'do not kill it' in shell('holdfast status || true')
        eventually(is_unsaved)
        os.unlink('c.rescue')
        eventually(lambda: not is_unsaved())
        assert read(rescued('c', 'e/own/full/copy')) == b'old'
        private = rescued('c', 'e/own/full/ann')
        assert (read(private), os.stat(private).st_uid, os.stat(private).st_mode & 0o77) == (b'private', 1000, 0)
        ";

/// `a` has only conflicts and continues. `c` has changes that cannot be applied, and stops. Those of `u` are uncontested.
#[test]
fn revoked_holders_replay_their_logs_and_rescue_the_rest() {
    let Some(mut fixture) = Fixture::configured(1, PROMPT_ALERTS, &[]) else { return };
    let webhook = Webhook::subscribe(&fixture.cluster.cli(1), "hook");
    let log = std::fs::File::create(fixture.cluster.path("log")).unwrap();
    fixture.mount_logging_to("c", &[], log.into());
    fixture.shell("holdfast fs mkdir /d /e /f");
    fixture.mount("a", &[]);
    fixture.mount("b", &[]);
    fixture.mount("u", &[]);
    fixture.python(&[INTERFERE, CHECK_CONFLICTS, CHECK_RESCUE].concat());
    for (index, name, succeeds) in [(0, "c", false), (1, "a", true)] {
        unmount(fixture.cluster.path(name), UnmountFlags::empty()).unwrap();
        assert_eq!(fixture.mounts[index].1.wait().unwrap().success(), succeeds, "{name}");
    }
    webhook.wait_for("firing", "changes_lost");
    fixture.shell(
        "grep -F /e/own/full/copy c.rescue/*/CHANGES.txt; fails test -e a.rescue
        holdfast status > status || true
        for name in \"$PWD/c on \" $PWD/c.rescue /e/own/full/copy /e/own/original; do grep -F \"$name\" log; grep -F \"$name\" status; done
        for name in \"$PWD/a on \" /d/own/both.conflict- '/d/own/changed (not removed)'; do grep -F \"$name\" status; done
        holdfast status --dismiss changes_lost; holdfast status > status || true; fails grep changes_lost status",
    );
}

#[test]
fn large_writes_to_one_file_are_no_conflict_if_the_lease_is_returned() {
    let Some(fixture) = Fixture::new(1, &["a", "b"]) else { return };
    fixture.python(
        "
        os.mkdir('a/d')
        first, second = random.randbytes(9 << 20), random.randbytes(2 << 20)
        ours = os.open('a/d/file', os.O_RDWR | os.O_CREAT)
        os.pwrite(ours, first, 0)
        theirs = os.open('b/d/file', os.O_RDWR)
        os.pwrite(theirs, second, len(first))
        os.close(theirs)
        os.close(ours)
        assert os.listdir('b/d') == ['file'] and read('b/d/file') == first + second
        ",
    );
}

#[test]
fn random_changes_from_two_mounts_match_a_local_file_system() {
    let Some(fixture) = Fixture::new(1, &["a", "b"]) else { return };
    fixture.python(
        "
        def append(path, data):
            with open(path, 'ab') as file:
                file.write(data)
        def describe(path):
            found = os.lstat(path)
            if os.path.isdir(path):
                return found.st_mode, found.st_nlink, {name: describe(f'{path}/{name}') for name in os.listdir(path)}
            return found.st_mode, found.st_nlink, found.st_size, read(path)
        def outcome(operation, top):
            try:
                return operation(top)
            except OSError as error:
                return error.errno
        def path():
            return '/'.join(random.choices('xyz', k=random.choice([1, 2, 2, 3])))
        # The number of a round is the percentage of operations that the other mount makes.
        for round in 0, 2, 5:
            local = f'local{round}'
            os.mkdir(local)
            os.mkdir(f'a/{round}')
            for step in range(300):
                one, other = path(), path()
                data = random.randbytes(random.choice([0, 10, 5000, 70_000]))
                mode = random.choice([0o700, 0o755])
                operation = random.choice([
                    lambda top: os.mkdir(f'{top}/{one}'),
                    lambda top: os.mkdir(f'{top}/{one[:3]}'),
                    lambda top: os.rmdir(f'{top}/{one}'),
                    lambda top: os.unlink(f'{top}/{one}'),
                    lambda top: write(f'{top}/{one}', data),
                    lambda top: append(f'{top}/{one}', data),
                    lambda top: os.truncate(f'{top}/{one}', len(data)),
                    lambda top: os.chmod(f'{top}/{one}', mode),
                    lambda top: os.link(f'{top}/{one}', f'{top}/{other}'),
                    lambda top: os.rename(f'{top}/{one}', f'{top}/{other}'),
                    lambda top: read(f'{top}/{one}'),
                    lambda top: sorted(os.listdir(f'{top}/{one}')),
                ])
                mount = 'b' if random.random() < round / 100 else 'a'
                assert outcome(operation, f'{mount}/{round}') == outcome(operation, local), (round, step, one, other)
            assert describe(f'a/{round}') == describe(local), round
            fsync('a')
            time.sleep(1.1)
            assert describe(f'b/{round}') == describe(local), round
        ",
    );
}

#[test]
fn open_file_survives_a_move_out_of_its_leased_directory() {
    let Some(fixture) = Fixture::new(1, &["a", "b"]) else { return };
    fixture.python(
        "
        os.mkdir('a/spool')
        write('b/spool/other', b'this ends the lease')
        os.mkdir('a/work')
        for round in range(5):
            file = os.open('a/work/file', os.O_RDWR | os.O_CREAT)
            os.rename('a/work/file', 'a/spool/file')
            os.unlink('b/spool/file')
            os.write(file, b'data')
            os.fsync(file)
        ",
    );
}

#[test]
fn holder_whose_blocks_are_slow_to_store_is_revoked_and_loses_nothing() {
    let Some(mut fixture) = Fixture::unformed(2, "") else { return };
    fixture.shell(
        "holdfast --socket n1/admin.sock cluster init --bootstrap-expect 1; holdfast cluster status --wait
        holdfast --socket n2/admin.sock cluster join $(holdfast cluster token); holdfast pool set default --replicas 2",
    );
    fixture.mount("a", &[]);
    // The first node is the only voter, and a block needs both.
    let replica = fixture.cluster.node(2).pid().unwrap();
    fixture.python(&format!(
        "
        # Small enough for the log at the smallest upload window. Otherwise `close` would wait for the replica.
        data = random.randbytes(20_000)
        os.mkdir('a/d')
        eventually(lambda: json.loads(shell('holdfast --json cluster status'))['health'] == 'healthy')
        write('a/d/first', data)
        fsync('a/d')
        os.kill({replica}, signal.SIGSTOP)
        try:
            write('a/d/second', data)
            assert b'first' in shell('holdfast --socket n1/admin.sock fs ls /d')
        finally:
            os.kill({replica}, signal.SIGCONT)
        fsync('a/d')
        assert shell('holdfast fs cat /d/second') == data
        "
    ));

    // A replay that cannot finish still writes what it has rescued.
    fixture.shell("holdfast fs mkdir /e");
    fixture.mount("c", &["--timeout", "5s"]);
    fixture.python(&format!(
        "
        os.mkdir('c/e/own')
        os.mkdir('c/e/own/full')
        write('c/e/own/file', b'old')
        write('c/e/own/full/file', b'old')
        fsync('c/e/own')
        def rest():
            write('c/e/own/full/lost', b'lost')
            # These keep the write out of the replay's first request.
            for number in range(32):
                write('c/e/own/' + str(number), b'')
            write('c/e/own/stuck', random.randbytes(20_000))
        os.kill({replica}, signal.SIGSTOP)
        try:
            leave_unsent('c', lambda: os.mkdir('c/e/own/first'), rest)
            for command in 'fs ls /e/own/full', 'quota set /e/own/full --inodes 1':
                shell('holdfast --socket n1/admin.sock ' + command)
            eventually(lambda: b'counting' not in shell('holdfast --socket n1/admin.sock quota list'))
            signal_mount('c', signal.SIGCONT)
            assert read(rescued('c', 'e/own/full/lost')) == b'lost'
            eventually(lambda: b'stuck' in shell('holdfast --socket n1/admin.sock fs ls /e/own'))
            signal_mount('c', signal.SIGTERM)
            signal_mount('c', signal.SIGINT)
            rescued('c', 'e/own/stuck')
        finally:
            signal_mount('c', signal.SIGCONT)
            os.kill({replica}, signal.SIGCONT)
        "
    ));
    // An unmount that gives up reports its rescue.
    assert!(!fixture.mounts[1].1.wait().unwrap().success());
    fixture.shell("holdfast status > status || true; grep /e/own/stuck status");
}
