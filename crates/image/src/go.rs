//! Runs the Go compiler. The code of this file is part of the key of every Go stage, so change it only to change the programs.

use crate::command::Tool;
use crate::inputs::{GoModule, Target};
use crate::toolchain;
use std::path::Path;

/// Makes Go use exactly the modules in go.mod and go.sum.
pub(crate) const PINNED: &str = "-mod=readonly";

/// The `go` command of this version, for the module in `directory`.
pub(crate) fn command(go_version: &str, directory: &Path) -> Tool {
    Tool::new("go")
        .directory(directory)
        .env("CGO_ENABLED", "0")
        .env("GOOS", "linux")
        .env("GOARCH", "amd64")
        .env("GOAMD64", "v1")
        .env("GOWORK", "off")
        .env("GOTOOLCHAIN", toolchain::gotoolchain(go_version))
        // Saves CPU time: the compiler collects garbage less often, and skips debug information that the linker would drop.
        .env("GOGC", "400")
        .env("GOFLAGS", "-gcflags=all=-dwarf=false")
}

/// Makes a [`command`] write one program to the directory `output`. `mode`: the option `-mod`.
pub(crate) fn build(go: Tool, module: &GoModule, target: &Target, mode: &str, output: &Path) -> Tool {
    let variables: String = module.variables.iter().map(|variable| format!(" -X {variable}")).collect();
    go.args(["build", "-trimpath", "-buildvcs=false", mode, "-tags", target.tags, "-ldflags"])
        .arg(format!("-s -w -buildid={variables}"))
        .arg("-o")
        .arg(output.join(target.binary))
        .arg(target.package)
}
