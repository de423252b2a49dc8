//! The option that selects text or JSON output.

use clap::{Args, ValueEnum};

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    Text,
    Json,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct Output {
    /// Same as --format
    #[arg(short, value_enum)]
    pub output: Option<Format>,
}
