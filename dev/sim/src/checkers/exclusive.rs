//! No address or exclusive lease has two holders, and every job ends.

use std::net::IpAddr;

use serde_json::Value;

use crate::Failure;
use crate::cluster::Output;
use crate::services::Kernels;
use crate::workloads::operator::{Operator, number, text};

const CHECKER: &str = "exclusive";

/// Checks that at most one machine has an address.
pub(crate) fn address(kernels: &Kernels, ip: IpAddr) -> Result<(), Failure> {
    let holders: Vec<_> = kernels.holders(ip).iter().map(|index| format!("n{}", index + 1)).collect();
    if holders.len() > 1 { Err(Failure::new(CHECKER, format!("{holders:?} all have {ip}"))) } else { Ok(()) }
}

/// Checks, in the rows of `fs leases`, that no other session has a lease on an exclusively leased directory.
pub(crate) fn leases(rows: &[Value]) -> Result<(), Failure> {
    for one in rows.iter().filter(|row| text(row, "mode") == "exclusive") {
        let conflicts =
            |other: &&Value| number(other, "lin") == number(one, "lin") && other.get("session") != one.get("session");
        if let Some(other) = rows.iter().find(conflicts) {
            return Err(Failure::new(CHECKER, format!("the lease {one} conflicts with {other}")));
        }
    }
    Ok(())
}

/// Waits until no job is queued or running.
pub(crate) fn jobs_end(operator: &Operator) -> Result<(), Failure> {
    let is_active = |job: &Value| matches!(text(job, "state"), "queued" | "running");
    let have_ended = |output: &Output| output.code == Some(0) && !output.rows().iter().any(is_active);
    operator.repeat("job list", &[], have_ended).map(drop)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn exclusive_lease_conflicts_with_any_other_on_its_directory() {
        let lease = |lin: u64, mode: &str, session: u64| json!({ "lin": lin, "mode": mode, "session": session });
        assert!(leases(&[lease(1, "shared", 1), lease(1, "shared", 2), lease(2, "exclusive", 1)]).is_ok());
        assert!(leases(&[lease(1, "shared", 1), lease(1, "exclusive", 2)]).is_err());
    }
}
