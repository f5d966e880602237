//! An admin certificate gives no access to the nodes' files, loopback services or cloud credentials.

use std::fs;

use testkit::cluster::{Cluster, PASSPHRASE};
use wire::{ErrorCode, Failure, v1};

use crate::access::Certificate;
use crate::support::{Webhook, files_under};

const ADD: &str = "site add --passphrase-file DIR/passphrase";

#[tokio::test(flavor = "multi_thread")]
async fn remote_admin_names_only_what_the_configuration_allows() {
    let cluster = Cluster::start_prepared(1, |node| {
        node.reconfigure(r#"directories = ["/"]"#, r#"directories = ["sites"]"#).unwrap();
        node.reconfigure(r#"networks = ["127.0.0.0/8", "::1"]"#, "").unwrap();
        node.reconfigure("lend_credentials = true", "").unwrap();
    });
    let cluster = cluster.unwrap();
    cluster.form().unwrap();
    let cli = cluster.cli_without_cluster();
    cli.ok("user create ada --role admin");
    fs::write(cluster.path("passphrase"), PASSPHRASE).unwrap();
    let allowed = cluster.nodes()[0].dir().join("sites");
    let private = cluster.path("private");
    fs::create_dir_all(allowed.join("first")).unwrap();
    fs::create_dir(&private).unwrap();
    std::os::unix::fs::symlink(&private, allowed.join("link")).unwrap();
    let webhook = Webhook::start();
    let (service, _) = webhook.url.rsplit_once('/').unwrap();

    let admin = Certificate::create(&cluster, "mallory", "--role admin").endpoint(0).connect().await.unwrap();
    let endpoint =
        |url: &str| types::SiteSettings { endpoint: Some(url.to_owned()), allow_http: true, ..Default::default() };
    let key = types::SiteIdentity::AwsKey { id: "id".into(), secret: "secret".into(), token: None };
    for (url, settings, identity) in [
        (format!("file://{}", private.display()), types::SiteSettings::default(), None),
        (format!("file://{}/link", allowed.display()), types::SiteSettings::default(), None),
        ("s3://bucket".to_owned(), endpoint(service), Some(key.clone())),
        ("s3://bucket".to_owned(), endpoint("http://169.254.169.254"), Some(key.clone())),
        (
            "s3://bucket".to_owned(),
            types::SiteSettings { proxy: Some(service.to_owned()), ..Default::default() },
            Some(key),
        ),
        // The node would send its own token there.
        ("gs://bucket".to_owned(), endpoint("http://192.0.2.1"), None),
    ] {
        let repository = types::RepositoryId(testkit::seed().uuid());
        let mut site = types::Site::proposed("evil".to_owned(), url.clone(), repository, types::Generation(1));
        *site.settings = settings.clone();
        let credentials: Option<v1::SiteCredentials> =
            Some(types::SiteCredentials { identity, proxy_login: None }.into());
        let add =
            v1::AddSiteRequest { site: Some(site.into()), credentials: credentials.clone(), ..Default::default() };
        let settings: Option<v1::SiteSettings> = Some(settings.into());
        let fallback = v1::RepositoryGrant {
            url: url.clone(),
            settings: settings.clone(),
            credentials: credentials.clone(),
            ..Default::default()
        };
        let from_fallback = v1::StartRestoreRequest { site: Some(1), fallbacks: vec![fallback], ..Default::default() };
        let restore = v1::StartRestoreRequest { url: url.clone(), settings, credentials, ..Default::default() };
        for status in [
            admin.sites().add(add).await.unwrap_err(),
            admin.restores().start(restore).await.unwrap_err(),
            admin.restores().start(from_fallback).await.unwrap_err(),
        ] {
            assert_eq!(Failure::from(status).code, ErrorCode::Confined, "{url}");
        }
    }
    cli.exits(5, &format!("--context ada {ADD} evil file://DIR/private")).assert_stderr("confinement.directories");
    for url in [webhook.url.clone(), webhook.url.replace("127.0.0.1", "localhost")] {
        cli.exits(5, &format!("--context ada notify create evil --webhook {url}"))
            .assert_stderr("confinement.networks");
    }
    cli.exits(5, "--context ada notify create evil --email a@example.org --smtp smtp://127.0.0.1:25");
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let resolved =
        std::net::ToSocketAddrs::to_socket_addrs(&(host.as_str(), 0)).map(Vec::from_iter).unwrap_or_default();
    if host != "localhost" && !resolved.is_empty() && resolved.iter().all(|address| address.ip().is_loopback()) {
        let url = webhook.url.replace("127.0.0.1", &host);
        cli.fails(&format!("--context ada notify create evil --webhook {url}"), "confinement.networks");
    }
    assert_eq!(files_under(&private), Vec::<std::path::PathBuf>::new());
    assert_eq!(webhook.accepted().len(), 0);

    cli.ok(&format!("--context ada {ADD} first file://{}/first", allowed.display()));
    // The context of `cluster init` falls back on the node's socket.
    cli.ok(&format!("{ADD} second file://DIR/private"));
    cli.ok(&["notify", "create", "local", "--webhook", &webhook.url]);
    cli.all_ok(&["--context ada site test second", "--context ada notify test local"]);
}
