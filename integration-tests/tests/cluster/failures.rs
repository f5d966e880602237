//! A second process on the directory of a node.

use testkit::cluster::Cluster;

#[test]
fn second_process_cannot_use_the_same_data_directory() {
    let mut cluster = Cluster::formed(1).unwrap();
    let log_before = cluster.node(1).log();

    let second = cluster.node(1).start_another().unwrap();

    assert_ne!(second.code(), Some(0));
    let log = cluster.node(1).log();
    let new_lines = log.strip_prefix(log_before.as_str()).unwrap_or(&log);
    assert!(new_lines.contains("lock"), "{new_lines}");
}
