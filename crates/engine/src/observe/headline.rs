//! The line with which `status` and `top` begin: etcd's quorum, and what still works.

use ktcw_adapters::etcd::state::{Quorum, Standing};
use serde::Serialize;
use std::fmt;

/// What was seen of the rest of the cluster.
#[derive(Debug, Clone, Copy)]
pub struct Signs {
    /// Whether an API server has answered a request.
    pub api_answers: bool,
    /// Whether the VM of a node with a kubelet runs.
    pub runs_pods: bool,
}

/// The quorum, and what follows from it. As text, it is one line of at most 80 columns.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Headline {
    /// There is none if the members have split into clusters of which none is clearly ours.
    #[serde(flatten)]
    pub quorum: Option<Quorum>,
    /// What still works, in a few words.
    pub works: &'static str,
}

impl Headline {
    /// Decides what still works.
    pub fn new(quorum: Option<Quorum>, signs: Signs) -> Headline {
        // The API needs etcd, so it may be that only we cannot reach the members.
        let is_contradicted = |quorum: &Quorum| quorum.present == 0 && signs.api_answers;
        let quorum = quorum.map(|it| if is_contradicted(&it) { Quorum { standing: Standing::InDoubt, ..it } } else { it });
        let works = match quorum {
            None => "the members have split into several clusters",
            Some(Quorum { standing: Standing::Held, has_alarm: true, .. }) => "reads work, but an alarm of etcd stops writes",
            Some(Quorum { standing: Standing::Held, .. }) if signs.api_answers => "reads and writes work",
            Some(Quorum { standing: Standing::Held, .. }) => "etcd works, but the API does not answer",
            Some(Quorum { standing: Standing::InDoubt, present: 0, .. }) => "no member answers, but the API does",
            Some(Quorum { standing: Standing::InDoubt, .. }) => "too few members answer, but one reports a leader",
            Some(Quorum { present: 0, .. }) if signs.runs_pods => "running pods go on, but no member answers",
            Some(Quorum { present: 0, .. }) => "no member answers",
            Some(Quorum { present, needed, .. }) if present >= needed => "enough members answer, but they have no leader",
            Some(_) if signs.runs_pods => "running pods and `etcd show` work, but no write",
            Some(_) => "`etcd show` works, but no write",
        };
        Headline { quorum, works }
    }

    /// Whether etcd has its quorum.
    pub fn is_held(&self) -> bool {
        self.quorum.is_some_and(|quorum| quorum.standing == Standing::Held)
    }
}

impl fmt::Display for Headline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(Quorum { standing, present, voters, needed, .. }) = self.quorum else {
            return write!(f, "quorum: unknown; {}", self.works);
        };
        let standing = match standing {
            Standing::Held if present == needed => "held, none to spare".to_owned(),
            Standing::Held => format!("held, {} to spare", present - needed),
            Standing::Lost => "lost".to_owned(),
            Standing::InDoubt => "in doubt".to_owned(),
        };
        write!(f, "quorum: {present} of {voters}, {standing}; {}", self.works)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_adapters::etcd::Id;
    use ktcw_adapters::etcd::state::samples::Answers;

    #[test]
    fn each_state_of_etcd_has_its_line() {
        let line =
            |answers: Answers, api_answers| Headline::new(answers.state().quorum(), Signs { api_answers, runs_pods: true });
        let three = || Answers::healthy(3);
        let mut full = three();
        full.0[0].1.as_mut().unwrap().status.errors.push("memberID:1 alarm:NOSPACE".to_owned());
        let lines = [
            line(three(), true),
            line(three(), false),
            line(three().silent(&[2]), true),
            line(three().leaderless(&[2]), true),
            line(three().with_unstarted_voter(), true),
            line(full, true),
            line(three().silent(&[1, 2]).leaderless(&[0]), true),
            line(three().silent(&[1, 2]), true),
            line(three().leaderless(&[0, 1, 2]), false),
            line(three().silent(&[0, 1, 2]), false),
            line(three().silent(&[0, 1, 2]), true),
            line(three().apart(&[1, 2], Id(8)), false),
        ];
        assert!(lines.iter().all(|line| line.to_string().len() <= 80));
        insta::assert_snapshot!(lines.map(|line| line.to_string()).join("\n"));
    }
}
