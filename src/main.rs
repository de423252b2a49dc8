//! The `ktcw-vm` executable. Its code is in the library, so that tests can use it too.

use std::process::ExitCode;

fn main() -> ExitCode {
    ktcw_vm::cli::main()
}
