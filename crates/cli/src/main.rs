//! Entry point of `holdfast`.

use std::process::ExitCode;

fn main() -> ExitCode {
    cli::main()
}
