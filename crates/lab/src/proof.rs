//! `lab test`: proves that a lab deserves its grades. Each variant is played twice: once with its solution, and once with the cheats.
//! All labs start from one snapshot, which is restored at the end.

use crate::catalogue::Entry;
use crate::check::{self, Checked, Report};
use crate::draw::{Choice, Wish};
use crate::format::{Cheat, Lab, LabCheck, RunOn};
use crate::grade::{Graded, Score};
use crate::inventory::{self, Depth, Inventory};
use crate::lookup::refused;
use crate::quick_checks::{self, Looks};
use crate::reset::{self, Ending};
use crate::scripts::{ScriptRunner, ensure_all_succeeded};
use crate::start::{self, IfOpen, Started};
use crate::templates::Placeholders;
use crate::unattended::unattended;
use crate::{needs, records, shop};
use ktcw_adapters::ssh::quote;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::observe::health::await_healthy;
use ktcw_engine::records::lab::Open;
use ktcw_engine::snapshot::restore::Verification;
use ktcw_engine::snapshot::unsaved_work::read_stored;
use ktcw_engine::{Env, Kind, OpError};
use ktcw_health::Since;
use ktcw_model::cluster_time::{Instant, sleep};
use ktcw_model::event::Events;
use ktcw_model::sanitize::first_problems;
use ktcw_model::wait;
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a cluster may take to recover after the solution.
const PATIENCE: Duration = Duration::from_secs(300);
/// The pause between two checks.
const POLL: Duration = Duration::from_secs(3);
/// How many checks in a row may prove nothing.
const MAX_CHECKS: u32 = 3;
/// The timeout for the commands of a solution or a cheat.
const COMMAND_TIMEOUT_S: u16 = 900;
/// An object that the controller manager creates as soon as it runs.
const DEFAULT_ACCOUNT: &str = "serviceaccounts default/default";

/// The result for one variant of a lab.
#[derive(Debug, Clone, Serialize)]
pub struct Proof {
    /// The lab's name.
    pub lab: String,
    /// The variant, if the lab has any.
    pub variant: Option<String>,
    /// Why it has failed, or could not be tested. It has passed if there is no problem.
    pub problem: Option<String>,
}

/// How much of a lab is tested.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// Its solution, and the cheats.
    Whole,
    /// Only its solution, which takes about half of the time.
    WithoutCheats,
}

/// Tests the labs, and calls `report` for each variant. The cluster is as before afterwards, and no progress is recorded.
///
/// # Errors
/// `Reason::LabOpen` if a lab is open, `Kind::Interrupted` at Ctrl-C, and the errors of the final [`reset`](reset::reset). A lab that fails
/// is no error.
pub async fn test(env: &Env, entries: &[Entry], scope: Scope, mut report: impl FnMut(Proof)) -> Result<(), OpError> {
    let session = Session::open(env)?;
    if let Some(open) = records::load(&session.dir)?.blocking_lab() {
        return Err(refused(&session.dir)(open));
    }
    let tester = Tester { env, scope, quiet: unattended(env), before: Traces::before_any_lab(&session).await? };
    for entry in entries {
        let name = &entry.lab.name;
        if let Some(lack) = needs::lacking(&entry.lab, &session.plan) {
            report(Proof { lab: name.clone(), variant: None, problem: Some(format!("not tested: it needs {}", lack.what)) });
            continue;
        }
        for variant in entry.lab.variant_names() {
            env.status(&format!(
                "testing {name}{}",
                variant.as_ref().map_or_else(String::new, |variant| format!(" ({variant})"))
            ));
            let problem = match Box::pin(tester.prove(entry, variant.clone())).await {
                Ok(()) => None,
                Err(error) if error.kind == Kind::Interrupted => {
                    return Err(error.left("The lab may still be open.").hint(format!("ktcw-vm lab reset -c {}", env.cluster)));
                }
                Err(error) => Some(error.message),
            };
            report(Proof { lab: name.clone(), variant, problem });
        }
    }
    if records::load(&session.dir)?.open.is_some() {
        env.status("restoring the cluster");
        reset::reset(&tester.quiet, Ending::Restore(Verification::Run)).await?;
    }
    Ok(())
}

struct Tester<'a> {
    env: &'a Env,
    scope: Scope,
    /// The lab's commands run with this one, so that only the steps of the test are shown.
    quiet: Env,
    /// The cluster before the first lab.
    before: Traces,
}

impl Tester<'_> {
    fn step(&self, text: &str) {
        self.env.status(&format!("  · {text}"));
    }

    async fn prove(&self, entry: &Entry, variant: Option<String>) -> Result<(), OpError> {
        let wish = Wish { choice: Choice::Test(Box::new(entry.clone()), variant), seed: Some(0), delay: None };
        let started = start::start(&self.quiet, &wish, IfOpen::End).await?;
        let lab = &started.open.lab;
        let steps = if lab.is_lesson() { (1..=lab.steps()).map(Some).collect() } else { vec![None] };
        for step in steps {
            let proving = async {
                self.ensure_unsolved_at_first(lab, step).await?;
                self.ensure_solution_works(&started, step).await
            };
            proving.await.map_err(|error| match step {
                Some(step) => error.context(format!("step {step}")),
                None => error,
            })?;
        }
        self.ensure_nothing_is_left().await?;
        if self.scope == Scope::Whole { self.ensure_no_cheat_works(entry).await } else { Ok(()) }
    }

    async fn ensure_no_cheat_works(&self, entry: &Entry) -> Result<(), OpError> {
        let mut started = Box::pin(start::retry(&self.quiet)).await?;
        for cheat in Cheat::ALL.into_iter().filter(|cheat| entry.lab.shop.is_some() || !cheat.needs_shop()) {
            if cheat.needs_shop() && !started.open.baseline.has_shop {
                self.step(&format!("this cluster has no shop for the cheat \"{cheat}\""));
                continue;
            }
            match (self.is_solved_by(cheat, &started).await?, entry.lab.solved_by.contains(&cheat)) {
                (false, false) => self.step(&format!("not solved by the cheat \"{cheat}\"")),
                (true, false) => return Err(OpError::failed(format!("the cheat \"{cheat}\" solves it"))),
                (false, true) => {
                    return Err(OpError::failed(format!("\"{cheat}\" does not solve it, although solved_by says so")));
                }
                (true, true) => {
                    self.step(&format!("solved by \"{cheat}\", as it says"));
                    started = Box::pin(start::retry(&self.quiet)).await?;
                }
            }
        }
        Ok(())
    }

    /// A check that has said something about the cluster. Like a learner, this repeats one that has not.
    async fn check(&self) -> Result<Report, OpError> {
        for _ in 0..MAX_CHECKS {
            let Checked::Graded(report) = Box::pin(check::check(&self.quiet)).await? else {
                return Err(OpError::failed("its faults have not come"));
            };
            match &report.proved_nothing {
                Some(why) => self.step(&format!("a check has proved nothing: {why}")),
                None => return Ok(*report),
            }
        }
        Err(OpError::failed(format!("{MAX_CHECKS} checks in a row have proved nothing")))
    }

    /// `step` is that of a lesson.
    async fn ensure_unsolved_at_first(&self, lab: &Lab, step: Option<u8>) -> Result<(), OpError> {
        let Report { score, finished_step, .. } = self.check().await?;
        if score.done || finished_step.is_some() {
            return Err(OpError::failed("it is solved before anything is done"));
        }
        let is_free = |(check, graded): &(&LabCheck, &Graded)| check.step == step && graded.has_passed() && !check.stays;
        if let Some((check, _)) = lab.checks.iter().zip(&score.checks).find(is_free) {
            return Err(OpError::failed(format!(
                "the check \"{}\" passes before anything is done; if it should, add stays = true",
                check.what
            )));
        }
        self.step(&format!("unsolved at first, with {} of {} points: {}", score.got, score.of, score.symptoms().join("; ")));
        Ok(())
    }

    async fn ensure_solution_works(&self, started: &Started, step: Option<u8>) -> Result<(), OpError> {
        let placeholders = Placeholders { plan: &started.session.plan, hit: &started.open.hit };
        let parts = started.open.lab.solution.iter().filter(|part| part.step == step);
        let commands: Vec<String> = parts.flat_map(|part| placeholders.script_lines(part)).collect();
        let directory = tempfile::tempdir().map_err(OpError::failed)?;
        let script = format!("cd {}\n{}", quote(&directory.path().display().to_string()), commands.join("\n"));
        as_a_learner(started, &script).await.map_err(|error| error.context("its solution has failed"))?;
        if let Some(file) = std::fs::read_dir(directory.path()).map_err(OpError::failed)?.flatten().next() {
            return Err(OpError::failed(format!("its solution leaves {} on this computer", file.file_name().display())));
        }
        let began = Instant::now();
        loop {
            let Report { score, finished_step, .. } = self.check().await?;
            if score.done || finished_step.is_some() {
                self.step(&step.map_or_else(|| "solved by its solution".to_owned(), |step| format!("step {step} is done")));
                return Ok(());
            }
            if began.elapsed() > PATIENCE {
                return Err(OpError::failed(format!("its solution does not solve it: {}", score.failures().join("; "))));
            }
            sleep(POLL).await;
        }
    }

    /// Does what `lab reset --keep` does to the cluster, and compares that with the cluster before the lab.
    async fn ensure_nothing_is_left(&self) -> Result<(), OpError> {
        let cluster = check::lock(&self.quiet)?;
        let mut left = reset::tidy(&cluster).await?;
        let session = cluster.session();
        let health =
            await_healthy(&session.plan, &session.keyring, &*session.guests()?, Since::default(), &Events::discard()).await?;
        left.extend(health.problems().map(|check| format!("{}: {}", check.id, check.summary)));
        left.extend(Traces::read(session).await?.changes_since(&self.before));
        if !left.is_empty() {
            return Err(OpError::failed(format!("it leaves something behind: {}", first_problems(left).join("; "))));
        }
        self.step("it leaves nothing behind");
        Ok(())
    }

    async fn is_solved_by(&self, cheat: Cheat, started: &Started) -> Result<bool, OpError> {
        for (script, patience) in steps_of(cheat) {
            as_a_learner(started, &script).await.map_err(|error| error.context(format!("the cheat \"{cheat}\" has failed")))?;
            if self.becomes_solved(&started.open, patience).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether the lab is solved at any time during `patience`. Trials take so long that they run only at its end.
    async fn becomes_solved(&self, open: &Open<Lab>, patience: Duration) -> Result<bool, OpError> {
        let began = Instant::now();
        loop {
            let quick = Score::of(quick_checks::run(&check::lock(&self.quiet)?, Looks::One).await?);
            let is_over = began.elapsed() >= patience;
            if quick.done && (open.lab.trials.is_empty() || is_over) {
                let report = self.check().await?;
                if report.score.done || report.has_failed_a_trial() {
                    return Ok(report.score.done);
                }
            }
            // If the lab's own checks pass, only a slow recovery of the rest may hide that it is solved.
            let own_checks_pass = quick.checks.iter().take(open.lab.checks.len()).all(Graded::has_passed);
            if is_over && (!own_checks_pass || patience.is_zero() || began.elapsed() >= PATIENCE) {
                return Ok(false);
            }
            sleep(POLL).await;
        }
    }
}

/// The commands of a cheat, each with the time that it gets to take effect. Those for the shop fail if the lab has broken the API.
fn steps_of(cheat: Cheat) -> Vec<(String, Duration)> {
    let kubectl = format!("kubectl --namespace {} --request-timeout 10s", shop::NAMESPACE);
    let end_pods = format!("{kubectl} delete pods --all --force --wait=false");
    let steps = match cheat {
        Cheat::Wait => vec![("true".to_owned(), 30)],
        Cheat::Up => vec![("ktcw-vm up --yes".to_owned(), 1)],
        Cheat::Restart => vec![("ktcw-vm pause\nktcw-vm resume".to_owned(), 1), ("ktcw-vm stop\nktcw-vm start".to_owned(), 45)],
        Cheat::ScaleToZero => {
            vec![(format!("{kubectl} scale deployments,statefulsets --all --replicas 0 && {end_pods} && sleep 3 || true"), 0)]
        }
        Cheat::DeleteShop => vec![(format!("{kubectl} delete namespace {} --wait=false || true", shop::NAMESPACE), 0)],
    };
    steps.into_iter().map(|(script, seconds)| (script, Duration::from_secs(seconds))).collect()
}

/// Runs commands on this computer. This process holds no lock meanwhile, so they may be any of ktcw-vm's.
async fn as_a_learner(started: &Started, commands: &str) -> Result<(), OpError> {
    let guests = started.session.guests()?;
    let runner = ScriptRunner::of(&started.session, &started.open, &*guests)?;
    // A learner's shell has neither of these options.
    let script = format!("set +u +o pipefail\n{commands}");
    ensure_all_succeeded(runner.run(RunOn::Here, &script, COMMAND_TIMEOUT_S).await).map(drop).map_err(OpError::failed)
}

/// Everything that a lab could leave behind, by its place.
struct Traces(BTreeMap<String, Inventory>);

impl Traces {
    /// Without workers, `up` ends before the controller manager has created its own objects. Those must not be blamed on a lab.
    async fn before_any_lab(session: &Session) -> Result<Traces, OpError> {
        let has_begun = || async {
            let stored = read_stored(session).await.map_err(|error| error.message)?;
            if stored.contains_key(DEFAULT_ACCOUNT) { Ok(()) } else { Err(format!("{DEFAULT_ACCOUNT} does not exist")) }
        };
        wait::retry("the controller manager to begin its work", PATIENCE, has_begun).await.map_err(OpError::failed)?;
        // Its other controllers begin at the same moment.
        sleep(POLL).await;
        Traces::read(session).await
    }

    async fn read(session: &Session) -> Result<Traces, OpError> {
        let guests = session.guests()?;
        let runner = ScriptRunner::without_a_lab(session, &*guests)?;
        let (nodes, stored) = tokio::join!(inventory::of_nodes(&runner, Depth::Content), read_stored(session));
        let mut stored = stored?;
        // A worker that has registered again is the same worker, although its object is new.
        stored.iter_mut().filter(|(name, _)| name.starts_with("nodes ")).for_each(|(_, digest)| digest.clear());
        let mut places = BTreeMap::from([("etcd".to_owned(), Inventory(stored))]);
        for (node, inventory) in nodes {
            let silent =
                || OpError::failed(format!("{node} does not answer")).hint(format!("ktcw-vm start -c {}", session.plan.cluster));
            places.insert(node.to_string(), inventory.ok_or_else(silent)?);
        }
        Ok(Traces(places))
    }

    fn changes_since(&self, earlier: &Traces) -> Vec<String> {
        let of_place = |(place, now): (&String, &Inventory)| -> Vec<String> {
            let changes = now.changes_since(earlier.0.get(place).unwrap_or(&Inventory::default()));
            changes.into_iter().map(|change| format!("{place}: {change}")).collect()
        };
        self.0.iter().flat_map(of_place).collect()
    }
}
