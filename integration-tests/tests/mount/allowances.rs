//! A limit is reported by the call that exceeds it, and costs nothing that the mount has accepted.

use super::Fixture;

/// Definitions that the other scripts use.
const DEFINITIONS: &str = "
        def fill(top, make, code):
            # Returns the number of files that were made before the limit was reported.
            for number in range(1_000_000):
                try:
                    make(f'{top}/{number}')
                except OSError as error:
                    assert error.errno == code, error
                    return number
        def sizes(top, count):
            return {os.stat(f'{top}/{number}').st_size for number in range(count)}
        def limit(path, size):
            shell(f'holdfast quota set {path} --bytes {size}')
            eventually(lambda: b'counting' not in shell('holdfast quota list'))
        data = os.urandom(100_000)
        ";

/// Fills quotas with writes, a moved file and clones.
const FILL_QUOTAS: &str = "
        # A quota on a directory that another client has listed is exact.
        os.mkdir('a/q'); shell('holdfast fs ls /q'); limit('/q', '1MiB')
        assert fill('a/q', lambda path: write(path, data), errno.EDQUOT) == 10
        assert sizes('a/q', 10) == {len(data)}

        # A new file that is moved while it is open gets the quota of its new directory.
        os.mkdir('a/from'); shell('holdfast fs ls /from')
        moved = os.open('a/from/moved', os.O_WRONLY | os.O_CREAT)
        os.rename('a/from/moved', 'a/q/moved')
        fails(errno.EDQUOT, os.write, moved, data)
        os.close(moved)

        # Clones do not take the room of logged writes, and get the room that those leave.
        os.mkdir('a/c'); os.mkdir('a/other'); write('a/source', os.urandom(2 << 20)); limit('/c', '7MiB')
        def clone(path):
            write(path + '.small', data)
            write('a/other/' + os.path.basename(path), data)
            with open('a/source', 'rb') as source, open(path, 'wb') as target:
                while os.copy_file_range(source.fileno(), target.fileno(), 1 << 30):
                    pass
        assert fill('a/c', clone, errno.EDQUOT) == 3
        assert sizes('a/c', 3) == {2 << 20} and sizes('a/other', 4) == {len(data)}
        ";

/// Sets a quota, and makes exports read-only, while mounts are writing.
const RESTRICT_BUSY_MOUNTS: &str = "
        # Restrictions under a busy mount.
        for mount, top, command, code in [
            ('a', 'busy', 'quota set /busy --bytes 1KiB', errno.EDQUOT),
            ('nas', 'home/busy', 'export update home --read-only', errno.EROFS),
        ]:
            os.mkdir(f'{mount}/busy')
            def restrict():
                eventually(lambda: os.path.exists(f'{mount}/busy/20'))
                shell('holdfast ' + command)
            count, _ = in_parallel(lambda: fill(f'{mount}/busy', lambda path: write(path, data[:2000]), code), restrict)
            fsync(mount)
            assert count >= 20 and sizes(f'a/{top}', count) == {2000}

        # A buffer that is too large for the log. The child starts first, because closing its copy would flush the file.
        admin = subprocess.Popen('read go; holdfast export update work --read-only', shell=True, stdin=subprocess.PIPE)
        os.mkdir('work/own')
        large = os.open('work/own/large', os.O_WRONLY | os.O_CREAT)
        os.write(large, data * 20)
        admin.communicate(b'go')
        assert admin.returncode == 0
        os.close(large)
        assert read('a/work/own/large') == data * 20
        ";

/// Takes so many locks that they are no longer logged.
const TAKE_MANY_LOCKS: &str = "
        # Well below the session's limit, locks become synchronous, so that the caller gets a refusal.
        os.mkdir('a/locks')
        files = [os.open(f'a/locks/{number}', os.O_RDWR | os.O_CREAT) for number in range(513)]
        def lock(file):
            for offset in range(32):
                fcntl.lockf(file, fcntl.LOCK_EX, 1, 2 * offset)
        for file in files[1:]:
            lock(file)
        fsync('a')
        before = metric('raft_proposed_entries_total')
        lock(files[0])
        assert metric('raft_proposed_entries_total') - before >= 32
        ";

#[test]
fn limits_cost_no_accepted_change() {
    let Some(mut fixture) = Fixture::new(1, &["a"]) else { return };
    fixture.shell(
        "holdfast fs mkdir /home; holdfast export create home /home --no-root-squash
        holdfast user create laptop --role client --export home
        holdfast fs mkdir /work; holdfast export create work /work --no-root-squash
        holdfast user create desktop --role client --export work",
    );
    fixture.mount("nas", &["--context", "laptop", "--export", "home"]);
    fixture.mount("work", &["--context", "desktop", "--export", "work"]);
    fixture.python(&[DEFINITIONS, FILL_QUOTAS, RESTRICT_BUSY_MOUNTS, TAKE_MANY_LOCKS].concat());
}
