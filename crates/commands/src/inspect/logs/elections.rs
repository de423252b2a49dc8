//! Tells etcd's elections in sentences, from the lines that its Raft library logs.

use super::entry::Line;
use ktcw_adapters::etcd::Id;
use ktcw_model::spec::NodeName;
use serde::Deserialize;
use std::collections::BTreeMap;

/// The regular expression with which journalctl selects the lines that [`parse`] may understand.
pub(super) const PATTERN: &str = "became (pre-candidate|candidate|leader)|(cast|rejected|ignored) Msg(Pre)?Vote|(elected|changed|lost) leader|stepped down|starts to transfer";

/// One step of an election, as the member that takes it logs it.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Step {
    /// It asks whether it could win, before it disturbs the others with a new term.
    Polls,
    Stands {
        term: u64,
    },
    Answers {
        candidate: Id,
        round: Round,
        answer: Answer,
        term: u64,
    },
    Wins {
        term: u64,
    },
    Follows {
        leader: Id,
        term: u64,
    },
    LosesLeader {
        leader: Id,
    },
    StepsDown,
    HandsOver {
        to: Id,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Round {
    Poll,
    Vote,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Answer {
    Yes,
    No,
    /// It still hears its leader.
    Silence,
}

impl Step {
    /// The position of the step within one election.
    fn phase(&self) -> u8 {
        match self {
            Step::StepsDown | Step::HandsOver { .. } => 0,
            Step::Polls | Step::LosesLeader { .. } => 1,
            Step::Answers { round: Round::Poll, .. } => 2,
            Step::Stands { .. } => 3,
            Step::Answers { round: Round::Vote, .. } => 4,
            Step::Wins { .. } => 5,
            Step::Follows { .. } => 6,
        }
    }
}

/// Puts causes before their effects, in lines that are sorted by time. An election takes less time than the nodes' clocks differ by,
/// so a vote may seem to come before its candidate.
pub(super) fn sort_by_cause(lines: &mut [Line]) {
    const CLOCK_ERROR_MICROSECONDS: u64 = 150_000;
    for burst in lines.chunk_by_mut(|earlier, later| later.at.abs_diff(earlier.at) < CLOCK_ERROR_MICROSECONDS) {
        let has_several_winners =
            burst.iter().filter(|line| matches!(parse(&line.text), Some((_, Step::Wins { .. })))).count() > 1;
        if !has_several_winners {
            burst.sort_by_cached_key(|line| parse(&line.text).map(|(_, step)| step.phase()));
        }
    }
}

/// Returns the member that has logged a line, and what it has done.
fn parse(text: &str) -> Option<(Id, Step)> {
    #[derive(Deserialize)]
    struct Entry {
        msg: String,
    }
    let Entry { msg } = serde_json::from_str(text).ok()?;
    // Positions in the log stand in brackets, and only get in the way.
    let outside_brackets: String = msg.split('[').map(|part| part.split_once(']').map_or(part, |(_, after)| after)).collect();
    let words: Vec<&str> = outside_brackets.split_whitespace().skip_while(|word| *word == "raft.node:").collect();
    let id = |word: &str| Id::try_from(word.to_owned()).ok();
    let (subject, rest) = words.split_first()?;
    let step = match *rest {
        ["became", "pre-candidate", ..] => Step::Polls,
        ["became", "candidate", "at", "term", term] => Step::Stands { term: term.parse().ok()? },
        ["became", "leader", "at", "term", term] => Step::Wins { term: term.parse().ok()? },
        [
            verb @ ("cast" | "rejected" | "ignored"),
            message @ ("MsgVote" | "MsgPreVote"),
            _,
            candidate,
            "at",
            "term",
            term,
            ..,
        ] => {
            let answer = match verb {
                "cast" => Answer::Yes,
                "rejected" => Answer::No,
                _ => Answer::Silence,
            };
            let round = if message == "MsgVote" { Round::Vote } else { Round::Poll };
            Step::Answers { candidate: id(candidate)?, round, answer, term: term.trim_end_matches(':').parse().ok()? }
        }
        ["elected", "leader", leader, "at", "term", term]
        | ["changed", "leader", "from", _, "to", leader, "at", "term", term] => {
            Step::Follows { leader: id(leader)?, term: term.parse().ok()? }
        }
        ["lost", "leader", leader, ..] => Step::LosesLeader { leader: id(leader)? },
        ["stepped", "down", ..] => Step::StepsDown,
        ["starts", "to", "transfer", "leadership", "to", to] => Step::HandsOver { to: id(to)? },
        _ => return None,
    };
    Some((id(subject)?, step))
}

/// Turns the lines of all members into sentences.
#[derive(Debug, Default)]
pub(super) struct Narrator {
    names: BTreeMap<Id, NodeName>,
    /// The last step of each node. A member without a quorum repeats its step every second.
    last_steps: BTreeMap<NodeName, Step>,
}

impl Narrator {
    pub(super) fn new(names: impl IntoIterator<Item = (Id, NodeName)>) -> Narrator {
        Narrator { names: names.into_iter().collect(), ..Narrator::default() }
    }

    /// Notes whose ID a line shows. etcd no longer lists a member that was replaced.
    pub(super) fn learn(&mut self, line: &Line) {
        self.names.extend(parse(&line.text).map(|(id, _)| (id, line.node.clone())));
    }

    /// Returns the line with a sentence as its text, or `None` if it says nothing new about an election.
    pub(super) fn tell(&mut self, line: &Line) -> Option<Line> {
        self.learn(line);
        let (own, step) = parse(&line.text)?;
        let sentence = self.sentence(own, &step)?;
        let is_repeated = self.last_steps.insert(line.node.clone(), step.clone()) == Some(step);
        (!is_repeated).then(|| Line { text: format!("{} {sentence}", line.node), ..line.clone() })
    }

    fn sentence(&self, own: Id, step: &Step) -> Option<String> {
        let name = |id: &Id| self.names.get(id).map_or_else(|| format!("the former member {:x}", id.0), ToString::to_string);
        Some(match step {
            // A leader also logs that it follows itself, and that it has lost itself.
            Step::Follows { leader, .. } | Step::LosesLeader { leader } if *leader == own => return None,
            Step::Polls => "hears no leader, and asks the others whether it could win an election".to_owned(),
            Step::Stands { term } => format!("stands for election in term {term}"),
            Step::Answers { candidate, round, answer, term } => match (round, answer) {
                (_, Answer::Silence) => format!("ignores {}, because it still hears its leader", name(candidate)),
                (Round::Poll, Answer::Yes) => format!("would vote for {}", name(candidate)),
                (Round::Poll, Answer::No) => format!("would not vote for {}", name(candidate)),
                (Round::Vote, Answer::Yes) => format!("votes for {} in term {term}", name(candidate)),
                (Round::Vote, Answer::No) => format!("refuses {} its vote in term {term}", name(candidate)),
            },
            Step::Wins { term } => format!("is elected leader in term {term}"),
            Step::Follows { leader, term } => format!("follows {} in term {term}", name(leader)),
            Step::LosesLeader { leader } => format!("no longer follows {}", name(leader)),
            Step::StepsDown => "steps down, because it no longer hears a majority".to_owned(),
            Step::HandsOver { to } => format!("hands its leadership to {}", name(to)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    fn line(node: u8, message: &str) -> Line {
        let text = serde_json::json!({ "logger": "raft", "msg": message }).to_string();
        Line { at: 0, node: NodeName::controller(node), unit: "etcd".to_owned(), text }
    }

    #[test]
    fn an_election_is_told_with_names_and_without_repetitions() {
        let lines = [
            line(0, "a0 stepped down to follower since quorum is not active"),
            line(0, "raft.node: a0 lost leader a0 at term 2"),
            line(1, "b1 became pre-candidate at term 2"),
            line(
                2,
                "c2 [logterm: 2, index: 9, vote: a0] ignored MsgPreVote from b1 [logterm: 2, index: 9] at term 2: lease is not expired",
            ),
            line(1, "b1 became pre-candidate at term 2"),
            line(1, "raft.node: b1 lost leader a0 at term 2"),
            line(2, "c2 [logterm: 2, index: 9, vote: a0] cast MsgPreVote for b1 [logterm: 2, index: 9] at term 2"),
            line(1, "b1 became candidate at term 3"),
            line(2, "c2 [logterm: 2, index: 9, vote: 0] cast MsgVote for b1 [logterm: 2, index: 9] at term 3"),
            line(1, "b1 became leader at term 3"),
            line(1, "raft.node: b1 elected leader b1 at term 3"),
            line(2, "raft.node: c2 changed leader from a0 to b1 at term 3"),
            line(1, "b1 [term 3] starts to transfer leadership to c2"),
            line(1, "b1 [logterm: 3, index: 9, vote: b1] rejected MsgVote from ff [logterm: 2, index: 1] at term 3"),
            line(1, "store.index: compact"),
        ];
        let mut narrator = Narrator::default();
        let told: Vec<String> = lines.iter().filter_map(|line| narrator.tell(line)).map(|line| line.text).collect();
        insta::assert_snapshot!(told.join("\n"));
    }

    #[test]
    fn a_wrong_clock_puts_no_vote_before_its_candidate() {
        let texts = ["c2 cast MsgVote for b1 at term 3", "b1 became candidate at term 3", "b1 became pre-candidate at term 3"];
        let mut lines: Vec<Line> =
            [0, 20_000, 900_000].into_iter().zip(texts).map(|(at, text)| Line { at, ..line(1, text) }).collect();
        sort_by_cause(&mut lines);
        assert_eq!(lines.iter().map(|line| line.at).collect::<Vec<_>>(), [20_000, 0, 900_000]);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn whatever_stands_in_brackets_changes_nothing(id in 1_u64.., term: u64, noise in "[^\\[\\]]*") {
            let text = line(0, &format!("{id:x} [{noise}] became leader at term {term}")).text;
            prop_assert_eq!(parse(&text), Some((Id(id), Step::Wins { term })));
        }
    }
}
