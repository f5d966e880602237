//! Checks the packaged alert rules and dashboard with a real Prometheus that scrapes real nodes.

use std::fs;
use std::io::{self, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use serde_json::{Value, json};
use testkit::cluster::{Cluster, free_ports, wait_for};

const DIRECTORY: &str = "../packaging/monitoring";
const DEADLINE: Duration = Duration::from_secs(120);

/// Returns the path of a test server, or skips the test.
fn program(name: &str) -> Option<PathBuf> {
    let path = Path::new(&std::env::var_os("HOLDFAST_CACHE").unwrap_or_default()).join("test-servers").join(name);
    if !path.exists() {
        testkit::skip(&format!("{name} is not installed: see scripts/test-servers"));
        return None;
    }
    Some(path)
}

fn packaged(name: &str) -> String {
    fs::read_to_string(Path::new(DIRECTORY).join(name)).unwrap()
}

/// A server that is killed when dropped.
struct Prometheus {
    process: Child,
    port: u16,
}

impl Prometheus {
    fn start(program: &Path, cluster: &mut Cluster) -> Self {
        let targets = [1, 2, 3].map(|node| format!("127.0.0.1:{}", cluster.node(node).metrics_port()));
        // JSON is valid YAML.
        let configuration = json!({
            "global": { "scrape_interval": "1s", "evaluation_interval": "1s" },
            "rule_files": [fs::canonicalize(Path::new(DIRECTORY).join("alerts.yml")).unwrap()],
            "scrape_configs": [{ "job_name": "holdfast", "static_configs": [{ "targets": targets }] }],
        });
        fs::write(cluster.path("prometheus.yml"), configuration.to_string()).unwrap();
        let port = free_ports(1).unwrap()[0];
        let mut command = Command::new(program);
        command.args(["--config.file=prometheus.yml", "--storage.tsdb.path=series", "--log.level=error"]);
        command.arg(format!("--web.listen-address=127.0.0.1:{port}")).current_dir(cluster.dir());
        Self { process: testkit::cloud::isolate(&mut command).spawn().unwrap(), port }
    }

    /// Evaluates an instant query and returns the value of each series.
    fn query(&self, expression: &str) -> io::Result<Vec<f64>> {
        let encoded = expression.bytes().map(|byte| format!("%{byte:02x}")).collect::<Vec<_>>().concat();
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, self.port))?;
        stream.write_all(format!("GET /api/v1/query?query={encoded} HTTP/1.0\r\n\r\n").as_bytes())?;
        let response = io::read_to_string(stream)?;
        let body: Value = serde_json::from_str(response.split_once("\r\n\r\n").unwrap_or_default().1)?;
        assert_eq!(body["status"], "success", "{expression}: {body}");
        let series = body["data"]["result"].as_array().unwrap();
        Ok(series.iter().map(|series| series["value"][1].as_str().unwrap().parse().unwrap()).collect())
    }

    /// Waits until the query returns a number.
    fn expect_data(&self, expression: &str) {
        wait_for(expression, DEADLINE, || match self.query(expression) {
            Ok(values) if values.iter().any(|value| value.is_finite()) => Ok(()),
            other => Err(format!("{other:?}")),
        })
        .unwrap();
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        drop(self.process.kill().and_then(|()| self.process.wait()));
    }
}

/// Returns the queries of all panels, with Grafana's variables substituted.
fn dashboard_queries() -> Vec<String> {
    let dashboard = packaged("dashboard.json").replace("$job", "holdfast").replace("$__rate_interval", "5m");
    let dashboard: Value = serde_json::from_str(&dashboard).unwrap();
    let panels = dashboard["panels"].as_array().unwrap().iter().filter(|panel| panel["type"] != "row");
    let targets = panels.flat_map(|panel| panel["targets"].as_array().unwrap());
    targets.map(|target| target["expr"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn dashboard_and_alerts_get_data_from_real_nodes() {
    let Some(program) = program("prometheus") else { return };
    let mut cluster = Cluster::start(3).unwrap();
    let prometheus = Prometheus::start(&program, &mut cluster);
    cluster.form().unwrap();
    let cli = cluster.cli(1);
    let dir = cluster.dir().display().to_string();
    let run = |line: &str| {
        let line = line.replace("DIR", &dir);
        cli.ok(&line);
    };
    fs::create_dir(cluster.path("bucket")).unwrap();
    fs::write(cluster.path("passphrase"), "correct horse battery staple\n").unwrap();
    fs::write(cluster.path("file"), vec![1; 100_000]).unwrap();
    run("site add cloud file://DIR/bucket --passphrase-file DIR/passphrase");
    run("repo kit cloud --passphrase-file DIR/passphrase --output DIR/kit");
    run("policy create daily --site cloud / --schedule @yearly");
    run("snapshot schedule create yearly --schedule @yearly");
    // Rates count only what happens after the first scrape.
    prometheus.expect_data("count(holdfast_raft_log_sync_seconds_count) == 3");
    run("fs put DIR/file /file");
    run("fs cat /file");
    run("backup run daily");
    run("repo verify cloud");

    let queries = dashboard_queries();
    assert!(queries.len() >= 20, "{queries:?}");
    for query in &queries {
        prometheus.expect_data(query);
    }
    prometheus.expect_data("sum(holdfast_volume_get_bytes_total) > 0");

    run("pool set default --replicas 4");
    prometheus.expect_data(r#"count(holdfast_alert{code="too_few_nodes"}) == 3"#);
    prometheus.expect_data(r#"count(ALERTS{alertname="HoldfastAlert", code="too_few_nodes"}) == 1"#);

    cluster.node(2).kill().unwrap();
    cluster.node(3).kill().unwrap();
    prometheus.expect_data(r#"count(ALERTS{alertname="HoldfastTargetDown"}) == 2"#);
    prometheus.expect_data(r#"ALERTS{alertname="HoldfastAlert", code="no_quorum", severity="critical"}"#);
}
