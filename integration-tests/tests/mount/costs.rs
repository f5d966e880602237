//! How many requests, commits and bytes common work takes.

use super::Fixture;

/// A tree of 800 files in 40 directories, and its archive.
const TREE: &str = "
        FILES = 800
        for number in range(FILES):
            os.makedirs(f'tree/{number % 8}/{number % 32}', exist_ok=True)
            write(f'tree/{number % 8}/{number % 32}/{number}', random.randbytes(random.choice([100, 3000, 20_000])))
        shell('tar -cf tree.tar tree')
        def cost(counter, script):
            before = metric(counter)
            shell(script)
            return (metric(counter) - before) / FILES";

#[test]
fn rereading_a_leased_tree_needs_no_requests() {
    let Some(fixture) = Fixture::new(1, &["a"]) else { return };
    fixture.python(&format!(
        "{TREE}
        shell('holdfast fs put -r tree /tree')
        for script in 'ls -lR a/tree', 'diff -r tree a/tree':
            shell(script)
            # The kernel's own caches have expired by then.
            time.sleep(1.1)
            requests = cost('grpc_requests_total', script)
            assert requests < 0.05, (script, requests)
        "
    ));
}

#[test]
fn changes_share_commits() {
    let Some(fixture) = Fixture::new(1, &["a", "b"]) else { return };
    fixture.python(&format!(
        "{TREE}
        def check(script):
            commits = cost('raft_proposed_entries_total', script + '; sync a')
            assert commits < 0.2, (script, commits)
        check('tar -xpf tree.tar -C a')
        shell('git init -q a/tree')
        check('git -C a/tree add .')
        check('rm -r a/tree')
        # A tree that another client made needs leases first.
        shell('holdfast fs mkdir /other; holdfast fs put -r tree /other/tree; ls -lR a/other')
        check('rm -r a/other/tree')
        assert os.listdir('b') == ['other'] and os.listdir('b/other') == []
        "
    ));
}

#[test]
fn random_writes_store_and_back_up_little_more_than_their_size() {
    let Some(fixture) = Fixture::new(1, &["a"]) else { return };
    fixture.python(
        "
        os.environ['HOLDFAST_PASSPHRASE'] = 'correct horse battery'
        shell('''mkdir bucket a/images; holdfast site add cloud file://$PWD/bucket; holdfast repo kit cloud --output kit
            holdfast policy create images --site cloud /images''')
        def sizes():
            shell('holdfast backup run images')
            node = json.loads(shell('holdfast cluster status --json'))['nodes'][0]
            return node['block_bytes'], int(shell('du -sb bucket').split()[0])
        model = bytearray(random.randbytes(8 << 20))
        write('a/images/disk', model)
        file = os.open('a/images/disk', os.O_RDWR)
        # Together 72 writes in each MiB. At about 80, its extents are merged.
        for writes, sync_each in (64, True), (512, False):
            before = sizes()
            for _ in range(writes):
                offset = random.randrange(len(model) // 4096) * 4096
                model[offset:offset + 4096] = random.randbytes(4096)
                os.pwrite(file, model[offset:offset + 4096], offset)
                if sync_each:
                    os.fsync(file)
            os.fsync(file)
            # Tails are flushed once the file has been quiet for two seconds.
            time.sleep(4)
            for old, new in zip(before, sizes()):
                assert new - old < 8 * writes * 4096, (writes, old, new)
        shell('holdfast restore --kit kit restored')
        assert read('a/images/disk') == model == read('restored/images/disk')
        ",
    );
}
