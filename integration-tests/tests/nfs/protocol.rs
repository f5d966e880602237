//! An independent client.

use std::fs;
use std::process::Command;

use super::Fixture;

#[test]
fn libnfs_copies_and_lists() {
    if Command::new("nfs-ls").output().is_err() {
        return testkit::skip("needs the package libnfs-utils");
    }
    let fixture = Fixture::new(1);
    fixture.export("tools");
    let port = fixture.ports[0];
    let url = |path| format!("nfs://127.0.0.1/tools{path}?nfsport={port}&mountport={port}&version=3");
    let run = |program, arguments: &[&str]| {
        let output = Command::new(program).args(arguments).current_dir(fixture.cluster.dir()).output().unwrap();
        assert!(output.status.success(), "{program}: {}", String::from_utf8_lossy(&output.stderr));
        output.stdout
    };
    let mut data = vec![0; 3_000_000];
    testkit::seed().fill(&mut data);
    fs::write(fixture.cluster.path("data"), &data).unwrap();
    run("nfs-cp", &["data", &url("/copy")]);
    assert!(run("nfs-cat", &[&url("/copy")]) == data);
    assert!(fixture.cluster.cli(1).bytes("fs cat /tools/copy") == data);
    let listing = String::from_utf8(run("nfs-ls", &[&url("")])).unwrap();
    assert!(listing.trim_end().ends_with(" 3000000 copy"), "{listing}");
}
