//! Plans the floating addresses of a file.

use client::Client;
use serde_json::json;
use types::{ErrorKind, FloatingAddress};
use wire::v1;

use super::diff::Diff;
use super::file::{Declarations, Source};
use super::{Desired, Steps, with_undeclared};
use crate::commands::sharing::address::ip;
use crate::error::CliError;

pub async fn plan(source: &Source, declared: &Declarations, client: &Client) -> Result<Steps, CliError> {
    if declared.address.is_empty() {
        return Ok(Steps::new());
    }
    let existing = client.floating_addresses().await?;
    let fields = |interface: &str| vec![("interface", json!(interface))];
    let mut steps = Steps::new();
    for (name, entry) in &declared.address {
        let invalid = |reason: String| source.entry_error("address", name, entry, reason);
        let interface = &entry.get_ref().interface;
        let wanted = FloatingAddress::new(name, interface).map_err(|error| invalid(error.to_string()))?;
        if steps.iter().any(|(diff, _)| ip(&diff.name) == Some(wanted.ip)) {
            return Err(invalid("it is declared twice".to_owned()));
        }
        let request = v1::CreateAddressRequest {
            address: wanted.to_string(),
            interface: interface.clone(),
            validate_only: false,
        };
        let current = existing.iter().find(|current| ip(&current.address) == Some(wanted.ip));
        match current {
            // The interface is only a preference, which the nodes need not follow.
            Some(current) if current.address == request.address => {}
            Some(v1::Address { address, .. }) => {
                return Err(invalid(format!("it exists as {address}: change it with `holdfast address update`")));
            }
            None => {
                match client.create_address(v1::CreateAddressRequest { validate_only: true, ..request.clone() }).await {
                    Err(error) if error.kind() == ErrorKind::InvalidRequest => return Err(invalid(error.to_string())),
                    result => drop(result?),
                }
            }
        }
        let diff = Diff::new("address", &request.address, current.map(|_| fields(interface)), fields(interface));
        steps.push((diff, Desired::Address(request)));
    }
    Ok(with_undeclared(steps, "address", existing.into_iter().map(|current| current.address)))
}
