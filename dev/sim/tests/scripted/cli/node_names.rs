//! Node names in the CLI.

use std::fs;
use std::time::Duration;

use sim::cluster::{Cli, Cluster, simulate, wait_for};

fn names(cli: &Cli) -> Vec<String> {
    let status = cli.json("cluster status");
    status["nodes"].as_array().unwrap().iter().map(|node| node["name"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn names_are_shown_accepted_and_unique() {
    simulate(|| {
        let mut cluster = Cluster::formed(3).unwrap();
        let cli = cluster.cli(1);
        assert_eq!(names(&cli), ["n1", "n2", "n3"]);
        let status = cli.ok("cluster status");
        assert!(status.contains("leader is node n") && status.contains("\nn3 "), "{status}");

        cluster.cli(2).ok("snapshot create monday");
        let audit = cli.ok("audit");
        assert!(audit.lines().any(|line| line.contains("snapshot.create") && line.contains(" n2 ")), "{audit}");

        cluster.node(3).kill().unwrap();
        let status = cli.ok("cluster status");
        assert!(status.contains("Node n3 is unreachable"), "{status}");
        let id = cli.json("cluster status")["nodes"][2]["node"].to_string();
        for node in ["n3", &id] {
            assert_eq!(cli.ok(&["node", "resume", node]), "node n3 is in service\n");
        }
        let unknown = cli.run("node resume n9");
        assert!(unknown.stderr.contains("n9"), "{}", unknown.stderr);

        // The node restarts with a name that is taken.
        let path = cluster.node(3).dir().join("holdfastd.toml");
        fs::write(&path, fs::read_to_string(&path).unwrap().replace("\"n3\"", "\"n1\"")).unwrap();
        cluster.node(3).start().unwrap();
        let expected = ["n1".to_owned(), "n2".to_owned(), format!("n1-{id}")];
        let renamed = || Some(names(&cli)).filter(|names| *names == expected).ok_or("not renamed yet");
        wait_for("the new name", Duration::from_secs(60), renamed).unwrap();
    });
}
