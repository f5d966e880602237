//! What the command line reads from its directory, as functions of bytes: for the fuzzer (crate `fuzz`), and for nobody
//! else.

use std::path::Path;

use crate::context::{Configuration, Context};

const FILE: &str = "config.toml";

/// The configuration file.
pub fn configuration(bytes: &[u8]) {
    let file = Path::new(FILE);
    let Ok(configuration) = Configuration::decode(file, bytes.to_vec()) else { return };
    let text = configuration.encode(file).expect("what was read can be written");
    assert_eq!(Configuration::decode(file, text.into_bytes()).ok(), Some(configuration), "it comes back as it was");
}

/// A configuration with a context.
#[must_use]
pub fn configuration_example() -> Vec<u8> {
    let endpoints = vec!["node-1:7400".to_owned(), "node-2:7400".to_owned()];
    let context = Context { cluster: "a cluster".to_owned(), endpoints };
    let contexts = [("home".to_owned(), context)].into();
    let configuration = Configuration { current: Some("home".to_owned()), contexts };
    configuration.encode(Path::new(FILE)).expect("plain texts can be written").into_bytes()
}
