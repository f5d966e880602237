use super::*;

const MINIMAL: &str = r#"
data_dir = "data"
volumes = ["volumes/1", "/srv/2"]
[network]
listen = "0.0.0.0:7400"
advertise = "n1.example:7400"
[admin]
socket = "n1.sock"
"#;

fn read(text: &str) -> Result<Config, ConfigError> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("holdfastd.toml");
    Files::real().write_atomic(&path, text.as_bytes(), 0o600).unwrap();
    Config::read(&Files::real(), &path).map(|mut config| {
        config.data_dir = config.data_dir.strip_prefix(dir.path()).unwrap().to_owned();
        config.admin.socket = config.admin.socket.strip_prefix(dir.path()).unwrap().to_owned();
        config
    })
}

#[test]
fn minimal_config_gets_defaults_and_resolved_paths() {
    let config = read(MINIMAL).unwrap();
    assert_eq!(config.data_dir, Path::new("data"));
    assert_eq!(config.volumes[1], Path::new("/srv/2"));
    assert!(config.volumes[0].is_absolute());
    assert_eq!(config.backup.object_mib, 64);
    assert!(config.metrics.listen.ip().is_loopback());
    let quiet = TelemetryOptions { filter: "info,openraft=error".to_owned(), format: LogFormat::Text };
    assert_eq!(config.telemetry(), quiet);
}

#[test]
fn advertised_address_defaults_to_the_listener() {
    let text = MINIMAL.replace("advertise = \"n1.example:7400\"", "");
    assert_eq!(read(&text).unwrap().network.advertise, format!("{}:7400", full_host_name()));
    assert_eq!(read(&text.replace("0.0.0.0", "[2001:db8::1]")).unwrap().network.advertise, "[2001:db8::1]:7400");
}

#[test]
fn share_url_is_an_origin_that_visitors_can_reach() {
    let share =
        |keys| read(&format!("{MINIMAL}[share]\nlisten = \"0.0.0.0:7403\"\n{keys}")).map(|config| config.share_url());
    assert_eq!(read(MINIMAL).unwrap().share_url(), None);
    assert_eq!(share("").unwrap().unwrap(), "http://n1.example:7403");
    assert_eq!(share("certificate = 'a'\nkey = 'b'").unwrap().unwrap(), "https://n1.example:7403");
    assert_eq!(share("url = 'https://Files.example:443/'").unwrap().unwrap(), "https://files.example");
    for (keys, key) in [("url = 'https://files.example/path'", "share.url"), ("certificate = 'a'", "share.key")] {
        assert!(share(keys).unwrap_err().to_string().contains(key), "{keys}");
    }
}

#[test]
fn nfs_address_is_one_that_clients_can_reach() {
    let nfs = |listen| read(&format!("{MINIMAL}[nfs]\nlisten = \"{listen}\"")).map(|config| config.nfs_address());
    assert_eq!(read(MINIMAL).unwrap().nfs_address(), None);
    assert_eq!(nfs("0.0.0.0:2049").unwrap().unwrap(), "n1.example:2049");
    assert_eq!(nfs("[2001:db8::1]:2049").unwrap().unwrap(), "[2001:db8::1]:2049");
    assert!(nfs("192.0.2.1:7400").unwrap_err().to_string().contains("nfs.listen"));
}

#[test]
fn unknown_key_error_names_key_and_file() {
    for (text, key) in [
        (MINIMAL.replace("socket =", "sockets ="), "sockets"),
        (format!("surprise = 1\n{MINIMAL}"), "surprise"),
        (format!("{MINIMAL}\n[backup]\nobject_mb = 1\n"), "object_mb"),
    ] {
        let error = read(&text).unwrap_err().to_string();
        assert!(error.contains(key) && error.contains("holdfastd.toml"), "{error}");
    }
}

#[test]
fn missing_key_and_wrong_type_are_named() {
    let error = read(&MINIMAL.replace("listen = \"0.0.0.0:7400\"", "")).unwrap_err().to_string();
    assert!(error.contains("listen"), "{error}");
    let error = read(&MINIMAL.replace("\"data\"", "7")).unwrap_err().to_string();
    assert!(error.contains("data_dir"), "{error}");
}

#[test]
fn invalid_values_are_reported_by_key() {
    let long = "x".repeat(120);
    for (from, to, key) in [
        ("\"/srv/2\"", "\"volumes/1\"", "volumes"),
        ("\"/srv/2\"", "\"data\"", "volumes"),
        ("[\"volumes/1\", \"/srv/2\"]", "[]", "volumes"),
        ("n1.example:7400", "n1.example", "network.advertise"),
        ("n1.example:7400", "n1.example:0", "network.advertise"),
        ("n1.example:7400", "0.0.0.0:7400", "network.advertise"),
        ("n1.sock", &long, "admin.socket"),
        ("n1.sock", "", "admin.socket"),
        ("n1.sock", "data", "admin.socket"),
        ("n1.sock", "volumes/1/n1.sock", "admin.socket"),
        ("\"data\"", "\"\"", "data_dir"),
        ("\"/srv/2\"", "\"\"", "volumes"),
        ("\"/srv/2\"", "\"./volumes/1/\"", "volumes"),
        ("\"/srv/2\"", "\"volumes/../data\"", "volumes"),
        ("\"/srv/2\"", "\"data/volume\"", "volumes"),
        ("\"/srv/2\"", "\"volumes/1/2\"", "volumes"),
        ("\"data\"", "\"volumes/1/data\"", "volumes"),
    ] {
        let error = read(&MINIMAL.replacen(from, to, 1)).unwrap_err();
        assert!(matches!(&error, ConfigError::Value { key: found, .. } if *found == key), "{key}: {error}");
    }
    for (section, key) in [
        ("[metrics]\nlisten = \"0.0.0.0:7401\"", "metrics.listen"),
        ("[metrics]\nlisten = \"127.0.0.1:7400\"", "metrics.listen"),
        ("[log]\nformat = \"xml\"", "log.format"),
        ("[log]\nfilter = \"node=loudest\"", "log.filter"),
        ("[audit]\nsyslog_files = true", "audit.syslog_files"),
        ("[audit]\nkeep_days = 29", "audit.keep_days"),
        ("[backup]\nobject_mib = 0", "backup.object_mib"),
        ("[sessions]\nlease_seconds = 0", "sessions.lease_seconds"),
        ("[sessions]\nlease_seconds = 20\n[nfs]\nlisten = \"127.0.0.1:2049\"", "sessions.lease_seconds"),
        ("[sessions]\nunpublished_mib = 0", "sessions.unpublished_mib"),
        ("[blocks]\ncapacity_mib = 0", "blocks.capacity_mib"),
        ("[blocks]\nsegment_mib = 0", "blocks.segment_mib"),
        ("[blocks]\ncompaction_mib_per_second = 0", "blocks.compaction_mib_per_second"),
        ("[blocks]\nscrub_days = 0", "blocks.scrub_days"),
        ("[blocks]\nscrub_mib_per_second = 20000", "blocks.scrub_mib_per_second"),
        ("[limits]\nactions_per_hour = 0", "limits.actions_per_hour"),
        ("[limits]\nsessions = { per_user = 2, per_address = 1, total = 3 }", "limits.sessions"),
        ("[confinement]\ndirectories = ['']", "confinement.directories"),
        ("[metadata]\nlog_entries = 10", "metadata.log_entries"),
        ("[metadata]\ncache_mib = 1", "metadata.cache_mib"),
    ] {
        let error = read(&format!("{MINIMAL}\n{section}\n")).unwrap_err();
        assert!(matches!(&error, ConfigError::Value { key: found, .. } if *found == key), "{key}: {error}");
    }
}

#[test]
fn name_defaults_to_a_valid_one_and_is_validated() {
    assert!(Node::is_valid_name(&read(MINIMAL).unwrap().name));
    let named = |name: &str| read(&format!("name = {name:?}\n{MINIMAL}"));
    assert_eq!(named("rack1.nas-2").unwrap().name, "rack1.nas-2");
    for invalid in ["", "7", "-a", "a b", &"x".repeat(64)] {
        assert!(matches!(named(invalid), Err(ConfigError::Value { key: "name", .. })), "{invalid:?}");
    }
}

#[test]
fn missing_file_is_named() {
    let error = Config::read(&Files::real(), Path::new("/nowhere/holdfastd.toml")).unwrap_err().to_string();
    assert!(error.contains("/nowhere/holdfastd.toml"), "{error}");
}

#[test]
fn sample_file_is_valid() {
    Config::read(&Files::real(), Path::new("../../../cluster-config/holdfastd.toml")).unwrap();
}
