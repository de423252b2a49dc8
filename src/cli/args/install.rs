//! The options of `drill new` that say what to install. Their order matters, and a derived parser would lose it.

use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use ktcw_explore::scaffold::{ChartOption, InstallOption};

/// The options, in the order of the command line.
#[derive(Debug, Clone, Default)]
pub(crate) struct InstallArgs(pub Vec<InstallOption>);

/// Declares an option that can be repeated. `parse` turns each of its values into an [`InstallOption`].
fn option(name: &'static str, value_name: &'static str, help: &'static str, parse: fn(String) -> InstallOption) -> Arg {
    let parser = clap::builder::TypedValueParser::map(clap::builder::StringValueParser::new(), parse);
    Arg::new(name).long(name).value_name(value_name).help(help).action(ArgAction::Append).value_parser(parser).requires("url")
}

fn options() -> [Arg; 10] {
    use InstallOption::{Chart, Manifest, Namespace, OfChart};
    [
        option("manifest", "PATH", "Manifest, directory or kustomization to apply", |path| Manifest(path.into()))
            .alias("manifests"),
        option("chart", "CHART", "Helm chart to install: a directory, an archive, REPOSITORY/NAME or oci://…", Chart),
        option("version", "VERSION", "Version of that chart [default: the newest]", |version| {
            OfChart(ChartOption::Version(version))
        }),
        option("repo", "URL", "Repository of that chart, if Helm has no name for it", |url| OfChart(ChartOption::Repo(url))),
        option("plain-http", "", "The registry of that chart has no TLS", |_| OfChart(ChartOption::PlainHttp))
            .num_args(0)
            .default_missing_value(""),
        option("values", "FILE", "Values for that chart", |file| OfChart(ChartOption::Values(file.into()))).short('f'),
        option("set", "KEY=VALUE", "A value for that chart", |assignment| OfChart(ChartOption::Set(assignment))),
        option("set-string", "KEY=VALUE", "Like --set, but the value is always a string", |assignment| {
            OfChart(ChartOption::SetString(assignment))
        }),
        option("release", "NAME", "Release of that chart [default for the last chart: the name of the file]", |name| {
            OfChart(ChartOption::Release(name))
        }),
        option("namespace", "NAME", "After --chart: its namespace. Otherwise that of the application", Namespace).short('n'),
    ]
}

/// Instructions for Helm often have this option. It changes nothing, because a setup always creates its namespaces.
fn create_namespace() -> Arg {
    Arg::new("create-namespace").long("create-namespace").action(ArgAction::Count).help("Has no effect").hide(true)
}

impl Args for InstallArgs {
    fn augment_args(command: Command) -> Command {
        command
            .args(options().map(|option| option.help_heading("What to install, in the order of these options")))
            .arg(create_namespace())
    }

    fn augment_args_for_update(command: Command) -> Command {
        InstallArgs::augment_args(command)
    }
}

impl FromArgMatches for InstallArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<InstallArgs, clap::Error> {
        let mut found = Vec::new();
        for option in options() {
            let name = option.get_id().as_str();
            let positions = matches.indices_of(name).into_iter().flatten();
            found.extend(positions.zip(matches.get_many::<InstallOption>(name).into_iter().flatten().cloned()));
        }
        found.sort_by_key(|(position, _)| *position);
        Ok(InstallArgs(found.into_iter().map(|(_, option)| option).collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = InstallArgs::from_arg_matches(matches)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_options_keep_their_order() {
        use InstallOption::{Chart, Manifest, OfChart};
        let command = InstallArgs::augment_args(Command::new("new").arg(Arg::new("url").long("url")));
        let words = "new --chart a --plain-http --manifest b --url u --chart=c --plain-http --set d=e".split(' ');
        let found = InstallArgs::from_arg_matches(&command.try_get_matches_from(words).expect("valid")).expect("valid").0;
        let plain_http = || OfChart(ChartOption::PlainHttp);
        let set = OfChart(ChartOption::Set("d=e".into()));
        assert_eq!(found, [Chart("a".into()), plain_http(), Manifest("b".into()), Chart("c".into()), plain_http(), set]);
    }

    #[test]
    fn further_options_of_helm_are_accepted() {
        let command = InstallArgs::augment_args(Command::new("new").arg(Arg::new("url").long("url")));
        let words = "new --url u --create-namespace --set-string a=1 --create-namespace".split(' ');
        let found = InstallArgs::from_arg_matches(&command.try_get_matches_from(words).expect("valid")).expect("valid").0;
        assert_eq!(found, [InstallOption::OfChart(ChartOption::SetString("a=1".into()))]);
    }
}
