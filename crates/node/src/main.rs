//! The entry point of `holdfastd`, the storage daemon.

use std::process::ExitCode;

fn main() -> ExitCode {
    node::main(std::env::args_os())
}
