//! Histories of the namespace are linearizable. A write that has failed or timed out may take effect at any later time.

#[path = "../../../load/src/registers/history.rs"]
mod history;

pub(crate) use self::history::Operation;
use crate::{Failure, World};

/// Checks the history of one register. One that fails is added to the trace.
pub(crate) fn check(world: &World, register: usize, operations: &[Operation]) -> Result<(), Failure> {
    if history::is_linearizable(operations) {
        return Ok(());
    }
    operations.iter().for_each(|operation| world.record(format_args!("register {register}: {operation:?}")));
    Err(Failure::new("linearizable", format!("no order explains the operations on register {register}")))
}
