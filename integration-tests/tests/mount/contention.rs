//! Mounts that get in each other's way.

use super::Fixture;

/// Returns the leases on a path.
const LEASES: &str = "
        def leases(path):
            listed = [json.loads(line) for line in shell('holdfast --json fs leases').splitlines()]
            return [lease for lease in listed if lease['path'] == path]";

#[test]
fn shared_directories_cost_few_commits_and_recalls() {
    let Some(fixture) = Fixture::new(1, &["a", "b"]) else { return };
    fixture.python(&format!(
        r#"{LEASES}
        # Both mounts create files in one directory.
        os.mkdir('a/shared')
        fsync('a')
        counters = [
            'raft_proposed_entries_total', 'namespace_lease_recalls_total',
            'grpc_requests_total{{method="/holdfast.v1.Leases/Headroom"}}',
        ]
        def create(mount):
            for number in range(100):
                write(f'{{mount}}/shared/{{mount}}{{number}}', b'data')
        before = [metric(counter) for counter in counters]
        in_parallel(lambda: create('a'), lambda: create('b'))
        commits, recalls, inquiries = [metric(counter) - old for counter, old in zip(counters, before)]
        assert commits < 2.6 * 200 and recalls < 20 and inquiries < 60, (commits, recalls, inquiries)
        assert len(os.listdir('a/shared')) == 200

        # One mount lists the parent of the other's directory, also after its cached attributes have expired.
        os.makedirs('a/parent/own')
        write('a/parent/own/file', b'data')
        shell('holdfast fs ls /parent')
        shell('ls -l b/parent; sleep 1.1; ls -l b/parent')
        assert [lease['mode'] for lease in leases('/parent/own')] == ['exclusive']

        # A change of the parent ends its caching only briefly. On a busy machine the recall may count as slow, so there are three.
        def is_cached_again(parent):
            os.makedirs(f'a/{{parent}}/own')
            os.mkdir(f'b/{{parent}}/other')
            for _ in range(60):
                write(f'a/{{parent}}/own/file', b'data')
                if any(lease['label'].endswith(' ' + os.environ['PID_a']) for lease in leases('/' + parent)):
                    return True
                time.sleep(0.1)
        assert any(is_cached_again(parent) for parent in 'xyz')
        "#
    ));
}

#[test]
fn slow_client_is_named_and_gets_no_further_leases() {
    let Some(mut fixture) = Fixture::new(1, &[]) else { return };
    fixture.shell(
        "holdfast fs mkdir /home /home/one /home/two /home/three; holdfast export create home /home --no-root-squash
        holdfast user create laptop --role client --export home",
    );
    fixture.mount("a", &["--context", "laptop"]);
    fixture.python(&format!(
        r#"{LEASES}
        write('a/one/file', b'data')
        write('a/two/file', b'data')
        fsync('a')
        [lease] = leases('/home/two')
        assert 'laptop' in lease['user'] and lease['address'] == '127.0.0.1', lease
        signal_mount('a', signal.SIGSTOP)
        try:
            writer = subprocess.Popen('holdfast fs mkdir /home/one/new', shell=True)
            eventually(lambda: all(lease['recalled'] for lease in leases('/home/two')))
        finally:
            signal_mount('a', signal.SIGCONT)
        assert writer.wait() == 0
        eventually(lambda: leases('/home/two') == [])
        write('a/three/file', b'data')
        assert leases('/home/three') == []
        assert shell('holdfast fs cat /home/three/file') == b'data'
        "#
    ));
}
