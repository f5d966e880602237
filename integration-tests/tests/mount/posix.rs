//! File system semantics on a single mount.

use super::Fixture;

#[test]
fn rsync_round_trips_every_file_type() {
    let Some(fixture) = Fixture::new(1, &["a", "b"]) else { return };
    fixture.shell(
        "mkdir -p tree/sub/many; cd tree
        # More than a write buffer of 8 MiB.
        head -c 9000000 /dev/urandom > large; echo small > small; touch empty; truncate -s 20M sparse; echo end >> sparse
        (cd sub/many; seq 50 | xargs touch)
        ln small sub/link; ln -s ../small sub/symlink; mkfifo fifo; mknod device c 300 70000
        chown 1234:99 small; chmod 4751 small; touch -d '1969-07-20 20:17:40.5' empty
        setfacl -m u:1234:rw large; setfacl -dm g:99:rx sub
        python3 -c 'import os, sys; os.setxattr(*map(os.fsencode, sys.argv[1:]))' large user.tag value
        cd ..; rsync -aHAXS tree a/
        test -z $(rsync -aHAXnic --delete tree/ b/tree/ | tee /dev/stderr)
        test $(stat -c %y tree/empty b/tree/empty | uniq | wc -l) = 1
        holdfast fs cat /tree/large | cmp - tree/large
        rm -r a/tree; test -z $(ls -A a)",
    );
}

#[test]
fn random_operations_match_a_model() {
    let Some(fixture) = Fixture::new(1, &["a", "b"]) else { return };
    fixture.python(
        "
        model, file = bytearray(), os.open('a/file', os.O_RDWR | os.O_CREAT)
        def store(offset, data):
            model.extend(bytes(max(0, offset - len(model))))
            model[offset:offset + len(data)] = data
        for step in range(200):
            offset, length = random.randrange(3_000_000), random.randrange(1, random.choice([100, 9000, 700_000]))
            operation = random.choice('wwwrrtmhc')
            if operation == 'w':
                data = random.randbytes(length)
                assert os.pwrite(file, data, offset) == length
                store(offset, data)
            elif operation == 'r':
                os.posix_fadvise(file, 0, 0, os.POSIX_FADV_DONTNEED)
                assert os.pread(file, length, offset) == model[offset:offset + length], step
            elif operation == 't':
                os.ftruncate(file, offset)
                store(offset, b'')
                del model[offset:]
            elif operation == 'm' and offset + length <= len(model):
                with mmap.mmap(file, 0) as mapping:
                    mapping[offset:offset + length] = model[offset:offset + length] = random.randbytes(length)
            elif operation == 'h' and offset + length <= len(model):
                subprocess.run(['fallocate', '-p', '-o', str(offset), '-l', str(length), 'a/file'], check=True)
                store(offset, bytes(length))
            elif operation == 'c':
                os.fsync(file)
                assert read('b/file') == model, step
            assert os.fstat(file).st_size == len(model), step
        ",
    );
}

#[test]
fn mapped_pages_are_data_before_the_kernel_has_written_them() {
    let Some(fixture) = Fixture::new(1, &["a"]) else { return };
    // It asks as `tar --sparse` does. A child would write the pages back when it closes the file.
    fixture.python(
        "
        file = os.open('a/thin', os.O_RDWR | os.O_CREAT)
        os.ftruncate(file, 10_000_000)
        mapping = mmap.mmap(file, 0)
        fsync('a/thin')
        assert os.stat('a/thin').st_blocks == 0
        mapping[5_000_000] = 1
        reader = os.open('a/thin', os.O_RDONLY)
        assert os.fstat(reader).st_blocks > 0
        mapping[1_000_000] = 1
        assert 0 < os.lseek(reader, 0, os.SEEK_DATA) <= 1_000_000
        ",
    );
}

#[test]
fn listing_spans_pages_while_entries_are_removed() {
    let Some(fixture) = Fixture::new(1, &["a"]) else { return };
    fixture.shell("mkdir many; (cd many; seq 1200 | xargs touch); holdfast fs put -r many /many");
    fixture.python(
        "
        seen = []
        for entry in os.scandir('a/many'):
            seen.append(int(entry.name))
            if len(seen) % 50 == 0:
                os.unlink(entry.path)
        assert sorted(seen) == list(range(1, 1201))
        ",
    );
}

#[test]
fn permissions_and_acls_are_enforced() {
    let Some(fixture) = Fixture::new(1, &["a"]) else { return };
    fixture.shell(
        "as() { setpriv --reuid $1 --regid $1 --clear-groups ${@:2}; }
        cd a; echo secret > file; chmod 600 file
        fails as 1234 cat file; fails as 1234 touch new
        setfacl -m u:1234:r file; as 1234 cat file; test $(stat -c %a file) = 640
        chmod 600 file; fails as 1234 cat file
        mkdir shared; chgrp 99 shared; chmod 2777 shared; setfacl -dm u:1235:rwx shared
        (umask 077; as 1234 mkdir shared/sub); as 1235 touch shared/sub/file
        test $(stat -c %u:%g:%a shared/sub) = 1234:99:2777",
    );
}

#[test]
fn snapshots_are_browsable_hidden_and_read_only() {
    let Some(fixture) = Fixture::new(1, &["a"]) else { return };
    fixture.shell(
        "cd a; mkdir docs; head -c 300000 /dev/urandom | tee ../original > docs/report
        holdfast snapshot create monday; holdfast snapshot create backup-daily-1-job-1; fails holdfast snapshot create a/b
        echo changed > docs/report; mkdir later
        test $(ls -A docs) = report; test $(ls docs/.snapshot) = monday; test -z $(ls later/.snapshot)
        cmp .snapshot/monday/docs/report ../original
        fails touch docs/.snapshot/monday/new; fails rm docs/.snapshot/monday/report
        cp docs/.snapshot/monday/report docs/report; cmp docs/report ../original",
    );
}

#[test]
fn copy_file_range_shares_blocks() {
    let Some(fixture) = Fixture::new(1, &["a"]) else { return };
    fixture.python(
        "
        def stored():
            status = subprocess.check_output(['holdfast', 'cluster', 'status', '--json'])
            return json.loads(status)['nodes'][0]['block_bytes']
        data = random.randbytes(8_000_001)
        with open('a/source', 'wb') as file:
            file.write(data)
        fsync('a/source')
        before = stored()
        source, target = os.open('a/source', os.O_RDONLY), os.open('a/target', os.O_WRONLY | os.O_CREAT)
        assert os.copy_file_range(source, target, 1 << 40) == len(data)
        os.close(target)
        assert read('a/target') == data
        assert before >= len(data) and stored() - before < 100_000
        ",
    );
}

#[test]
fn thin_image_looks_thin_to_du_cp_and_tar() {
    let Some(fixture) = Fixture::new(1, &["a", "b"]) else { return };
    fixture.python(
        "
        PIECE, PIECES = 1 << 16, 100
        def allocated(path):
            return os.stat(path).st_blocks * 512
        image = os.open('a/image', os.O_RDWR | os.O_CREAT)
        os.ftruncate(image, 1 << 40)
        data = random.randbytes(PIECE)
        for number in range(PIECES):
            os.pwrite(image, data, number << 33)
        os.fsync(image)
        assert allocated('a/image') == allocated('b/image') == PIECES * PIECE, os.stat('a/image')
        assert os.lseek(image, PIECE, os.SEEK_DATA) == 1 << 33 and os.lseek(image, 0, os.SEEK_HOLE) == PIECE
        shell('cp --reflink=never b/image copy; tar -C b -Scf image.tar image')
        assert max(allocated('copy'), os.stat('image.tar').st_size) < 2 * PIECES * PIECE
        assert os.pread(os.open('copy', os.O_RDONLY), PIECE, 99 << 33) == data
        shell('fallocate --punch-hole --length 400G a/image; fallocate --zero-range --offset 400G --length 8G a/image')
        assert allocated('a/image') == 49 * PIECE, os.stat('a/image')
        ",
    );
}

#[test]
fn queued_direct_io_is_submitted_without_waiting() {
    let Some(fixture) = Fixture::new(1, &["a"]) else { return };
    fixture.python(
        "
        import platform
        SETUP, SUBMIT, EVENTS = {'x86_64': (206, 209, 208)}.get(platform.machine(), (0, 2, 4))
        READ, WRITE, PAGE = 0, 1, 4096
        def call(*arguments):
            return ctypes.CDLL(None).syscall(*map(ctypes.c_long, arguments))
        context = ctypes.c_ulong()
        assert call(SETUP, 16, ctypes.addressof(context)) == 0
        def run(file, memory, requests, before_completion=lambda: None):
            base = ctypes.addressof(ctypes.c_char.from_buffer(memory))
            blocks = [ctypes.create_string_buffer(struct.pack('QIIHhIQQqQII', 0, 0, 0, code, 0, file, base + at, length, at, 0, 0, 0))
                for code, at, length in requests]
            pointers = (ctypes.c_void_p * len(blocks))(*map(ctypes.addressof, blocks))
            assert call(SUBMIT, context.value, len(blocks), ctypes.addressof(pointers)) == len(blocks)
            before_completion()
            events = (ctypes.c_long * (4 * len(blocks)))()
            assert call(EVENTS, context.value, len(blocks), len(blocks), ctypes.addressof(events), 0) == len(blocks)
            assert sorted(events[2::4]) == sorted(length for _, _, length in requests), events[:]

        old, new = random.randbytes(8 * PAGE), random.randbytes(8 * PAGE)
        write('a/image', old)
        image = os.open('a/image', os.O_RDWR | os.O_DIRECT)
        memory = mmap.mmap(-1, len(new))
        memory.write(new)
        run(image, memory, [(WRITE, 0, PAGE)])
        # Before Linux 6.6, a read first waits for the file's attributes.
        reads = 4 if tuple(map(int, platform.release().split('.')[:2])) >= (6, 6) else 0
        requests = [(WRITE if page < 4 else READ, page * PAGE, PAGE) for page in range(4 + reads)]
        signal_mount('a', signal.SIGSTOP)
        rescue = threading.Timer(20, signal_mount, ('a', signal.SIGCONT))
        rescue.start()
        def resume():
            assert b'State:\\tT' in read('/proc/' + os.environ['PID_a'] + '/status'), 'io_submit has waited for the mount'
            rescue.cancel()
            signal_mount('a', signal.SIGCONT)
        run(image, memory, requests, resume)
        expected = new[:4 * PAGE] + old[4 * PAGE:]
        assert read('a/image') == expected and memory[:(4 + reads) * PAGE] == expected[:(4 + reads) * PAGE]

        # The kernel sends the parts of this append at once.
        long = mmap.mmap(-1, 24 << 20)
        long.write(random.randbytes(len(long)))
        log = os.open('a/log', os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_DIRECT)
        run(log, long, [(WRITE, 0, len(long))])
        os.close(log)
        assert read('a/log') == long[:]
        ",
    );
}

#[test]
fn fstab_helper_mounts_in_the_background() {
    let Some(fixture) = Fixture::new(1, &[]) else { return };
    let helper = std::path::absolute("../packaging/mount.holdfast").unwrap();
    fixture.shell(&format!(
        "echo hello | holdfast fs put - /file; fails {0} - missing
        mkdir m; {0} - m -o ro,_netdev; trap 'umount m' EXIT
        test $(cat m/file) = hello; fails touch m/file
        lock=/run/holdfast-mounts/$(mountpoint --fs-devno m); exec 5< $lock; fails flock --nonblock 5
        trap - EXIT; {1} $PWD/m; fails mountpoint m; flock --wait 60 5",
        helper.display(),
        helper.with_file_name("umount.fuse.holdfast").display()
    ));
}

#[test]
fn holes_and_reads_are_accounted_for() {
    let Some(fixture) = Fixture::new(1, &["a"]) else { return };
    fixture.shell(
        "cd a; truncate -s 1G sparse; head -c 1M /dev/urandom >> sparse; echo unread > unread
        test $(stat -c %b sparse) = 2048; test $(du -k sparse | cut -f1) = 1024
        holdfast snapshot create before
        tail -c 10 sparse > /dev/null
        timeout 60 sh -c 'until holdfast --json fs stat /sparse | grep -q last_read; do sleep 0.2; done'
        test -z $(holdfast --json fs stat /unread | grep last_read)
        holdfast snapshot create after; test -z $(holdfast snapshot diff before after)",
    );
}

#[test]
fn snapshot_diff_lists_changes_by_path() {
    let Some(fixture) = Fixture::new(1, &["a"]) else { return };
    fixture.shell(
        r"cd a; mkdir -p d/old; touch d/{same,gone,moved,edited,both,mode} d/old/inner; echo 1 > d/both
        holdfast snapshot create one
        rm d/gone; mv d/moved moved; mv d/old d/new; echo more >> d/edited; chmod 600 d/mode; touch $'d/new\nline'
        cp -p d/both ../time; echo 2 > d/both; touch -r ../time d/both; mv d/both d/both2; ln d/same d/link
        holdfast snapshot create two
        diff <(holdfast snapshot diff one two | LC_ALL=C sort) <(printf '%s\n' '+ /d/link' '+ /d/new\nline' '- /d/gone' \
            'M /' 'M /d' 'M /d/both2' 'M /d/edited' 'M /d/mode' 'R /d/both -> /d/both2' 'R /d/moved -> /moved' \
            'R /d/old -> /d/new')
        holdfast snapshot diff two one | grep -x '+ /d/gone'
        fails holdfast snapshot diff one three",
    );
}

#[test]
fn synchronous_mount_unpacks_with_two_commits_per_file() {
    const FILES: u64 = 100;
    let Some(mut fixture) = Fixture::new(1, &["b"]) else { return };
    fixture.mount("a", &["--sync"]);
    fixture.shell(
        "mkdir tree; for n in $(seq 100); do head -c $((n * 80)) /dev/urandom > tree/$n; done
        chmod 754 tree/*; touch -d 2001-02-03 tree/*; tar -cf tree.tar tree",
    );
    let entries =
        |fixture: &mut Fixture| fixture.cluster.node(1).metric("holdfast_raft_proposed_entries_total").unwrap();
    let before = entries(&mut fixture);
    fixture.shell("tar -xpf tree.tar -C a");
    let commits = entries(&mut fixture) - before;
    // The margin covers the directory, batched closes and the cluster's own ticks. Without batching it is six per file.
    assert!((2 * FILES..3 * FILES).contains(&commits), "{commits}");
    fixture.shell("tar -df tree.tar -C b");
}

#[test]
fn removed_inode_works_while_it_is_in_use() {
    let Some(fixture) = Fixture::new(1, &["a", "b"]) else { return };
    fixture.python(
        "
        for remover in 'ab':
            os.mkfifo('a/pipe')
            os.mkdir('a/directory')
            write('a/small', b'small')
            pipe = os.open('a/pipe', os.O_RDWR)
            directory = os.open('a/directory', os.O_RDONLY)
            small = os.open('a/small', os.O_RDONLY)
            shell(f'rm -r {remover}/pipe {remover}/directory {remover}/small')
            for file in pipe, directory, small:
                eventually(lambda: os.fstat(file).st_nlink == 0)
            subprocess.run(['cat'], input=b'data', stdout=pipe, check=True)
            os.fchmod(pipe, 0o600)
            assert os.fstat(pipe).st_mode & 0o777 == 0o600
            assert (os.read(pipe, 10), os.listdir(directory), os.read(small, 10)) == (b'data', [], b'small')
        ",
    );
}

#[test]
fn set_id_bits_are_cleared_as_on_a_local_file_system() {
    let Some(fixture) = Fixture::new(1, &["a"]) else { return };
    fixture.shell(
        "cd a; as() { setpriv --reuid 1234 --regid 1234 --groups $1 sh -c \"$2\"; }
        mode() { test $(stat -c %a file) = $1; holdfast fs ls -l /file | grep -- ^$2; }
        for change in 'echo more >> file' 'echo x | dd of=file conv=notrunc' 'truncate -s 1 file' 'fallocate -l 9000 file'; do
            echo program > file; chmod 6777 file
            sh -c \"$change\"; mode 6777 -rwsrwsrwx
            as 99 \"$change\"; mode 777 -rwxrwxrwx
            chgrp 99 file; chmod 2666 file
            as 99 \"$change\"; mode 2666 -rw-rwSrw-
            as 98 \"$change\"; mode 666 -rw-rw-rw-
        done
        chown 1234:99 file; chmod 2755 file
        as 99 'setfacl -m u:1:r file'; mode 2755 -rwxr-sr-x
        as 98 'setfacl -m u:2:r file'; mode 755 -rwxr-xr-x",
    );
    fixture.shell(
        "mkdir a/leased; cd a/leased; echo program > file; chmod 6777 file; stat file
        setpriv --reuid 1234 --regid 1234 --clear-groups sh -c 'echo more >> file; test $(stat -c %a file) = 777'",
    );
}

#[test]
fn locks_of_an_open_file_description_end_with_it() {
    let Some(fixture) = Fixture::new(1, &["a", "b"]) else { return };
    fixture.python(
        "
        request = struct.pack('hhqqi4x', fcntl.F_WRLCK, 0, 0, 0, 0)
        def conflict(file):
            return struct.unpack('hhqqi4x', fcntl.fcntl(file, fcntl.F_OFD_GETLK, request))[0]
        other = os.open('a/file', os.O_RDWR | os.O_CREAT)
        for round in range(20):
            if round == 10:
                write('b/file', b'this ends the lease')
            file = os.open('a/file', os.O_RDWR)
            fcntl.fcntl(file, fcntl.F_OFD_SETLK, request)
            assert conflict(other) == fcntl.F_WRLCK
            # As on a local file system, the two kinds of lock are independent.
            fcntl.flock(other, fcntl.LOCK_EX | fcntl.LOCK_NB)
            os.close(file)
            assert conflict(other) == fcntl.F_UNLCK
        ",
    );
}

#[test]
fn file_handle_opens_an_inode_that_the_kernel_has_not_cached() {
    let Some(fixture) = Fixture::new(1, &["a", "b"]) else { return };
    fixture.python(
        "
        libc = ctypes.CDLL(None, use_errno=True)
        def reopen(path):
            handle = ctypes.create_string_buffer(struct.pack('I', 128), 136)
            assert libc.name_to_handle_at(-100, b'a/' + path, handle, ctypes.byref(ctypes.c_int()), 0) == 0
            file = libc.open_by_handle_at(os.open('b', os.O_RDONLY), handle, os.O_RDONLY)
            assert file >= 0, os.strerror(ctypes.get_errno())
            return file
        os.makedirs('a/one/two')
        write('a/one/two/file', b'data')
        fsync('a')
        assert os.read(reopen(b'one/two/file'), 10) == b'data'
        assert os.listdir(reopen(b'one/two')) == ['file']
        ",
    );
}

#[test]
fn directory_that_is_too_deep_is_refused_at_once() {
    let Some(fixture) = Fixture::new(1, &["a"]) else { return };
    fixture.python(
        "
        directory = os.open('a', os.O_RDONLY)
        try:
            for _ in range(5000):
                os.mkdir('d', dir_fd=directory)
                parent, directory = directory, os.open('d', os.O_RDONLY, dir_fd=directory)
                os.close(parent)
        except OSError as error:
            assert error.filename == 'd', error
        else:
            raise AssertionError('the depth is unlimited')
        fsync('a')
        ",
    );
}
