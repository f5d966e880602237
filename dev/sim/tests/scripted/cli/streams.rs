//! The standard streams and the working directory of simulated commands.

use std::fs;
use std::time::Duration;

use sim::cluster::{Cluster, simulate};

#[test]
fn each_command_has_its_own_streams() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        cli.with_input(b"piped").ok("fs put - /piped");
        fs::write(cluster.path("local"), "relative").unwrap();
        cli.ok("fs put local /relative");

        let started = ["/piped", "/relative", "/missing"].map(|path| cli.start(&["fs", "cat", path]));
        let [piped, relative, missing] = started.map(|command| command.wait(Duration::from_mins(1)).unwrap());
        assert_eq!([piped.text(), relative.text(), missing.text()], ["piped", "relative", ""]);
        assert_eq!([piped.stderr, relative.stderr], ["", ""]);
        missing.assert_code(3).assert_stderr("/missing");

        cli.exits(0, "--help").assert_stdout("Exit codes:");
        cli.exits(2, "--unknown").assert_stderr("--unknown");
    });
}
