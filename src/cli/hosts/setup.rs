//! `ktcw-vm setup`, which `up` also offers to a user on a terminal.

use crate::cli::args::{Cli, SetupArgs};
use crate::cli::hosts::libvirt::creates_local_cluster;
use crate::cli::{exit, render};
use ktcw_engine::OpError;
use ktcw_host::setup::{Purpose, Setup};
use ktcw_host::{access, program, sudo};
use std::io::IsTerminal as _;
use std::process::Command;

/// Makes this computer ready, through sudo if there is work for root. Call it before any thread starts.
pub(crate) fn run(args: &SetupArgs) -> Result<u8, OpError> {
    let setup = Setup { purposes: &args.purposes, program: &sudo::own_program()?, say: &|line| render::status(line) };
    Ok(setup.run()?)
}

/// Runs the setup before a command that would fail for lack of libvirt or of access to it. In a script, that command fails instead, and
/// its hint names the setup. Returns the exit code of a setup that has failed.
pub(crate) fn run_before_first_cluster(cli: &Cli) -> Result<Option<u8>, OpError> {
    let is_unready = || !program::installed("virsh") || access::to_libvirt().is_some();
    if !(std::io::stdin().is_terminal() && creates_local_cluster(cli) && is_unready()) {
        return Ok(None);
    }
    let has_image = ktcw_image::find(&ktcw_image::cache_dir()).is_ok_and(|image| image.is_some());
    let purposes = [Purpose::Run, Purpose::Access].into_iter().chain((!has_image).then_some(Purpose::Image));
    let mut setup = Command::new(sudo::own_program()?);
    let status = setup.arg("setup").args(purposes.map(Purpose::name)).status().map_err(OpError::failed)?;
    Ok((!status.success()).then(|| exit::of_program(status)))
}
