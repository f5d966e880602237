//! A mount whose uploads are limited to 2 Mbit/s.

use super::Fixture;

/// Relays `slow.sock` to the node, and counts the bytes that it has uploaded.
const LINK: &str = "
        import socket
        RATE = 250_000
        uploaded = 0
        def relay(source, target, is_upload):
            global uploaded
            try:
                while data := source.recv(8192):
                    if is_upload:
                        time.sleep(len(data) / RATE)
                        uploaded += len(data)
                    target.sendall(data)
            except OSError:
                pass
        def accept(listener):
            while True:
                client, node = listener.accept()[0], socket.socket(socket.AF_UNIX)
                node.connect('n1/admin.sock')
                for ends in (client, node, True), (node, client, False):
                    threading.Thread(target=relay, args=ends, daemon=True).start()
        listener = socket.socket(socket.AF_UNIX)
        listener.bind('slow.sock')
        listener.listen()
        threading.Thread(target=accept, args=[listener], daemon=True).start()";

#[test]
fn log_stays_short_and_one_signal_does_not_abort_the_final_flush() {
    let Some(fixture) = Fixture::new(1, &[]) else { return };
    fixture.python(&format!(
        "{LINK}
        os.mkdir('a')
        mount = subprocess.Popen(['holdfast', '--socket', 'slow.sock', 'mount', 'a'], stdout=subprocess.PIPE)
        files = dict()
        def copy(directory, count):
            os.mkdir('a' + directory)
            for number in range(count):
                path = directory + '/' + str(number)
                files[path] = random.randbytes(50_000)
                write('a' + path, files[path])
                backlog = 50_000 * len(files) - uploaded
                assert backlog < 4 * RATE, backlog
        try:
            assert mount.stdout.readline().startswith(b'mounted ')
            copy('/listed', 32)
            assert len(shell('holdfast --json fs ls /listed').splitlines()) == 32
            assert metric('namespace_lease_revocations_total') == 0

            copy('/last', 6)
            # As systemd does it. Without `-c`, `umount` would first wait for the log in `statfs`.
            shell('umount -c -i $PWD/a')
            mount.terminate()
            assert mount.wait() == 0
        finally:
            mount.kill()
            subprocess.run(['umount', '-c', '-i', '-l', os.path.abspath('a')], stderr=subprocess.DEVNULL)
        for path in list(files)[-8:]:
            assert shell('holdfast fs cat ' + path) == files[path], path
        "
    ));
}
