//! `up` and `down` in a real process, aborted before and after every journal record, file write and change. A second `up` must
//! complete the cluster, and `down` must delete everything.

use super::lab::{FILE, Lab, noon, sample};
use crate::apply::{self, observe};
use crate::cluster::preconditions::Command;
use crate::env::Env;
use crate::error::{Kind, OpError};
use crate::preflight::resolve::Files;
use crate::preflight::settings::SettingsFiles;
use crate::provision::{CheckedPlan, UpRequest, converge, existing, teardown};
use crate::samples;
use ktcw_model::event::Events;
use ktcw_model::host::{ObservedHost, Owner};
use ktcw_model::plan::{Ca, Plan, plan};
use ktcw_model::spec::{ClusterSpec, NodeName};
use ktcw_pki::kubeconfig::{self, Credentials};
use ktcw_pki::{Keyring, Lifetimes};
use ktcw_state::crash::{self, copy_dir, entries, for_each_point, summary, temp_dir};
use ktcw_state::journal::History;
use ktcw_state::{ClusterDir, Lock, StoreError, shared};
use std::ffi::OsStr;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

pub(super) fn planned() -> Arc<Plan> {
    static PLAN: LazyLock<Arc<Plan>> = LazyLock::new(|| sample("lab", 1, 1));
    PLAN.clone()
}

/// A simulated host, stored in a directory: `clusters` is the state directory, `lab` contains the state of the VMs.
pub(super) struct TestHost(pub(super) PathBuf);

impl TestHost {
    pub(super) fn clusters(&self) -> PathBuf {
        self.0.join("clusters")
    }

    /// The VMs, with the stored plan if there is one.
    pub(super) fn lab(&self) -> Arc<Lab> {
        let kept = ClusterDir::open(&self.clusters(), &planned().cluster).ok().and_then(|dir| dir.load_plan().expect("readable"));
        Lab::kept(&kept.map_or_else(planned, Arc::new), &self.0.join("lab"))
    }

    /// The cluster's directory.
    pub(super) fn dir(&self) -> ClusterDir {
        ClusterDir::open(&self.clusters(), &planned().cluster).expect("there")
    }

    /// A new host with only foreign objects.
    pub(super) fn fresh(at: &Path) -> TestHost {
        std::fs::create_dir_all(at.join("lab")).expect("a directory");
        let test_host = TestHost(at.to_owned());
        drop(test_host.lab());
        test_host
    }

    pub(super) fn copied(&self, to: &Path) -> TestHost {
        copy_dir(&self.0, to);
        TestHost(to.to_owned())
    }

    /// The environment of a run, with the simulated libvirt, nodes and API.
    pub(super) fn env(&self, lab: &Arc<Lab>) -> Env {
        samples::env_with(&self.clusters(), &planned().cluster, lab.systems())
    }

    /// `ktcw-vm up` without preflight. Returns the number of steps that changed something.
    pub(super) fn up(&self) -> Result<usize, OpError> {
        self.walk(Command::Up, |kept, _| kept.clone())
    }

    /// Like `up`, with a new specification that `wanted` derives from the stored one and the journal.
    pub(super) fn walk(
        &self,
        command: Command,
        wanted: impl FnOnce(&ClusterSpec, &History) -> ClusterSpec,
    ) -> Result<usize, OpError> {
        let lab = self.lab();
        let first = planned();
        let env = self.env(&lab);
        let existing = match existing(&env)? {
            Some(dir) => {
                let lock = locked(&dir, command.words())?;
                Some((dir, lock))
            }
            None => None,
        };
        let target = match &existing {
            Some((dir, _)) => wanted(dir.spec(), &dir.history()?),
            None => wanted(&first.spec, &History::default()),
        };
        let was_planned = existing.as_ref().is_some_and(|(dir, _)| matches!(dir.load_plan(), Ok(Some(_))));
        let bootstrap_etcd = apply::etcd_data_lost(&plan(&target, &first.resolved), &lab.host_seen());
        let target = if bootstrap_etcd { target.as_initial_cluster() } else { target };
        let memory_images = Some(self.0.join(MEMORY_IMAGES)).filter(|dir| dir.exists());
        let files = Some(Files { base: FILE.into(), kernel: FILE.into(), initrd: Some(FILE.into()), memory_images });
        let plan = Arc::new(plan(&target, &first.resolved));
        let request = UpRequest {
            spec: &target,
            command,
            verify: false,
            golden: false,
            has_kernel_flag: false,
            preflight_only: false,
            files: &SettingsFiles::default(),
        };
        let checked = CheckedPlan {
            inherited_files: Default::default(),
            existing,
            was_planned,
            bootstrap_etcd,
            plan,
            host: lab.host.clone(),
            files,
        };
        super::block_on(async { converge(&env, checked.open(&env, &request).await?, &self.events()).await })
            .map(|outcome| outcome.changed)
    }

    /// Writes events to a file if the test has created it.
    fn events(&self) -> Events {
        let Ok(mut file) = std::fs::OpenOptions::new().append(true).open(self.0.join(EVENTS)) else { return Events::discard() };
        let (events, mut receiver) = Events::channel();
        tokio::spawn(async move {
            while let Some(event) = receiver.recv().await {
                writeln!(file, "{}\n{event:?}", serde_json::to_string(&event).expect("JSON")).expect("written");
            }
        });
        events
    }

    /// `ktcw-vm down --yes`.
    pub(super) fn down(&self) -> Result<(), OpError> {
        let parent = self.clusters();
        let name = planned().cluster.clone();
        ktcw_state::finish_removals(&parent)?;
        if !ClusterDir::exists(&parent, &name) {
            return Ok(());
        }
        let dir = ClusterDir::open(&parent, &name)?;
        let lock = locked(&dir, "down")?;
        let lab = self.lab();
        let kubeconfig = self.kubeconfig();
        super::block_on(teardown::remove(&self.env(&lab), dir, lock, lab.host.clone(), Some(&kubeconfig)))?;
        Ok(())
    }

    /// The user's kubeconfig, if the test has created it.
    fn kubeconfig(&self) -> PathBuf {
        self.0.join("kube/config")
    }

    /// `ktcw-vm kubeconfig --merge`, into a file that has another cluster.
    fn merge(&self) {
        let dir = self.dir();
        let path = self.kubeconfig();
        let plan = dir.load_plan().expect("readable").expect("a plan");
        let keyring = Keyring::load(&dir.pki(), &plan.certs, &plan.kubeconfigs).expect("keys");
        let admin = plan.kubeconfigs.iter().find(|one| one.id == "admin").expect("planned");
        let pair = keyring.identity(&admin.cert).expect("there");
        let ca = keyring.ca_pem(Ca::Kubernetes).expect("there");
        std::fs::create_dir(path.parent().expect("a directory")).expect("made");
        std::fs::write(&path, THEIRS).expect("written");
        let credentials = Credentials { ca, cert: &pair.cert, key: &pair.key };
        let merged = |there: &str| {
            kubeconfig::merge(there, admin, credentials, kubeconfig::CurrentContext::Switch).map(Some).map_err(|e| e.to_string())
        };
        assert!(shared::edit(&path, merged).expect("merged"));
        assert!(std::fs::read_to_string(&path).expect("there").contains("ktcw-lab"));
    }

    /// Checks that the user's kubeconfig no longer contains this cluster, but still the other one.
    fn is_forgotten_by_kubectl(&self, about: &str) {
        let path = self.kubeconfig();
        let Ok(text) = std::fs::read_to_string(&path) else { return };
        assert!(!text.contains("ktcw-lab") && text.contains("https://theirs:6443"), "{about}: {text}");
        assert_eq!(entries(path.parent().expect("a directory")), [path], "{about}");
    }

    /// Runs a command in a child process that aborts at the given point. Returns `false` if it was never reached.
    pub(super) fn killed(&self, verb: &str, at: &str) -> bool {
        crash::aborts(CHILD, &[("KTCW_TEST_DIR", &self.0), ("KTCW_TEST_VERB", &verb), ("KTCW_FAIL_AT", &at)])
    }

    /// All points that the command passes.
    pub(super) fn points(&self, verb: &str) -> Vec<String> {
        crash::points(CHILD, &[("KTCW_TEST_DIR", &self.0), ("KTCW_TEST_VERB", &verb)], &self.0.with_extension("count"))
    }

    /// Checks that `up` succeeds, a second one has nothing to do, and the journal has no unfinished steps.
    pub(super) fn comes_up(&self, about: &str) {
        self.up().unwrap_or_else(|error| panic!("{about}: {}", error.text()));
        assert_eq!(self.up().expect("again"), 0, "{about}: a second up finds nothing to do");
        let dir = ClusterDir::open(&self.clusters(), &planned().cluster).expect("there");
        let history = dir.history().expect("readable");
        assert!(history.pending().is_empty() && history.failed().is_empty(), "{about}: {:?}", history.pending());
        let seen = self.lab().host_seen();
        let ours =
            seen.domains.iter().filter(|domain| domain.owner.as_ref().is_some_and(|found| owner(&dir).owns(found))).count();
        assert_eq!(self.lab().behind(), Vec::<String>::new(), "{about}: all services use the current files");
        self.files_are_as_planned(about);
        assert_eq!(ours, dir.load_plan().expect("readable").expect("a plan").nodes.len(), "{about}");
    }

    /// Checks that all files match the plan and all controllers are voting members.
    fn files_are_as_planned(&self, about: &str) {
        let dir = self.dir();
        let lab = self.lab();
        let plan = dir.load_plan().expect("readable").expect("a plan");
        let keyring = Keyring::load(&dir.pki(), &plan.certs, &plan.kubeconfigs).expect("keys");
        let ssh = dir.ssh(&plan.nodes.iter().map(|node| node.name.clone()).collect::<Vec<_>>()).expect("keys");
        let (world, _) = lab.world_with(None, owner(&dir), keyring, ssh);
        super::block_on(async {
            let mut seen = observe(&plan, &world).await.expect("observed");
            apply::observe_files(&plan, &*world.guest, &world.keyring, &mut seen).await;
            for node in &plan.nodes {
                let node = seen.node(&node.name);
                assert!(
                    node.ssh && node.stale.is_empty() && node.restarts.is_empty(),
                    "{about}: {:?} {:?}",
                    node.stale,
                    node.restarts
                );
            }
        });
        let controllers: Vec<NodeName> = plan.controllers().map(|node| node.name.clone()).collect();
        assert_eq!(lab.members(), (controllers, Vec::new()), "{about}: all controllers vote");
    }

    /// `ktcw-vm certs renew`, without checking the certificates that servers present.
    pub(super) fn renew(&self) -> Result<usize, OpError> {
        let dir = self.dir();
        let plan = dir.load_plan()?.expect("a plan");
        {
            let lock = locked(&dir, "certs")?;
            let (journal, _) = dir.journal(&lock, ktcw_state::random_id(), Command::RenewCerts.words())?;
            journal.begin(ktcw_model::step::ClusterStep::RenewCertificates, None)?;
            let mut keyring = Keyring::load(&dir.pki(), &plan.certs, &plan.kubeconfigs).expect("keys");
            keyring.renew(&plan.certs, noon(), Lifetimes::default().leaf).expect("signed");
        }
        self.walk(Command::RenewCerts, |kept, _| kept.clone())
    }

    /// Checks that `down` restores the state before the first `up`, and that a second one changes nothing.
    pub(super) fn goes_down(&self, before: &ObservedHost, about: &str) {
        self.down().unwrap_or_else(|error| panic!("{about}: {}", error.text()));
        assert_eq!(&self.lab().host_seen(), before, "{about}");
        self.is_forgotten_by_kubectl(about);
        self.down().expect("twice");
        let age = std::time::SystemTime::now() - std::time::Duration::from_secs(3600);
        for entry in entries(&self.clusters()) {
            // The remains of an interrupted creation are deleted once they are old enough.
            assert!(entry.file_name().is_some_and(|name| name.to_string_lossy().starts_with(".creating-")), "{about}: {entry:?}");
            assert!(entries(&entry).iter().all(|inner| !inner.is_dir() || entries(inner).is_empty()), "{about}: no key in it");
            std::fs::File::open(&entry).and_then(|dir| dir.set_modified(age)).expect("aged");
        }
        self.down().expect("later");
        assert_eq!(entries(&self.clusters()), Vec::<PathBuf>::new(), "{about}");
    }
}

const CHILD: &str = "apply::tests::killed::child_runs";
const THEIRS: &str = "apiVersion: v1
kind: Config
clusters:
- name: theirs
  cluster:
    server: https://theirs:6443
";
pub(super) const EVENTS: &str = "events";
/// New VMs start from memory if the test has created this directory.
pub(super) const MEMORY_IMAGES: &str = "memory-images";

pub(super) fn owner(dir: &ClusterDir) -> Owner {
    Owner { cluster: dir.name().clone(), instance: dir.instance(), state_dir: dir.path().display().to_string() }
}

/// Locks the cluster, and retries if this process seems to hold the lock: a child started by another thread inherits it until its
/// exec.
fn locked(dir: &ClusterDir, command: &str) -> Result<Lock, StoreError> {
    let timeout = std::time::Instant::now();
    loop {
        match dir.lock(command) {
            Err(StoreError::Busy { holder: Some(holder), .. })
                if holder.pid == std::process::id() && timeout.elapsed().as_secs() < 30 =>
            {
                std::thread::yield_now();
            }
            other => return other,
        }
    }
}

#[test]
fn after_a_crash_of_up_a_second_up_completes_and_down_deletes_the_cluster() {
    let place = temp_dir();
    let fresh = TestHost::fresh(&place.path().join("fresh"));
    let before = fresh.lab().host_seen();
    let points = fresh.copied(&place.path().join("counted")).points("up");
    assert!(points.len() > 150, "{}", points.len());
    for_each_point(&points, |point, at| {
        let cut = fresh.copied(&at.join("cut"));
        assert!(cut.killed("up", point), "up passes {point}");
        cut.copied(&at.join("down")).goes_down(&before, &format!("up killed at {point}, down"));
        cut.comes_up(&format!("up killed at {point}, up"));
        cut.goes_down(&before, &format!("up killed at {point}, up, down"));
    });
    println!("{}", summary("up", &points));
}

#[test]
fn after_a_crash_of_down_a_second_down_completes_it_and_up_recreates_the_cluster() {
    let place = temp_dir();
    let whole = TestHost::fresh(&place.path().join("whole"));
    let before = whole.lab().host_seen();
    whole.comes_up("undisturbed");
    whole.merge();
    let points = whole.copied(&place.path().join("counted")).points("down");
    assert!(points.len() >= 10, "{points:?}");
    for_each_point(&points, |point, at| {
        let cut = whole.copied(&at.join("cut"));
        assert!(cut.killed("down", point), "down passes {point}");
        cut.copied(&at.join("down")).goes_down(&before, &format!("down killed at {point}, down"));
        cut.comes_up(&format!("down killed at {point}, up"));
        cut.goes_down(&before, &format!("down killed at {point}, up, down"));
    });
    println!("{}", summary("down", &points));
}

/// The others change nothing and name the process that holds the lock.
#[test]
fn one_of_fifty_concurrent_ups_creates_the_cluster() {
    let place = temp_dir();
    let test_host = TestHost::fresh(&place.path().join("computer"));
    let outcomes = place.path().join("outcomes");
    std::fs::create_dir(&outcomes).expect("a directory");
    let env: [(&str, &dyn AsRef<OsStr>); 3] =
        [("KTCW_TEST_DIR", &test_host.0), ("KTCW_TEST_VERB", &"race"), ("KTCW_TEST_OUTCOMES", &outcomes)];
    let mut children: Vec<_> = (0..50).map(|_| crash::child(CHILD, &env)).collect();
    for child in &mut children {
        assert!(child.wait().expect("ended").success());
    }
    let results: Vec<String> = entries(&outcomes).iter().map(|path| std::fs::read_to_string(path).expect("text")).collect();
    let of = |word: &str| results.iter().filter(|text| text.starts_with(word)).count();
    // A process that starts late finds the complete cluster.
    let done = of("done");
    let busy = of("busy process");
    let late = of("exists") + of("nothing to do");
    println!("50 processes: {done} created the cluster, {busy} found it locked, {late} found it complete");
    assert_eq!((results.len(), done, busy + late), (50, 1, 49), "{results:?}");
    assert!(busy > 0, "{results:?}");
    assert_eq!(test_host.up().expect("complete"), 0, "the cluster is complete");
}

#[test]
#[ignore = "only as a child of the tests above"]
fn child_runs() {
    let test_host = TestHost(PathBuf::from(std::env::var_os("KTCW_TEST_DIR").expect("set by the parent")));
    match std::env::var("KTCW_TEST_VERB").expect("set by the parent").as_str() {
        "up" => drop(test_host.up().expect("up")),
        "down" => test_host.down().expect("down"),
        other if super::grown::VERBS.contains(&other) => super::grown::go(&test_host, other),
        "race" => {
            let outcomes = PathBuf::from(std::env::var_os("KTCW_TEST_OUTCOMES").expect("set by the parent"));
            let result = match test_host.up() {
                Ok(0) => "nothing to do".to_owned(),
                Ok(_) => "done".to_owned(),
                // Only the hint for a known holder of the lock has this command.
                Err(error) if error.kind == Kind::Busy && error.text().contains("kill -INT") => {
                    format!("busy process {}", error.message)
                }
                Err(error) if error.kind == Kind::Busy => "exists".to_owned(),
                Err(error) => format!("failed: {}", error.text()),
            };
            std::fs::write(outcomes.join(std::process::id().to_string()), result).expect("written");
        }
        other => panic!("no verb {other}"),
    }
}
