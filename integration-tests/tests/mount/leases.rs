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
            for name in range(30):
                try:
                    os.close(os.open(f'{mount}/{directory}/{name}', os.O_CREAT | os.O_EXCL))
                    won.add(name)
                except FileExistsError:
                    pass
            return won
        for directory in range(4):
            os.mkdir(f'a/{directory}')
            first, second = in_parallel(lambda: claim('a', directory), lambda: claim('b', directory))
            assert sorted([*first, *second]) == list(range(30))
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

#[test]
fn revoked_holder_stops_and_reports_its_lost_changes() {
    let Some(mut fixture) = Fixture::configured(1, PROMPT_ALERTS, &[]) else { return };
    let webhook = Webhook::subscribe(&fixture.cluster.cli(1), "hook");
    let log = std::fs::File::create(fixture.cluster.path("log")).unwrap();
    fixture.mount_logging_to("a", &[], log.into());
    fixture.mount("b", &[]);
    let node = fixture.cluster.node(1).pid().unwrap();
    fixture.python(&format!(
        "
        os.mkdir('a/d')
        write('a/d/good', b'good')
        write('a/d/temporary', b'')
        os.mkdir('a/old')
        write('a/old/file', b'original')
        other = os.open('a/old/file', os.O_RDWR)
        fsync('a/d')
        # With the node stopped, the first change occupies the log's only request, and the write stays behind it.
        os.kill({node}, signal.SIGSTOP)
        try:
            os.utime('a/d/good')
            time.sleep(0.2)
            os.rename('a/d/temporary', 'a/d/renamed')
            signal_mount('a', signal.SIGSTOP)
        finally:
            os.kill({node}, signal.SIGCONT)
        try:
            write('b/d/good', b'newer')
        finally:
            signal_mount('a', signal.SIGCONT)
        # The mount may not know of the revocation yet.
        fails(errno.EROFS, os.unlink, 'a/old/file')
        for path in ['a', 'a/d', 'a/d/temporary'] * 2:
            fails(errno.EIO, fsync, path)
        assert sorted(os.listdir('a/d')) == ['good', 'temporary']
        for change in [
            (os.rename, 'a/d/temporary', 'a/d/good'), (os.link, 'a/d/temporary', 'a/d/link'), (os.mkdir, 'a/new'),
            (write, 'a/d/later', b''), (os.open, 'a/old/file', os.O_WRONLY), (os.chmod, 'a/old', 0o700),
            (os.write, other, b'x'), (os.ftruncate, other, 0), (os.posix_fallocate, other, 0, 4096),
            (os.setxattr, other, 'user.name', b''),
        ]:
            fails(errno.EROFS, *change)
        fcntl.flock(other, fcntl.LOCK_EX)
        fcntl.flock(other, fcntl.LOCK_UN)
        assert (read('a/d/good'), read('a/old/file')) == (b'newer', b'original')
        "
    ));
    unmount(fixture.cluster.path("a"), UnmountFlags::empty()).unwrap();
    assert!(!fixture.mounts[0].1.wait().unwrap().success());
    webhook.wait_for("firing", "changes_lost");
    fixture.mount("a", &[]);
    fixture.shell(
        "echo later > a/d/later; sync a/d/later
        holdfast status > status || true
        for name in \"$PWD/a on \" /d/renamed /d/temporary; do grep -F \"$name\" log; grep -F \"$name\" status; done
        holdfast status --dismiss changes_lost; holdfast status > status || true; fails grep /d/renamed status",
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
        for round in range(6):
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
        data = random.randbytes(100_000)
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
}
