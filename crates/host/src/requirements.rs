//! What a host needs. The list is `setup/requirements.txt`.

use crate::program::{self, answer, installed, system_file};

const LIST: &str = include_str!("../../../setup/requirements.txt");

/// Where the known distributions keep libraries.
const LIBRARIES: [&str; 3] = ["/usr/lib", "/usr/lib64", "/usr/lib/x86_64-linux-gnu"];
/// Where they keep headers.
const HEADERS: [&str; 3] = ["/usr/include", "/usr/local/include", "/usr/include/x86_64-linux-gnu"];

/// A program or a file that a host needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Requirement {
    /// The name for messages, and for [`Family::install`](crate::distro::Family::install).
    pub name: &'static str,
    /// The groups that it belongs to, separated by commas.
    groups: &'static str,
    /// The package for each of Debian, Fedora, RHEL, Arch Linux and openSUSE; `-` if none is known.
    pub(crate) packages: [&'static str; 5],
    /// How to find it: a kind, a colon, and the [candidates](Requirement::candidates).
    test: &'static str,
}

pub(crate) fn all() -> impl Iterator<Item = Requirement> {
    LIST.lines().filter(|line| !line.starts_with('#')).filter_map(|line| {
        let [groups, name, packages @ .., test]: [&str; 8] = line.split_whitespace().collect::<Vec<_>>().try_into().ok()?;
        Some(Requirement { name, groups, packages, test })
    })
}

/// The requirements of a group, such as `run` or `image`. The list's header explains the groups.
pub fn of(group: &str) -> impl Iterator<Item = Requirement> {
    all().filter(move |requirement| requirement.is_in(group))
}

impl Requirement {
    /// The names of programs and the absolute paths of which one must exist.
    pub fn candidates(&self) -> Vec<String> {
        match self.test.split_once(':') {
            Some(("lib", file)) => LIBRARIES.map(|directory| format!("{directory}/{file}")).into(),
            Some(("include", file)) => HEADERS.map(|directory| format!("{directory}/{file}")).into(),
            Some((_, names)) => names.split(',').map(str::to_owned).collect(),
            None => Vec::new(),
        }
    }

    /// Whether it is a library or a header, which an unknown distribution may keep anywhere.
    pub(crate) fn is_library(&self) -> bool {
        self.test.starts_with("lib:") || self.test.starts_with("include:")
    }

    pub(crate) fn is_in(&self, group: &str) -> bool {
        self.groups.split(',').any(|own| own == group)
    }

    /// Whether this host has it.
    pub fn is_met(&self) -> bool {
        let succeeds = |name: &str, arguments: [&str; 2]| answer(program::command(name).args(arguments)).is_some();
        match self.test.split_once(':') {
            Some(("pc", library)) => succeeds("pkg-config", ["--exists", library]),
            // Only the system's Python finds packaged modules, and it may not be the first on the PATH.
            Some(("python", module)) => {
                ["/usr/bin/python3", "python3"].iter().any(|python| succeeds(python, ["-c", &format!("import {module}")]))
            }
            _ => self
                .candidates()
                .iter()
                .any(|name| if name.starts_with('/') { system_file(name).exists() } else { installed(name) }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_line_is_a_requirement() {
        assert_eq!(all().count(), LIST.lines().filter(|line| !line.starts_with('#')).count());
    }

    /// These scripts run where the list is not: on another host, and in a namespace.
    #[test]
    fn scripts_demand_only_programs_of_the_list() {
        for script in [
            include_str!("../../adapters/src/hosts/inspect.sh"),
            include_str!("../../commands/src/hosts/private_libvirt/daemons.sh"),
        ] {
            let (_, rest) = script.split_once("for program in ").expect("a list of programs");
            for program in rest.split(';').next().expect("its end").split(' ') {
                assert!(all().any(|requirement| requirement.name == program), "{program}");
            }
        }
    }

    #[test]
    fn the_debian_package_depends_on_everything_that_runs_vms() {
        let (_, rest) = include_str!("../../../Cargo.toml").split_once("depends = \"\"\"").expect("its dependencies");
        let depends: Vec<&str> = rest.split('"').next().expect("a list").split([',', ' ', '\\', '\n']).collect();
        for requirement in ["run", "emulation", "extra"].into_iter().flat_map(of) {
            assert!(depends.contains(&requirement.packages[0]), "{}", requirement.name);
        }
    }
}
