//! Mounts of exports, where the cluster checks permissions too.

use super::Fixture;

/// Runs a shell command as `UID:GID`, with supplementary group 500.
const AS: &str = "as() { setpriv --reuid ${1%:*} --regid ${1#*:} --groups 500 bash -euc \"$2\"; }";

#[test]
fn client_works_inside_its_export() {
    let Some(mut fixture) = Fixture::new(1, &["all"]) else { return };
    fixture.shell(
        "mkdir -p all/home/{ann,team,tmp} all/other; chown 1000:1000 all/home/ann; chmod 700 all/home/ann
        chgrp 500 all/home/team; chmod 2770 all/home/team; chmod 1777 all/home/tmp
        head -c 9000000 /dev/urandom > large; cp large all/home/shared; chmod 600 all/home/shared
        setfacl -m u:1001:r all/home/shared; echo secret > all/other/secret; ln -s /other/secret all/home/escape
        holdfast export create home /home --clients 127.0.0.0/8; holdfast export create other /other --read-only
        holdfast user create laptop --role client --export home; holdfast snapshot create monday",
    );
    fixture.mount("nas", &["--context", "laptop", "--export", "home"]);
    fixture.shell(&format!(
        r#"{AS}
        test "$(ls nas | xargs)" = "ann escape shared team tmp"
        # A mount without an export names its callers too.
        as 1000:1000 'touch all/home/ann/named; sync all/home/ann'
        holdfast audit --files --path /home/ann/named --action create --json | grep -E '"uid": ?1000'
        # Root is squashed, even where the kernel allows the access and the data is cached.
        as 1001:1001 'cmp nas/shared large; cmp nas/.snapshot/monday/shared large'
        fails cat nas/shared; fails ls nas/ann; fails touch nas/new; fails bash -c 'echo >> nas/shared'
        cp large nas/tmp/root; test $(stat -c %u:%g all/home/tmp/root) = 65534:65534; fails chown 0 nas/tmp/root
        as 1000:1000 'cp large nas/ann/own; echo one > nas/team/file; chmod 664 nas/team/file; mv nas/ann/own nas/tmp'
        as 1001:1001 'echo two >> nas/team/file; touch nas/team/file; cmp nas/tmp/own large'
        test "$(holdfast fs cat /home/team/file | xargs) $(stat -c %u:%g all/home/team/file)" = "one two 1000:500"
        fails rm -f nas/tmp/own
        # A descriptor keeps working after a chmod and an unlink, and in another user's hands.
        as 1000:1000 'exec 3> nas/ann/open 4< nas/ann/open; chmod 0 nas/ann/open; rm nas/ann/open; cat large >&3; cmp large - <&4'
        echo 1 > nas/tmp/log; exec 3>> nas/tmp/log; as 1001:1001 'echo 2 >&3'; exec 3>&-
        test "$(holdfast fs cat /home/tmp/log | xargs)" = "1 2"
        as 1000:1000 'setfacl -m u:1001:rw nas/tmp/own; chmod u+s nas/tmp/own'; as 1001:1001 'echo | dd of=nas/tmp/own bs=1 seek=9000000 conv=notrunc'
        holdfast fs ls -l /home/tmp/own | grep '^-rw-rw-r--'; as 1001:1001 'truncate -s 9000000 nas/tmp/own'
        as 1000:1000 'touch nas/tmp/drop; chmod 622 nas/tmp/drop'
        as 1001:1001 'for n in 1 2 3 4; do head -c 30000 large >> nas/tmp/drop; done'
        test $(holdfast fs cat /home/tmp/drop | wc -c) = 120000

        mkdir -p tree/sealed; cp large tree/sealed; ln tree/sealed/large tree/link; chmod 555 tree/sealed
        fs() {{ holdfast --context laptop fs "$@"; }}
        fs put -r tree /tmp; fs get -r /tmp/tree copy; diff -r tree copy; test $(stat -c %a copy/sealed) = 555
        fs ls --at monday /..; fs df; fails fs cat /escape; fails fs cat /../other/secret; fails fs --export other ls /
        holdfast fs mv /home /renamed; holdfast export show home | grep 'now /renamed'; fs cat /tmp/own | cmp - large

        mkdir other; {helper} - other -o export=other; trap 'umount other' EXIT
        test $(cat other/secret) = secret; fails touch other/new; fails holdfast fs --export other mkdir /new
        holdfast export delete other; (cat other/secret || true) |& grep 'Permission denied'
        holdfast fs mkdir /gone; holdfast export create gone /gone; holdfast fs rm -r --yes /gone; fails holdfast fs --export gone df
        holdfast export update home --no-root-squash; cmp nas/shared large
        holdfast export update home --read-only; fails bash -c 'echo >> nas/shared'; fails mkdir nas/new
        holdfast user revoke laptop; fails cat nas/tmp/log"#,
        helper = std::path::absolute("../packaging/mount.holdfast").unwrap().display()
    ));
}

#[test]
fn mount_refuses_other_local_users_once_its_client_is_pinned() {
    let Some(mut fixture) = Fixture::new(1, &["all"]) else { return };
    fixture.shell(
        "mkdir -m 777 all/home; echo text > all/home/file; holdfast export create home /home
        holdfast user create laptop --role client --export home",
    );
    fixture.mount("nas", &["--context", "laptop", "--export", "home"]);
    fixture.shell(&format!(
        r#"{AS}
        as 1000:1000 'cat nas/file'
        printf '[user.laptop]\nrole = "client"\nexports = ["home"]\nrun_as = "3000:3000"\n' > pin.toml
        holdfast apply -f pin.toml
        for _ in $(seq 100); do as 1000:1000 'cat nas/file' || break; sleep 0.1; done
        fails as 1000:1000 'mkdir nas/new'; fails as 1000:1000 'cat nas/file'; fails as 1000:1000 'rm -f nas/file'
        test $(cat nas/file) = text"#
    ));
}

#[test]
fn pinned_client_has_the_permissions_of_its_account() {
    let Some(mut fixture) = Fixture::new(1, &["all"]) else { return };
    fixture.shell(
        "holdfast group create finance --gid 4000; mkdir -p all/home/team; chgrp 4000 all/home/team; chmod 2770 all/home/team
        setfacl -d -m u::rwx,g::rwx,o::- all/home/team; echo one > all/home/team/file
        echo secret > all/home/private; chown 1000 all/home/private; chmod 600 all/home/private
        holdfast export create home /home --clients 127.0.0.0/8
        holdfast user create ann --uid 3000 --group finance --role client --export home",
    );
    fixture.mount("own", &["--context", "ann", "--export", "home"]);
    fixture.shell(&format!(
        r#"{AS}
        # Every local user would act as ann, so only the one who mounted gets in.
        echo mine > own/team/mine; chmod 600 own/team/mine
        fails as 65534:65534 'cat own/team/mine'; fails as 65534:65534 'rm -f own/team/mine'
        test $(cat own/team/mine) = mine
        mkdir shared; {helper} ann shared -o export=home,allow_other; trap 'umount shared' EXIT
        as 65534:65534 'test $(cat shared/team/mine) = mine'"#,
        helper = std::path::absolute("../packaging/mount.holdfast").unwrap().display()
    ));
    fixture.mount("nas", &["--context", "ann", "--export", "home", "--allow-other"]);
    fixture.shell(&format!(
        r#"{AS}
        # The host knows neither the account nor its group.
        as 1000:1000 'umask 022; echo two >> nas/team/file; cd nas/team; mkdir new; echo x > new/file; test -w file'
        test "$(holdfast fs cat /home/team/file | xargs)" = "one two"
        test $(stat -c %u:%g:%a all/home/team/new/file) = 3000:4000:660
        # A local owner and root gain nothing.
        fails as 1000:1000 'cat nas/private'; fails cat nas/private; fails test -r nas/private
        fails chmod 666 nas/team/file; fails touch nas/new
        chmod 400 nas/team/new/file; fails bash -c 'echo >> nas/team/new/file'; rm -rf nas/team/new"#
    ));
}

#[test]
fn changes_below_a_directory_that_became_unsearchable_are_not_discarded() {
    let Some(mut fixture) = Fixture::new(1, &["setup"]) else { return };
    fixture.shell(
        "mkdir -p setup/home/private/shared; chmod 777 setup/home/private/shared; touch setup/home/private/shared/{one,two}
        holdfast export create home /home --clients 127.0.0.0/8; holdfast user create laptop --role client --export home
        umount setup",
    );
    fixture.mounts[0].1.wait().unwrap();
    fixture.mount("nas", &["--context", "laptop", "--export", "home"]);
    fixture.mount("all", &[]);
    fixture.shell(&format!(
        r#"{AS}
        top=$PWD; cd nas/private/shared
        as 1000:1000 'rm one; sync .'
        chmod 700 $top/all/home/private; sync $top/all
        as 1000:1000 'rm two; sync .'
        cd $top; test -z $(holdfast fs ls /home/private/shared)"#
    ));

    // The mount can no longer close its session, but it has committed everything.
    fixture.shell("holdfast export delete home; umount nas");
    assert!(fixture.mounts[1].1.wait().unwrap().success());
}

#[test]
fn kernel_sees_the_entries_of_an_access_list() {
    let Some(mut fixture) = Fixture::new(1, &[]) else { return };
    fixture.shell(
        "holdfast export create team /team --allow user:1000=write --allow user:1001=read
        holdfast user create host --role client --export team",
    );
    fixture.mount("nas", &["--context", "host", "--export", "team"]);
    fixture.shell(&format!(
        r#"{AS}
        as 1000:1000 'echo text > nas/file; cp -a nas/file nas/copy'
        as 1001:1001 'cat nas/copy'; fails as 1001:1001 'echo >> nas/copy'; fails as 1002:1002 'cat nas/copy'
        holdfast fs acl /team/copy | grep 'access list'
        holdfast export update team --allow user:1000=read --disallow user:1001
        fails as 1001:1001 'cat nas/copy'; fails as 1000:1000 'echo >> nas/copy'; as 1000:1000 'cat nas/copy'"#
    ));
}
