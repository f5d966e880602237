//! The options that override the configuration file, or stand in for it.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use clap::Args;
use runtime::Files;
use toml::{Table, Value};

use super::instance::{Instance, listeners};
use super::{Config, ConfigError, NfsConfig, read_text, syntax_error};

/// Stands for the file in errors if there is none.
const COMMAND_LINE: &str = "the command line";

/// Settings on the command line.
#[derive(Debug, Default, PartialEq, Eq, Args)]
pub struct Overrides {
    /// Keep everything in this directory: metadata in DIR/data, and blocks in DIR/volume-1
    ///
    /// No configuration file is needed then. Further nodes on one host choose other ports, and keep them. Without
    /// a file, the first one serves NFS if port 2049 is free.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Name the node [default: the host name]
    #[arg(long)]
    name: Option<String>,
    /// Listen for nodes and clients on this address [default: 0.0.0.0:7400]
    #[arg(long, value_name = "ADDR")]
    listen: Option<SocketAddr>,
    /// Tell nodes and clients to connect to this address [default: this host's, with the port of --listen]
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Option<String>,
}

impl Overrides {
    /// Returns the configuration in `file`, if any, with these settings. `instance` is that of `--data-dir`.
    ///
    /// # Errors
    /// The file is unreadable, or the result is invalid.
    pub fn load(&self, files: &Files, file: Option<&Path>, instance: Option<&Instance>) -> Result<Config, ConfigError> {
        let path = file.unwrap_or(Path::new(COMMAND_LINE));
        if *self == Self::default() {
            // Only errors from the text itself have line numbers.
            return Config::read(files, path);
        }
        let syntax = |error: toml::de::Error| syntax_error(path, error);
        let text = file.map(|file| read_text(files, file)).transpose()?.unwrap_or_default();
        let mut table: Table = toml::from_str(&text).map_err(syntax)?;
        self.apply(&mut table);
        if let Some(instance) = instance {
            // Replacing them would start an empty node beside the data.
            if table.contains_key("data_dir") || table.contains_key("volumes") {
                let reason = format!("{} sets `data_dir` or `volumes`: leave out the option", path.display());
                return Err(invalid_data_dir(reason));
            }
            apply_instance(instance, &mut table);
        }
        let mut config: Config = Value::Table(table).try_into().map_err(syntax)?;
        let listen = config.network.listen;
        if instance.is_some() && config.network.advertise.is_empty() && listen.ip().is_unspecified() {
            config.network.advertise = format!(":{}", listen.port());
        }
        if file.is_none() {
            let address = instance.and_then(|instance| instance.nfs_listener(listen.ip()));
            config.nfs =
                address.map(|listen| NfsConfig { listen, on_demand: false, manage_gids: false, portmapper: None });
        }
        config.completed(path)
    }

    fn apply(&self, table: &mut Table) {
        if let Some(name) = &self.name {
            table.insert("name".to_owned(), Value::String(name.clone()));
        }
        let Some(network) = section(table, "network") else { return };
        if let Some(listen) = self.listen {
            network.insert("listen".to_owned(), Value::String(listen.to_string()));
        }
        if let Some(advertise) = &self.advertise {
            network.insert("advertise".to_owned(), Value::String(advertise.clone()));
        }
    }
}

pub(super) fn invalid_data_dir(reason: String) -> ConfigError {
    ConfigError::Value { path: COMMAND_LINE.into(), key: "--data-dir", reason }
}

/// Sets the directories, and supplies the listeners that are not set.
fn apply_instance(instance: &Instance, table: &mut Table) {
    let path = |path: &Path| Value::String(path.to_string_lossy().into_owned());
    table.insert("data_dir".to_owned(), path(&instance.dir.join("data")));
    table.insert("volumes".to_owned(), Value::Array(vec![path(&instance.dir.join("volume-1"))]));
    set_default(table, "admin", "socket", path(&instance.socket()));
    for (name, address) in listeners(instance.number) {
        set_default(table, name, "listen", Value::String(address.to_string()));
    }
}

fn set_default(table: &mut Table, name: &str, key: &str, value: Value) {
    if let Some(section) = section(table, name) {
        section.entry(key.to_owned()).or_insert(value);
    }
}

/// Returns the table `[name]`, creating it if needed. A value of another type is left for the parser to reject.
fn section<'a>(table: &'a mut Table, name: &str) -> Option<&'a mut Table> {
    table.entry(name.to_owned()).or_insert_with(|| Value::Table(Table::new())).as_table_mut()
}
