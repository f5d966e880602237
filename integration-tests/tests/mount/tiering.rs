//! Tiered files behave like any others.

use super::Fixture;

#[test]
fn tiered_files_are_read_and_changed_or_fail_with_eio() {
    let Some(fixture) = Fixture::new(1, &["a"]) else { return };
    fixture.shell(
        "export HOLDFAST_PASSPHRASE='correct horse battery'
        mkdir site a/data
        holdfast site add cloud file://$PWD/site --soft-delete 0s
        holdfast repo kit cloud --output kit
        holdfast policy create p --site cloud /data
        head -c 6000000 /dev/urandom > changed; head -c 1000000 /dev/urandom > unreachable
        for name in changed unreachable; do holdfast fs put $name /data; done
        holdfast backup run p
        holdfast fs tier --kit kit /data
        timeout 120 sh -c 'until holdfast --json cluster status | grep block_bytes.:0; do sleep 0.2; done'
        for file in changed a/data/changed; do
            printf patch | dd of=$file bs=1 seek=3000000 conv=notrunc
            truncate -s 5000000 $file
            echo more >> $file
        done
        cmp changed a/data/changed
        holdfast fs cat /data/changed | cmp changed
        holdfast fsck
        mv site away",
    );
    fixture.python("\n    fails(errno.EIO, read, 'a/data/unreachable')");
    fixture.shell("mv away site; cmp unreachable a/data/unreachable");
    // The loss of tiered data that no backup uses is reported.
    fixture.shell(
        "holdfast fs mkdir /other
        holdfast policy update p /other --keep-last 1
        holdfast backup run p
        holdfast repo prune cloud --grace 0s
        find site/objects -type f -size +100k -delete
        fails holdfast repo verify cloud
        fails holdfast status > status
        grep 'bytes of tiered data' status",
    );
}
