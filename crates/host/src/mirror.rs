//! Finds the Debian mirror that apt uses on this host. Other distributions have none. Does not contact it.

use crate::distro;
use crate::program::{self, answer};

/// This variable names a mirror instead. Unlike an option, it keeps a login off the command line.
pub const VARIABLE: &str = "KTCW_MIRROR";

/// The URL in [`VARIABLE`], or else that of Debian's main archive among apt's sources.
pub fn default_url() -> Option<String> {
    std::env::var(VARIABLE).ok().filter(|url| !url.is_empty()).or_else(of_apt)
}

/// The URL of Debian's main archive among apt's sources.
pub(crate) fn of_apt() -> Option<String> {
    let downloaded = list_sources(&[]);
    if !downloaded.is_empty() {
        return published_by_debian(&parse(&downloaded));
    }
    // apt has not downloaded any index yet, as in a new container. So it does not know who publishes a source.
    let configured = list_sources(&["-o", "APT::Get::IndexTargets::ReleaseInfo=false"]);
    with_updates(&parse(&configured)).filter(|_| distro::os_value("ID") == "debian")
}

/// Whether apt has downloaded the index of a release, such as `bookworm-backports`.
pub(crate) fn has_release(release: &str) -> bool {
    parse(&list_sources(&[])).iter().any(|source| source.release == release)
}

/// One `URI RELEASE ORIGIN` on each line. The text is empty if apt cannot be run.
fn list_sources(options: &[&str]) -> String {
    let question = ["indextargets", "--format", "$(REPO_URI) $(RELEASE) $(ORIGIN)", "Created-By: Packages"];
    answer(program::command("apt-get").args(options).args(question)).unwrap_or_default()
}

/// One of apt's sources.
struct Source<'a> {
    uri: &'a str,
    release: &'a str,
    /// Its publisher, or a placeholder.
    origin: &'a str,
}

fn parse(list: &str) -> Vec<Source<'_>> {
    let sources = list.lines().filter_map(|line| {
        let mut words = line.splitn(3, ' ');
        Some(Source { uri: words.next()?.trim_end_matches('/'), release: words.next()?, origin: words.next()? })
    });
    sources.collect()
}

/// The source that Debian has signed for a whole release, and not only for its updates or backports. A path says nothing: those of
/// Docker and of many others end in `/debian` too.
fn published_by_debian(sources: &[Source]) -> Option<String> {
    let main = sources.iter().find(|source| source.origin == "Debian" && !source.release.contains('-'));
    main.map(|source| source.uri.to_owned())
}

/// The source that has a release and its updates, as only the distribution's own has; or else the only source.
fn with_updates(sources: &[Source]) -> Option<String> {
    let has_updates = |main: &&Source| {
        sources.iter().any(|other| other.uri == main.uri && other.release.strip_suffix("-updates") == Some(main.release))
    };
    let only = sources.first().filter(|first| sources.iter().all(|other| other.uri == first.uri));
    sources.iter().find(has_updates).or(only).map(|source| source.uri.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIRROR: &str = "http://a.example/debian";

    #[test]
    fn only_what_debian_publishes_is_its_mirror() {
        let others = "http://u.example/ubuntu/ noble Ubuntu\nhttp://docker.example/linux/debian/ trixie Docker\n\
                      http://tool.example/debian/ stable $(ORIGIN)\nhttp://a.example/debian-security/ trixie-security Debian\n";
        assert_eq!(published_by_debian(&parse(others)), None);
        assert_eq!(published_by_debian(&parse(&format!("{others}{MIRROR}/ trixie Debian\n"))).as_deref(), Some(MIRROR));
    }

    #[test]
    fn before_the_first_update_the_mirror_is_the_source_with_updates_or_the_only_one() {
        let main = format!("{MIRROR}/ trixie $(ORIGIN)\n");
        let both = format!("http://docker.example/linux/debian/ trixie $(ORIGIN)\n{main}");
        assert_eq!(with_updates(&parse(&main)).as_deref(), Some(MIRROR));
        assert_eq!(with_updates(&parse(&both)), None);
        assert_eq!(with_updates(&parse(&format!("{both}{MIRROR}/ trixie-updates $(ORIGIN)\n"))).as_deref(), Some(MIRROR));
    }
}
