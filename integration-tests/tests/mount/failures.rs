//! Mounts under failures of nodes, clients and quotas.

use std::process::Stdio;
use std::time::Duration;

use testkit::cluster::wait_for;

use super::Fixture;

#[test]
fn write_beyond_a_quota_fails_at_once() {
    let Some(mut fixture) = Fixture::new(1, &["a"]) else { return };
    fixture.mount("s", &["--sync"]);
    fixture.python(
        "
        for mount in 'as':
            top = f'{mount}/{mount}'
            shell(f'mkdir -p {top}/bytes/sub {top}/inodes {top}/user; echo x > {top}/bytes/sub/file')
            shell(f'holdfast quota set /{mount}/bytes --bytes 1KiB; holdfast quota set /{mount}/inodes --inodes 3')
            eventually(lambda: b'counting' not in shell('holdfast quota list'))
            file = os.open(f'{top}/bytes/sub/file', os.O_WRONLY)
            fails(errno.EDQUOT, os.write, file, bytes(2000))
            fails(errno.EDQUOT, os.pwrite, file, b'x', 2000)
            # Nothing was lost, so the descriptor remains usable.
            os.write(file, b'fits')
            os.close(file)
            assert shell(f'holdfast fs cat /{mount}/bytes/sub/file') == b'fits'
            fails(errno.EDQUOT, lambda: [os.mkdir(f'{top}/inodes/{number}') for number in range(4)])
            write(f'{top}/user/file', bytes(5000))
            shell('holdfast quota set --user 1234 --bytes 1KiB')
            fails(errno.EDQUOT, os.chown, f'{top}/user/file', 1234, 1234)
            fsync(top)
        ",
    );
}

#[test]
fn change_beyond_a_group_quota_fails_at_once() {
    let Some(fixture) = Fixture::new(1, &["a"]) else { return };
    fixture.python(
        "
        shell('mkdir -p a/top/team; chgrp 5000 a/top/team; chmod g+s a/top/team')
        shell('holdfast quota set --group 5000 --bytes 1KiB --inodes 4')
        eventually(lambda: b'counting' not in shell('holdfast quota list'))
        # The room that another group has in the same directories must not count.
        shell('mkdir a/top/new a/top/new/team; chgrp 5000 a/top/new/team; chmod g+s a/top/new/team')
        write('a/top/new/own', bytes(5000))
        fails(errno.EDQUOT, os.chown, 'a/top/new/own', -1, 5000)
        file = os.open('a/top/new/team/file', os.O_WRONLY | os.O_CREAT)
        fails(errno.EDQUOT, os.write, file, bytes(2000))
        fails(errno.EDQUOT, os.setxattr, file, 'user.large', bytes(6000))
        os.write(file, bytes(1000))
        os.fsync(file)
        os.unlink('a/top/new/team/file')
        other = os.open('a/top/new/team/other', os.O_WRONLY | os.O_CREAT)
        fails(errno.EDQUOT, os.write, other, bytes(1000))
        fails(errno.EDQUOT, os.mkdir, 'a/top/new/team/fifth')
        os.close(file)
        eventually(lambda: b'\"bytes_used\":0' in shell('holdfast --json quota list'))
        os.write(other, bytes(1000))
        os.close(other)
        fsync('a/top/new')
        ",
    );
}

#[test]
fn write_back_error_reaches_fsync_and_close() {
    let Some(fixture) = Fixture::new(1, &["a"]) else { return };
    fixture.shell(
        "holdfast fs mkdir /limited /limited/own /limited/other; holdfast quota set /limited --bytes 10MiB
        head -c 9400000 /dev/urandom > filler",
    );
    fixture.python(
        "
        eventually(lambda: b'counting' not in shell('holdfast quota list'))
        # Started first, because a child would close its copy of the descriptor, and wait for the stopped mount.
        other = subprocess.Popen('read go; holdfast fs put filler /limited/other/filler', shell=True, stdin=subprocess.PIPE)
        file = os.open('a/limited/own/file', os.O_WRONLY | os.O_CREAT)
        os.write(file, bytes(1_000_000))
        write('a/limited/own/good', b'good')
        os.fsync(file)
        # Another client takes the room after this write has been accepted, and before it is committed.
        os.write(file, bytes(1_040_000))
        os.write(file, bytes(100_000))
        signal_mount('a', signal.SIGSTOP)
        try:
            other.communicate(b'go')
        finally:
            signal_mount('a', signal.SIGCONT)
        fails(errno.EDQUOT, os.rename, 'a/limited/own/file', 'a/limited/own/good')
        fails(errno.EDQUOT, os.fsync, file)
        fails(errno.EDQUOT, os.close, file)
        assert len(read('a/limited/own/file')) == 1_000_000
        assert read('a/limited/own/good') == b'good'
        assert len(read(rescued('a', 'limited/own/file'))) == 2_140_000
        # The program has been told, so the mount does not stop.
        write('a/elsewhere', b'unaffected')
        ",
    );
}

#[test]
fn programs_survive_the_death_of_their_node_and_the_backup_restores() {
    let Some(mut fixture) = Fixture::new(3, &["a"]) else { return };
    fixture.shell(
        "mkdir tree bucket a/data; for file in $(seq 12); do head -c $((file * 30000)) /dev/urandom > tree/$file; done
        export HOLDFAST_PASSPHRASE='correct horse battery'
        holdfast site add cloud file://$PWD/bucket; holdfast repo kit cloud --output kit
        holdfast policy create often --site cloud /data --schedule '@every 2s'",
    );
    let workload = "cd a/data; git init -q; for round in $(seq $ROUNDS); do
            tar -C ../.. -c tree | tar -x --one-top-level=$round; git add .
            git -c user.name=test -c user.email=test@example.com commit -qm $round
        done; git gc -q; git fsck --strict; diff -r ../../tree 1/tree";
    let mut bash = fixture.command("bash");
    bash.env("ROUNDS", testkit::rounds(2).to_string());
    let mut workload = bash.args(["-eo", "pipefail", "-c", workload]).stdin(Stdio::null()).spawn().unwrap();
    let started = fixture.cluster.path("a/data/1/tree");
    wait_for("the workload", Duration::from_mins(1), || started.metadata()).unwrap();

    // The first node is the leader, and the one that the mount is connected to.
    fixture.cluster.node(1).kill().unwrap();

    assert!(workload.wait().unwrap().success());
    fixture.shell(
        "holdfast policy pause often; for attempt in $(seq 120); do holdfast backup run often && break; sleep 1; done
        holdfast restore --kit kit restored; diff -r a/data restored/data",
    );
}

#[test]
fn unavailable_cluster_gives_eio_and_the_mount_recovers() {
    let Some(mut fixture) = Fixture::new(1, &[]) else { return };
    fixture.mount("a", &["--timeout", "1s"]);
    fixture.shell("echo hello > a/file; sync a/file");
    fixture.cluster.node(1).kill().unwrap();
    fixture.python("\n        fails(errno.EIO, lambda: (os.mkdir('a/directory'), fsync('a')))");
    fixture.cluster.node(1).start().unwrap();
    fixture.cluster.wait_until_ready().unwrap();
    fixture.shell("test $(cat a/file) = hello");
}

#[test]
fn client_that_lost_its_lock_cannot_write() {
    let Some(fixture) = Fixture::configured(1, "[sessions]\nlease_seconds = 3", &["a", "b"]) else {
        return;
    };
    fixture.python(
        "
        def overwrite(file): os.write(file, b'stale')
        def extend(file): os.posix_fallocate(file, 0, 4096)
        def truncate(file): os.ftruncate(file, 0)
        def clone(file): os.copy_file_range(source, file, 1 << 17, 0, 0)
        # A smaller file would be copied by reading and writing.
        write('a/source', os.urandom(1 << 17))
        source = os.open('a/source', os.O_RDONLY)
        # Whether the change itself finds the session expired depends on what the mount has cached, so it is repeated.
        changes = [overwrite, overwrite, overwrite, extend, truncate, clone]
        for number, change in enumerate(changes):
            stale, current = f'a/{number}', f'b/{number}'
            first, second = os.open(stale, os.O_RDWR | os.O_CREAT), os.open(current, os.O_RDWR)
            fcntl.lockf(first, fcntl.LOCK_EX)
            os.fsync(first)
            signal_mount('a', signal.SIGSTOP)
            try:
                fcntl.lockf(second, fcntl.LOCK_EX)
                os.write(second, b'current')
                os.close(second)
            finally:
                signal_mount('a', signal.SIGCONT)
            accepted = []
            fails(errno.EIO, lambda: (change(first), accepted.append(change), os.fsync(first)))
            fails(errno.EIO, fcntl.lockf, first, fcntl.LOCK_EX)
            fails(errno.EIO, os.ftruncate, first, 3)
            if overwrite in accepted:
                copies = [name for name in os.listdir('b') if name.startswith(f'{number}.conflict-')]
                assert any(read('b/' + copy).startswith(b'stale') for copy in copies), copies
            # The lock may protect any file, and the children of its holder.
            touch = lambda **how: subprocess.run(['touch', 'a/source'], **how).returncode
            if number == 0:
                assert touch() != 0 and touch(start_new_session=True) == 0
            fails(errno.EIO, os.close, first)
            with open(stale, 'ab') as reopened:
                reopened.write(b'!')
            assert read(stale) == b'current!', (number, read(stale)[:20])
        ",
    );
}

#[test]
fn expired_session_keeps_its_changes_and_reclaims_its_locks() {
    let Some(mut fixture) = Fixture::configured(1, "[sessions]\nlease_seconds = 3", &[]) else { return };
    // Nothing may recall the lease of the root, because its release would wait for the log.
    fixture.shell("holdfast fs mkdir /d /locks");
    fixture.mount("a", &[]);
    fixture.mount("b", &[]);
    fixture.python(
        "
        data = random.randbytes(6000)
        locked, waiting = os.open('a/locks/f', os.O_RDWR | os.O_CREAT), os.open('b/locks/f', os.O_RDWR)
        fcntl.lockf(locked, fcntl.LOCK_EX)
        os.mkdir('a/d/own')
        write('a/d/own/part', data)
        fsync('a/d/own')
        def rest():
            os.mkdir('a/d/own/new')
            for name in 'xyz':
                write('a/d/own/new/' + name, data)
        leave_unsent('a', lambda: os.rename('a/d/own/part', 'a/d/own/whole'), rest)
        try:
            # Taking the lock would contest the changes.
            while True:
                try:
                    os.lockf(waiting, os.F_TEST, 0)
                    break
                except (BlockingIOError, PermissionError):
                    time.sleep(0.1)
        finally:
            signal_mount('a', signal.SIGCONT)
        fsync('a')
        fails(errno.EAGAIN, fcntl.lockf, waiting, fcntl.LOCK_EX | fcntl.LOCK_NB)
        write('a/d/own/later', data)
        fsync('a')
        assert sorted(os.listdir('b/d/own')) == ['later', 'new', 'whole']
        assert all(read('b/d/own/' + name) == data for name in ['later', 'whole', 'new/x', 'new/y', 'new/z'])
        assert not os.path.exists('a.rescue')
        ",
    );
}

#[test]
fn locks_of_a_dead_client_are_released_and_those_of_an_idle_one_are_not() {
    let Some(fixture) = Fixture::new(1, &["a", "b", "c"]) else { return };
    fixture.python(
        "
        def locked(path, flags=0):
            file = os.open(path, os.O_RDWR | os.O_CREAT)
            fcntl.flock(file, fcntl.LOCK_EX | flags)
            os.fsync(file)
        locked('a/idle')
        locked('b/dead')
        os.kill(int(os.environ['PID_b']), signal.SIGKILL)
        locked('c/dead')
        fails(errno.EAGAIN, locked, 'c/idle', fcntl.LOCK_NB)
        ",
    );
}

#[test]
fn sigterm_commits_buffered_writes_and_unmounts() {
    let Some(mut fixture) = Fixture::new(1, &["a"]) else { return };
    let mut file = std::fs::File::create(fixture.cluster.path("a/file")).unwrap();
    std::io::Write::write_all(&mut file, b"buffered").unwrap();
    let mount = &mut fixture.mounts[0].1;
    rustix::process::kill_process(rustix::process::Pid::from_child(mount), rustix::process::Signal::TERM).unwrap();
    assert!(mount.wait().unwrap().success());
    fixture.shell("fails mountpoint a; test $(holdfast fs cat /file) = buffered");

    // Not even a second signal ends a mount before it has written its rescue directory.
    fixture.mount("b", &["--sync", "--timeout", "1s"]);
    let node = fixture.cluster.node(1).pid().unwrap();
    fixture.python(&format!(
        "
        write('b.rescue', b'not a directory')
        file = os.open('b/other', os.O_WRONLY | os.O_CREAT)
        os.write(file, b'accepted')
        os.kill({node}, signal.SIGKILL)
        fails(errno.EIO, os.close, file)
        signal_mount('b', signal.SIGTERM)
        signal_mount('b', signal.SIGINT)
        eventually(lambda: (os.getcwd() + '/b ').encode() not in read('/proc/self/mounts'))
        os.unlink('b.rescue')
        saved = lambda: filter(os.path.isfile, glob.glob('b.rescue/**', recursive=True))
        eventually(lambda: b'accepted' in map(read, saved()))
        "
    ));
    assert!(!fixture.mounts[1].1.wait().unwrap().success());
}

#[test]
fn signals_keep_mapped_pages_and_spare_the_next_mount_and_one_under_nohup() {
    let Some(fixture) = Fixture::new(1, &["a"]) else { return };
    fixture.python(
        "
        write('a/mapped', b'old')
        fsync('a/mapped')
        mapping = mmap.mmap(os.open('a/mapped', os.O_RDWR), 0)
        shell('umount --internal-only --lazy a')
        second = subprocess.Popen(['nohup', 'holdfast', 'mount', '--rescue-dir', 'a.rescue', 'a'], stdout=subprocess.PIPE)
        try:
            assert second.stdout.readline().startswith(b'mounted ')
            second.send_signal(signal.SIGHUP)
            # A child would write the page back when it closes the file, so none starts after this.
            mapping[:] = b'new'
            signal_mount('a', signal.SIGTERM)
            eventually(lambda: b'(zombie)' in read('/proc/' + os.environ['PID_a'] + '/status'))
            assert os.path.ismount('a')
            assert read('a/mapped') == b'new'
        finally:
            second.terminate()
            second.wait()
        ",
    );
}

#[test]
fn mount_ends_if_it_is_killed_while_the_kernel_writes_mapped_pages() {
    let Some(fixture) = Fixture::new(1, &["a"]) else { return };
    fixture.python(
        "
        file = os.open('a/mapped', os.O_RDWR | os.O_CREAT)
        os.ftruncate(file, 64 << 20)
        mapping = mmap.mmap(file, 0)
        mapping[:] = bytes(64 << 20)
        def states():
            found = []
            for path in glob.glob('/proc/' + os.environ['PID_a'] + '/task/*/stat'):
                try:
                    found.append(read(path).rsplit(b')', 1)[1].split()[0])
                except (OSError, IndexError):
                    pass
            return found
        signal_mount('a', signal.SIGTERM)
        eventually(lambda: (os.getcwd() + '/a ').encode() not in read('/proc/self/mounts'))
        eventually(lambda: {b'D', b'Z'} & set(states()))
        signal_mount('a', signal.SIGKILL)
        eventually(lambda: states() == [b'Z'])
        ",
    );
}

#[test]
fn a_site_on_the_clusters_own_mount_refuses_backups() {
    let Some(fixture) = Fixture::new(1, &["m"]) else { return };
    fixture.shell(
        "mkdir m/data m/site
         export HOLDFAST_PASSPHRASE='correct horse battery staple'
         holdfast site add own file://$PWD/m/site
         holdfast repo kit own --output kit
         holdfast policy create p /data --site own
         fails holdfast backup run p 2>error
         grep 'already holds the original' error",
    );
}

#[test]
fn mount_outlives_the_only_node_that_it_knew() {
    let Some(mut fixture) = Fixture::unformed(2, "") else { return };
    fixture.shell(
        "holdfast --socket n1/admin.sock cluster init --bootstrap-expect 1
        holdfast --socket n1/admin.sock cluster status --wait; holdfast pool set default --replicas 1",
    );
    fixture.mount("a", &[]);
    // Only the mount uses the context from here on, and records in it what it has learned.
    fixture.shell(
        "head -c 100000 /dev/urandom | tee data > a/before
        holdfast --socket n2/admin.sock cluster join $(holdfast --socket n1/admin.sock cluster token)
        timeout 120 sh -c 'until holdfast --json context list | grep -q \":[0-9]*.,.*:[0-9]*.]\"; do sleep 0.2; done'
        holdfast --socket n2/admin.sock node remove n1",
    );
    fixture.cluster.node(1).kill().unwrap();
    fixture.shell("cp a/before a/after; holdfast --socket n2/admin.sock fs cat /after | cmp - data");
}

#[test]
fn blocked_calls_can_be_interrupted() {
    let Some(mut fixture) = Fixture::new(1, &["a"]) else { return };
    // The mount cannot see the processes that use it, and they are the only ones to receive a signal.
    fixture.shell(
        "mkdir hidden; unshare --pid --fork --kill-child holdfast mount hidden > mounted &
        trap 'umount -l hidden' EXIT
        until grep -q mounted mounted; do sleep 0.1; done
        exec 3> a/lock; flock 3
        status=0; flock -w 1 hidden/lock true 3>&- || status=$?; test $status = 1",
    );
    fixture.cluster.node(1).kill().unwrap();
    // Without interruption, each call takes the mount's timeout of two minutes, and `timeout` kills the script.
    fixture.shell(
        "for call in 'df a' 'cat a/missing' 'mkdir a/new'; do
            status=0; timeout -s KILL 100 sh -c \"timeout --foreground 1 $call\" || status=$?; test $status != 137
        done",
    );
}

#[test]
fn only_a_fatal_signal_ends_a_call_while_the_node_is_paused() {
    let Some(mut fixture) = Fixture::new(1, &["a"]) else { return };
    let node = fixture.cluster.node(1).pid().unwrap();
    fixture.python(&format!(
        "
        def start_timer():
            signal.signal(signal.SIGALRM, lambda *_: None)
            signal.setitimer(signal.ITIMER_REAL, 0.1, 0.1)
        def kill_child_and_resume():
            try:
                # The mount takes up to seven seconds to consider the cluster unreachable.
                time.sleep(7)
                os.kill(child, signal.SIGTERM)
                assert os.waitpid(child, 0)[1] == signal.SIGTERM
            finally:
                os.kill({node}, signal.SIGCONT)
        def sync():
            start_timer()
            os.write(file, b'data')
            os.fsync(file)
            signal.setitimer(signal.ITIMER_REAL, 0)
        def wait_for_pause():
            eventually(lambda: b'(stopped)' in read('/proc/{node}/status'))
        if (child := os.fork()) == 0:
            try:
                wait_for_pause()
                # The kernel tells the mount only of the timer's signal, not of the fatal one that follows.
                start_timer()
                os.statvfs('a')
            finally:
                os._exit(1)
        file = os.open('a/file', os.O_WRONLY | os.O_CREAT)
        os.fsync(file)
        os.kill({node}, signal.SIGSTOP)
        wait_for_pause()
        from concurrent.futures import ThreadPoolExecutor
        with ThreadPoolExecutor() as pool:
            resumed = pool.submit(kill_child_and_resume)
            sync()
            resumed.result()
        assert shell('holdfast fs cat /file') == b'data'
        "
    ));
}

#[test]
fn file_that_lost_its_data_replaces_no_other() {
    let Some(mut fixture) = Fixture::new(1, &["a", "b"]) else { return };
    fixture.shell("head -c 10470000 /dev/urandom > filler");
    // The small write is rescued from the change log, which stops its mount. The large one fails at `close`.
    let script = "
        for mount, size in ('a', 30_000), ('b', 2_000_000):
            top = f'{mount}/{size}'
            shell(f'holdfast fs mkdir /{size} /{size}/stage /{size}/final /{size}/other')
            shell(f'holdfast quota set /{size} --bytes 10MiB; echo good | holdfast fs put - /{size}/final/file')
            eventually(lambda: b'counting' not in shell('holdfast quota list'))
            other = subprocess.Popen(f'read go; holdfast fs put filler /{size}/other/filler', shell=True, stdin=subprocess.PIPE)
            os.stat(f'{top}/final/file')
            file = os.open(f'{top}/stage/file', os.O_WRONLY | os.O_CREAT)
            fsync(top)
            os.write(file, bytes(size))
            if mount == 'a':
                leave_unsent(mount, lambda: os.close(file), lambda: None)
            else:
                signal_mount(mount, signal.SIGSTOP)
            try:
                other.communicate(b'go')
            finally:
                signal_mount(mount, signal.SIGCONT)
            if mount == 'b':
                fails(errno.EDQUOT, os.close, file)
            # A lookup that precedes the first rename may be what finds the loss.
            for code in [(errno.EDQUOT, errno.EROFS), errno.EROFS] if mount == 'a' else [errno.EDQUOT]:
                fails(code, os.rename, f'{top}/stage/file', f'{top}/final/file')
                fails(errno.EDQUOT, fsync, top)
            assert read(f'{top}/final/file').strip() == b'good'
        assert read(rescued('a', '30000/stage/file')) == bytes(30_000)
        ";
    fixture.python(script);
    fixture.shell("umount a b");
    assert!(fixture.mounts.iter_mut().all(|(_, mount)| !mount.wait().unwrap().success()));
    fixture.shell("holdfast status > status || true; grep /30000/stage/file status");
}

#[test]
fn files_can_be_removed_and_locked_while_metadata_space_is_low() {
    const ENOUGH: &str = "[metadata]\nreserve_mib = 1\n";
    let Some(mut fixture) = Fixture::configured(1, ENOUGH, &[]) else { return };
    fixture.shell("head -c 100000 /dev/urandom | holdfast fs put - /file");
    let node = fixture.cluster.node(1);
    node.kill().unwrap();
    let path = node.dir().join("holdfastd.toml");
    let configuration = std::fs::read_to_string(&path).unwrap();
    std::fs::write(&path, configuration.replace(ENOUGH, "[metadata]\nreserve_mib = 1000000000\n")).unwrap();
    node.start().unwrap();
    fixture.cluster.wait_until_ready().unwrap();
    fixture.mount("a", &[]);
    fixture.python(
        "
        eventually(lambda: subprocess.run('holdfast fs mkdir /$$', shell=True).returncode != 0)
        file = os.open('a/file', os.O_RDWR)
        fails(errno.ENOSPC, os.mkdir, 'a/directory')
        fails(errno.ENOSPC, os.link, 'a/file', 'a/link')
        fcntl.flock(file, fcntl.LOCK_EX)
        os.unlink('a/file')
        fsync('a')
        assert len(os.read(file, 200_000)) == 100_000 and not os.path.exists('a/file')
        ",
    );
}
