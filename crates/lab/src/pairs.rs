//! Joins two labs into one incident for experts. Both begin with the same alert, so the first repair seems to change nothing.

use crate::format::{Debrief, Lab, Level, Needs};

/// The name of each pair, and its two labs. They hit the same nodes, and only the first may have variants. Neither solution may wait for
/// the shop, which the other fault still breaks.
const PAIRS: [(&str, &str, &str); 2] =
    [("dns-and-memory", "dns-config", "memory-limit"), ("webhook-and-runtime", "dead-webhook", "broken-runtime")];

/// The pairs of these labs.
pub(crate) fn of(labs: &[&Lab]) -> Vec<Lab> {
    let named = |name: &str| labs.iter().find(|lab| lab.name == name).map(|lab| (*lab).clone());
    PAIRS.iter().filter_map(|(name, first, second)| Some(join(name, named(first)?, named(second)?))).collect()
}

fn join(name: &str, first: Lab, second: Lab) -> Lab {
    let warning = "There is more than one fault. Repair what you find, and then search again.".to_owned();
    let debrief = first.debrief.zip(second.debrief).map(|(first, second)| Debrief {
        cause: format!("There were two faults. {} {}", first.cause, second.cause),
        diagnosis: [first.diagnosis, second.diagnosis].concat(),
        prevention: format!("{} {}", first.prevention, second.prevention),
    });
    Lab {
        name: name.to_owned(),
        title: format!("two faults: {}", first.title),
        level: Level::Expert,
        minutes: first.minutes + second.minutes,
        needs: Needs {
            members: first.needs.members.max(second.needs.members),
            workers: first.needs.workers.max(second.needs.workers),
            addons: [first.needs.addons, second.needs.addons].concat(),
        },
        hints: [vec![warning], first.hints, second.hints].concat(),
        solved_by: Vec::new(),
        debrief,
        faults: [first.faults, second.faults].concat(),
        checks: [first.checks, second.checks].concat(),
        trials: [first.trials, second.trials].concat(),
        solution: [first.solution, second.solution].concat(),
        cleanups: [first.cleanups, second.cleanups].concat(),
        ..first
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalogue::labs;
    use crate::validate::problems;

    #[test]
    fn each_pair_is_a_valid_lab_with_all_checks_of_two_that_fit_together() {
        let labs = labs(None).expect("built in");
        for (name, first, second) in PAIRS {
            let [pair, first, second] = [name, first, second].map(|name| labs.iter().find(|lab| lab.name == name).expect(name));
            assert_eq!((&first.story, &first.hit, first.shop), (&second.story, &second.hit, second.shop), "{name}");
            assert!(second.variants.is_empty(), "{name}");
            assert_eq!(pair.checks.len(), first.checks.len() + second.checks.len());
            assert_eq!(problems(pair), [""; 0]);
        }
    }
}
