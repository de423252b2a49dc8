//! `ktcw-vm tour`: a guided tour of a running cluster. `steps.toml` has the steps; `Guide` fills in names and addresses.

use ktcw_engine::cluster::session::Session;
use ktcw_engine::cluster::tools;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_model::plan::{Ca, PkiItem};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ffi::OsString;

/// One step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TourStep {
    /// The chapter, such as `etcd` or `the API`.
    pub part: String,
    /// The heading within the chapter, such as `the leader`.
    pub title: String,
    /// The explanation that comes before the command.
    pub say: String,
    /// A shell command with placeholders in braces.
    pub run: String,
    /// What to notice in the output.
    pub look: String,
    /// A text that the output of a healthy cluster contains.
    pub shows: String,
    /// The smallest cluster for this step. By default, any cluster is large enough.
    #[serde(default)]
    pub needs: Needs,
    /// The command's timeout in seconds of cluster time. Default: 60.
    #[serde(default = "minute")]
    pub seconds: u16,
}

fn minute() -> u16 {
    60
}

/// The minimum numbers of etcd members and workers for a step.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Needs {
    pub(crate) members: u8,
    pub(crate) workers: u8,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    step: Vec<TourStep>,
}

/// The progress of the user: the number of the next step, from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TourProgress {
    pub(crate) next: u16,
}

/// All steps, in their order.
///
/// # Errors
/// The built-in `steps.toml` is invalid, which is a bug.
pub fn steps() -> Result<Vec<TourStep>, toml::de::Error> {
    toml::from_str::<File>(include_str!("tour/steps.toml")).map(|file| file.step)
}

impl TourStep {
    /// Says what the step needs if a cluster of this size is too small, or returns `None`.
    pub fn missing(&self, members: usize, workers: usize) -> Option<String> {
        shortage("etcd member", self.needs.members, members).or_else(|| shortage("worker", self.needs.workers, workers))
    }

    /// The command with all placeholders replaced.
    pub fn command(&self, words: &BTreeMap<&str, String>) -> String {
        words.iter().fold(self.run.trim_end().to_owned(), |line, (word, value)| line.replace(&format!("{{{word}}}"), value))
    }
}

fn shortage(what: &str, needs: u8, has: usize) -> Option<String> {
    (has < usize::from(needs)).then(|| format!("it needs {needs} {what}{}", if needs == 1 { "" } else { "s" }))
}

/// The step to start with, from 1: the requested one, else the saved one, else the first. Returns `None` if the tour is finished.
///
/// # Errors
/// A message with the accepted range if `asked` is not between 1 and `steps`.
pub fn begin(asked: Option<u16>, place: Option<TourProgress>, steps: u16) -> Result<Option<u16>, String> {
    match (asked, place) {
        (Some(asked), _) if (1..=steps).contains(&asked) => Ok(Some(asked)),
        (Some(asked), _) => Err(format!("--step: {asked}; accepted: 1 to {steps}")),
        (None, Some(place)) if place.next > steps => Ok(None),
        (None, Some(place)) => Ok(Some(place.next.max(1))),
        (None, None) => Ok(Some(1)),
    }
}

/// The progress to save, or `None` for a tour that runs without a user.
pub fn kept(next: u16, alone: bool) -> Option<TourProgress> {
    (!alone).then_some(TourProgress { next })
}

/// The tour of a particular cluster.
pub struct Guide {
    session: Session,
    /// The environment variables for the commands of the steps.
    pub environment: Vec<(OsString, OsString)>,
    /// The values of the placeholders.
    pub words: BTreeMap<&'static str, String>,
}

impl Guide {
    /// Collects the paths and addresses that the steps need. Does not contact the VMs.
    ///
    /// # Errors
    /// `Kind::Failed` if `kubectl`, `etcdctl` or the admin's credentials are missing. See also the [common errors](crate#errors).
    pub fn open(env: &Env) -> Result<Guide, OpError> {
        let session = Session::open(env)?;
        // `ktcw-vm` sets these variables itself.
        let mut environment = tools::environment(&session)?;
        environment.retain(|(name, _)| name != "KUBECONFIG" && !name.to_string_lossy().starts_with("ETCDCTL_"));
        let words = words(&session)?;
        Ok(Guide { session, environment, words })
    }

    /// The numbers of etcd members and of workers in the cluster.
    pub fn size(&self) -> (usize, usize) {
        (self.session.plan.controllers().count(), self.session.plan.workers().count())
    }

    /// Where the user has left the tour, or `None` if no progress was saved.
    ///
    /// # Errors
    /// `Kind::Failed` if `tour.json` in the cluster's directory cannot be read or parsed.
    pub fn place(&self) -> Result<Option<TourProgress>, OpError> {
        Ok(self.session.dir.load_tour()?)
    }

    /// Saves where the next tour continues. Needs no lock: the last write wins.
    ///
    /// # Errors
    /// `Kind::Failed` if `tour.json` in the cluster's directory cannot be written.
    pub fn keep(&self, place: TourProgress) -> Result<(), OpError> {
        Ok(self.session.dir.save_tour(&place)?)
    }
}

/// The values of the placeholders for this cluster.
fn words(session: &Session) -> Result<BTreeMap<&'static str, String>, OpError> {
    let plan = &session.plan;
    Ok(BTreeMap::from([
        ("ca", quoted_path(session, &PkiItem::CaCert { ca: Ca::Kubernetes })?),
        ("cert", quoted_path(session, &PkiItem::Cert { id: "admin".to_owned() })?),
        ("key", quoted_path(session, &PkiItem::Key { id: "admin".to_owned() })?),
        ("vip", plan.network.vip.to_string()),
        ("member", plan.controllers().next().map(|node| node.name.to_string()).unwrap_or_default()),
        ("worker", plan.workers().next().map(|node| node.name.to_string()).unwrap_or_default()),
        ("members", plan.controllers().map(|node| node.name.to_string()).collect::<Vec<_>>().join(" ")),
        ("image", plan.resolved.image.versions.pause_image()),
    ]))
}

/// The path of a key or a certificate, quoted for the shell.
fn quoted_path(session: &Session, item: &PkiItem) -> Result<String, OpError> {
    let path = session.keyring.path(item).ok_or_else(|| {
        OpError::failed(format!("{item} is not in the key store")).hint("ktcw-vm up creates missing keys and certificates")
    })?;
    Ok(ktcw_adapters::ssh::quote(&path.display().to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words() -> BTreeMap<&'static str, String> {
        WORDS.iter().map(|word| (*word, format!("/{word}"))).collect()
    }

    /// The placeholders that `cli tour` fills in.
    const WORDS: [&str; 8] = ["ca", "cert", "key", "vip", "member", "worker", "members", "image"];

    #[test]
    fn every_step_is_complete_and_its_command_parses_in_bash() {
        let steps = steps().expect("parses");
        assert!(steps.len() >= 14, "{}", steps.len());
        for step in &steps {
            for text in [&step.part, &step.title, &step.say, &step.run, &step.look, &step.shows] {
                assert!(!text.trim().is_empty(), "{}", step.title);
            }
            assert!((1..=120).contains(&step.seconds), "{}", step.title);
            let line = step.command(&words());
            for word in WORDS {
                assert!(!line.contains(&format!("{{{word}}}")), "{line}");
            }
            let parsed = std::process::Command::new("bash").args(["-n", "-c", &line]).output().expect("bash");
            assert!(parsed.status.success(), "{line}");
        }
        let parts: Vec<&str> = steps.iter().map(|step| step.part.as_str()).collect();
        for part in ["etcd", "the API", "the components", "a write", "an election"] {
            assert!(parts.contains(&part), "{part} is missing");
        }
    }

    #[test]
    fn every_command_is_readable_on_a_projector() {
        let mut words = words();
        words.extend(
            [("member", "controller-0"), ("worker", "worker-0"), ("vip", "192.168.100.10")]
                .map(|(word, it)| (word, it.to_owned())),
        );
        for step in steps().expect("parses") {
            let command = step.command(&words);
            assert!(command.lines().all(|line| "  $ ".len() + line.len() <= 100), "{command}");
            assert!(command.split_whitespace().all(|word| !["awk", "while", "until", "sleep"].contains(&word)), "{command}");
        }
    }

    #[test]
    fn the_write_step_fails_unless_every_member_has_the_object() {
        let step = steps().expect("parses").into_iter().find(|step| step.title == "from kubectl to every disk").expect("there");
        let line = step.command(&BTreeMap::from([("members", "first second".to_owned())]));
        let succeeds = |second: &str| {
            let tools = format!("ktcw-vm() {{ case $* in *first) echo '# revisions' ;; *second) {second} ;; esac; }}\n");
            std::process::Command::new("bash").args(["-c", &format!("{tools}{line}")]).output().expect("bash").status.success()
        };
        assert!(succeeds("echo '# revisions'") && !succeeds("return 1"));
    }

    #[test]
    fn the_tour_continues_where_it_stopped() {
        let at = |next| Some(TourProgress { next });
        assert_eq!(begin(None, None, 14), Ok(Some(1)));
        assert_eq!(begin(None, at(5), 14), Ok(Some(5)));
        assert_eq!(begin(None, at(0), 14), Ok(Some(1)));
        assert_eq!(begin(None, at(15), 14), Ok(None));
        assert_eq!(begin(Some(3), at(15), 14), Ok(Some(3)));
        assert_eq!((kept(5, false), kept(15, true)), (at(5), None));
        insta::assert_snapshot!(begin(Some(15), None, 14).expect_err("no such step"));
    }

    #[test]
    fn missing_requirements_are_explained() {
        let step = steps().expect("parses").into_iter().find(|step| step.needs.members == 3).expect("the election");
        insta::assert_snapshot!(step.missing(1, 0).expect("too small"));
        assert_eq!(step.missing(3, 0), None);
    }
}
