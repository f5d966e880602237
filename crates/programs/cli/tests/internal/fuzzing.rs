//! Fuzz targets for the files that the CLI parses.

use std::path::Path;

use crate::config::{Configuration, Context};

const FILE: &str = "config.toml";

/// Parses a configuration file and checks that it round-trips.
pub fn configuration(bytes: &[u8]) {
    let file = Path::new(FILE);
    let Ok(configuration) = Configuration::decode(file, bytes.to_vec()) else { return };
    let text = configuration.encode(file).expect("a parsed configuration serializes");
    assert_eq!(Configuration::decode(file, text.into_bytes()).ok(), Some(configuration), "round trip");
}

/// Returns a seed input with one context.
pub fn configuration_example() -> Vec<u8> {
    let endpoints = vec!["node-1:7400".to_owned(), "node-2:7400".to_owned()];
    let context = Context {
        cluster: "a cluster".to_owned(),
        endpoints,
        user: Some("ada".to_owned()),
        export: None,
        socket: None,
    };
    let contexts = [("home".to_owned(), context)].into();
    let configuration = Configuration { current: Some("home".to_owned()), contexts };
    configuration.encode(Path::new(FILE)).expect("the example serializes").into_bytes()
}
