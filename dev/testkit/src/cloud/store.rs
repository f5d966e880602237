//! Starts object stores, each with one empty bucket.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use ring::hmac;
use tempfile::TempDir;
use url::form_urlencoded::byte_serialize;

use super::{HttpServer, gcs, isolate};
use crate::cluster::{free_ports, wait_for};

/// The name of the bucket or container.
pub const BUCKET: &str = "backups";
/// In the form that Garage requires; the other servers accept any.
const KEY_ID: &str = "GK0123456789abcdef01234567";
/// Valid both as hex, for Garage, and as base64, for Azurite.
const SECRET: &str = "5ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2";
const ACCOUNT: &str = "holdfast";
const START_DEADLINE: Duration = Duration::from_mins(2);

/// A running object store, which stops when dropped. Where its server is not installed, a constructor records a
/// [skip](crate::skip()) and returns `None`.
#[derive(Debug)]
pub struct ObjectStore {
    /// The server: `minio`, `moto`, `garage`, `azurite` or `gcs`.
    pub server: String,
    /// The value for `--endpoint`.
    pub endpoint: String,
    /// The environment variables that give a client full access.
    pub variables: Vec<(&'static str, String)>,
    scheme: &'static str,
    process: Option<Child>,
    stub: Option<HttpServer>,
    directory: TempDir,
}

impl ObjectStore {
    /// Starts the S3 server named by `HOLDFAST_S3_SERVER`; by default MinIO, or else moto.
    pub fn s3() -> Option<Self> {
        let default = if program("minio").exists() { "minio" } else { "moto" };
        Self::launch(&std::env::var("HOLDFAST_S3_SERVER").unwrap_or_else(|_| default.to_owned()), "http")
    }

    /// Starts MinIO, for tests that need signatures and policies enforced.
    pub fn minio() -> Option<Self> {
        Self::launch("minio", "http")
    }

    /// Starts MinIO with TLS, using the certificate in [`Self::ca_file`].
    pub fn minio_with_tls() -> Option<Self> {
        Self::launch("minio", "https")
    }

    /// Starts Azurite, Microsoft's Blob Storage emulator.
    pub fn azure() -> Option<Self> {
        Self::launch("azurite", "http")
    }

    /// Starts a Google Cloud Storage stub.
    pub fn gcs() -> Self {
        let stub = gcs::start();
        let mut store = Self::new("gcs", stub.endpoint());
        let key = r#"{"private_key": "", "private_key_id": "", "client_email": "", "disable_oauth": true}"#;
        store.variables = vec![("GOOGLE_APPLICATION_CREDENTIALS", store.write("key.json", key))];
        (store.scheme, store.stub) = ("gs", Some(stub));
        store
    }

    /// Returns the site URL of a prefix in the bucket.
    pub fn url(&self, prefix: &str) -> String {
        format!("{}://{BUCKET}/{prefix}", self.scheme)
    }

    /// Returns the path of the server's TLS certificate.
    pub fn ca_file(&self) -> String {
        self.path("public.crt")
    }

    /// Sends a request without a body through curl, bypassing Holdfast. `target` follows the bucket in the URL.
    ///
    /// # Errors
    /// The output of curl, unless the status is 2xx.
    pub fn request(&self, method: &str, target: &str) -> Result<String, String> {
        let mut curl = Command::new("curl");
        let mut url = format!("{}/{BUCKET}{target}", self.endpoint);
        isolate(&mut curl).args([
            "-sS",
            "--fail-with-body",
            "--max-time",
            "30",
            "-H",
            "content-length: 0",
            "-X",
            method,
        ]);
        if self.scheme == "az" {
            url = format!("{url}{}{}", if target.contains('?') { '&' } else { '?' }, Self::azure_sas("rwdlc"));
            curl.args(["-H", "x-ms-blob-type: BlockBlob"]);
        } else if self.scheme == "s3" {
            curl.args(["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", &format!("{KEY_ID}:{SECRET}")]);
            curl.args(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]).env("CURL_CA_BUNDLE", self.ca_file());
        }
        output(curl.arg(url))
    }

    /// Returns an account SAS for Azurite with these permission letters (Azure REST API, "Create an account SAS").
    pub fn azure_sas(permissions: &str) -> String {
        let expiry = "2099-01-01T00:00:00Z";
        let version = "2019-12-12";
        let key = hmac::Key::new(hmac::HMAC_SHA256, &BASE64_STANDARD.decode(SECRET).expect("base64"));
        let tag = hmac::sign(&key, format!("{ACCOUNT}\n{permissions}\nb\nsco\n\n{expiry}\n\n\n{version}\n").as_bytes());
        let signature: String = byte_serialize(BASE64_STANDARD.encode(tag).as_bytes()).collect();
        format!("sv={version}&ss=b&srt=sco&sp={permissions}&se={expiry}&sig={signature}")
    }

    /// Creates a MinIO user with an IAM policy, and returns its credentials as environment variables.
    pub fn add_user(&self, name: &str, policy: &str) -> Vec<(&'static str, String)> {
        let secret = format!("secret-of-{name}");
        self.write("policy.json", policy);
        self.mc(&format!("admin user add store {name} {secret}"));
        self.mc(&format!("admin policy create store {name} policy.json"));
        self.mc(&format!("admin policy attach store {name} --user {name}"));
        vec![("AWS_ACCESS_KEY_ID", name.to_owned()), ("AWS_SECRET_ACCESS_KEY", secret)]
    }

    /// Runs MinIO's client, with this server under the alias `store`.
    pub fn mc(&self, arguments: &str) {
        let host = self.endpoint.replace("://", &format!("://{KEY_ID}:{SECRET}@"));
        output(self.command("mc", arguments).env("MC_HOST_store", host)).expect("mc succeeds");
    }

    fn new(server: &str, endpoint: String) -> Self {
        let directory = TempDir::with_prefix("holdfast-store-").expect("a temporary directory");
        let variables = vec![("AWS_ACCESS_KEY_ID", KEY_ID.into()), ("AWS_SECRET_ACCESS_KEY", SECRET.into())];
        Self { server: server.to_owned(), endpoint, variables, scheme: "s3", process: None, stub: None, directory }
    }

    fn launch(server: &str, protocol: &str) -> Option<Self> {
        if !program(server).exists() {
            crate::skip(&format!("{server} is not installed: see scripts/test-servers"));
            return None;
        }
        let [port, rpc_port] = free_ports(2).expect("free ports").try_into().expect("two ports");
        let mut store = Self::new(server, format!("{protocol}://127.0.0.1:{port}"));
        if protocol == "https" {
            let certified = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("a certificate");
            store.write("public.crt", &certified.cert.pem());
            store.write("private.key", &certified.signing_key.serialize_pem());
        }
        match server {
            "minio" => store.spawn(
                &format!("server --certs-dir . --address 127.0.0.1:{port} data"),
                &[
                    ("MINIO_ROOT_USER", KEY_ID),
                    ("MINIO_ROOT_PASSWORD", SECRET),
                    ("MINIO_UPDATE", "off"),
                    ("MINIO_BROWSER", "off"),
                ],
            ),
            "azurite" => store.start_azurite(port),
            "garage" => store.start_garage(port, rpc_port),
            _ => store.spawn(&format!("-H 127.0.0.1 -p {port}"), &[]),
        }
        store.eventually(|| store.request("PUT", if store.scheme == "az" { "?restype=container" } else { "" }));
        Some(store)
    }

    fn start_azurite(&mut self, port: u16) {
        let flags = "--silent --disableTelemetry --skipApiVersionCheck --inMemoryPersistence";
        self.spawn(
            &format!("{flags} --blobHost 127.0.0.1 --blobPort {port}"),
            &[("AZURITE_ACCOUNTS", &format!("{ACCOUNT}:{SECRET}"))],
        );
        (self.scheme, self.endpoint) = ("az", format!("{}/{ACCOUNT}", self.endpoint));
        self.variables = vec![("AZURE_STORAGE_ACCOUNT", ACCOUNT.into()), ("AZURE_STORAGE_KEY", SECRET.into())];
    }

    fn start_garage(&mut self, port: u16, rpc_port: u16) {
        let config = format!(
            "metadata_dir = 'meta'\ndata_dir = 'data'\nreplication_factor = 1\nrpc_secret = '{SECRET}'\n\
             rpc_bind_addr = '127.0.0.1:{rpc_port}'\nrpc_public_addr = '127.0.0.1:{rpc_port}'\n\
             [s3_api]\ns3_region = 'us-east-1'\napi_bind_addr = '127.0.0.1:{port}'\n"
        );
        self.write("garage.toml", &config);
        self.spawn("-c garage.toml server", &[]);
        let garage = |arguments: &str| {
            self.eventually(|| output(&mut self.command("garage", &format!("-c garage.toml {arguments}"))))
        };
        garage(&format!("layout assign -z test -c 10G {:.16}", garage("node id -q")));
        garage("layout apply --version 1");
        garage(&format!("key import --yes {KEY_ID} {SECRET}"));
        garage(&format!("key allow --create-bucket {KEY_ID}"));
    }

    fn spawn(&mut self, arguments: &str, variables: &[(&str, &str)]) {
        let log = File::create(self.path("log")).expect("a log file");
        let mut command = self.command(&self.server, arguments);
        command.envs(variables.iter().copied()).stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        self.process = Some(command.spawn().expect("the server starts"));
    }

    fn eventually(&self, attempt: impl FnMut() -> Result<String, String>) -> String {
        let with_log = |error| (error, fs::read_to_string(self.path("log")));
        wait_for(&self.server, START_DEADLINE, attempt).map_err(with_log).expect("the server becomes ready")
    }

    fn command(&self, name: &str, arguments: &str) -> Command {
        let mut command = Command::new(program(name));
        isolate(&mut command)
            .args(arguments.split(' '))
            .current_dir(&self.directory)
            .env("HOME", self.directory.path());
        command
    }

    fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    fn write(&self, name: &str, text: &str) -> String {
        fs::write(self.path(name), text).expect("the directory is writable");
        self.path(name)
    }
}

impl Drop for ObjectStore {
    fn drop(&mut self) {
        if let Some(process) = &mut self.process {
            drop(process.kill().and_then(|()| process.wait()));
        }
    }
}

fn program(name: &str) -> PathBuf {
    Path::new(&std::env::var_os("HOLDFAST_CACHE").unwrap_or_default()).join("test-servers").join(name)
}

fn output(command: &mut Command) -> Result<String, String> {
    let output = command.output().map_err(|error| format!("{:?}: {error}", command.get_program()))?;
    let [stdout, stderr] = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    if output.status.success() { Ok(stdout) } else { Err(stderr + &stdout) }
}
