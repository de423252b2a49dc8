//! Writes the manual pages of all commands to the directory in the first argument, for `make dist`.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let directory = std::env::args_os().nth(1).ok_or("usage: manual DIRECTORY")?;
    Ok(clap_mangen::generate_to(ktcw_vm::cli::visible_commands(), directory)?)
}
