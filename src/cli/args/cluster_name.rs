//! The value of `--cluster`, and where it comes from.

use clap::builder::{StringValueParser, TypedValueParser};
use clap::parser::ValueSource;
use clap::{Arg, Command, Error};
use std::ffi::OsStr;
use std::ops::Deref;

/// The name of a cluster as the user gave it. It is not validated yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum GivenName {
    /// The user has typed it for this command.
    Option(String),
    /// It is in `KTCW_CLUSTER`, which the user may have set long ago.
    Variable(String),
}

impl Deref for GivenName {
    type Target = str;

    fn deref(&self) -> &str {
        let (GivenName::Option(name) | GivenName::Variable(name)) = self;
        name
    }
}

#[derive(Clone)]
pub(crate) struct GivenNameParser;

impl TypedValueParser for GivenNameParser {
    type Value = GivenName;

    fn parse_ref(&self, command: &Command, arg: Option<&Arg>, value: &OsStr) -> Result<GivenName, Error> {
        self.parse_ref_(command, arg, value, ValueSource::CommandLine)
    }

    fn parse_ref_(&self, command: &Command, arg: Option<&Arg>, value: &OsStr, source: ValueSource) -> Result<GivenName, Error> {
        let name = StringValueParser::new().parse_ref(command, arg, value)?;
        Ok(if source == ValueSource::EnvVariable { GivenName::Variable(name) } else { GivenName::Option(name) })
    }
}
