//! What the runner knows about tests: their parts, the clusters that they need, and how long they may take.

use std::time::Duration;

/// All tests, in the order in which they run if none has failed.
pub struct Suite {
    /// Each test is in one part.
    pub parts: Vec<Part>,
}

/// A group of tests that can be selected by its name. The nightly workflow has a job for each.
pub struct Part {
    /// Lower case, with dashes.
    pub name: &'static str,
    /// Decides whether the part runs by default.
    pub tier: Tier,
    /// The tests that create shared clusters are among them.
    pub tests: Vec<Test>,
}

/// How often a part should run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Tier {
    /// Proves each command, drill, lab and kind of fault once. Two cores can finish it without KVM.
    Core,
    /// Longer tests, for hosts with KVM.
    Extended,
    /// Measurements with targets.
    Benchmark,
}

/// A cluster that tests share. The runner keeps it between calls.
#[derive(Debug, PartialEq, Eq)]
pub struct Shape {
    /// The test that creates the cluster is called `up::NAME`.
    pub name: &'static str,
    /// Options of `ktcw-vm up`, separated by spaces, without `--hosts` and the accelerator.
    pub options: &'static str,
    /// The number of simulated hosts: 0, or at least 3. The cluster runs on the first three.
    pub hosts: u8,
    /// As for [`Test::needs`].
    pub needs: &'static [&'static str],
}

impl Shape {
    /// The options of `ktcw-vm up`, without the accelerator.
    pub fn up_options(&self) -> Vec<&'static str> {
        let hosts = if self.hosts > 0 { Some("--hosts=nuc1,nuc2,nuc3") } else { None };
        self.options.split(' ').chain(hosts).collect()
    }
}

/// What the runner prepares for a test.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Place {
    /// A running cluster of this shape, in the state of its golden snapshot.
    Shared(&'static Shape),
    /// An empty libvirt, in which the test must create a cluster of this shape with a golden snapshot.
    Creates(&'static Shape),
    /// An empty libvirt. The runner deletes whatever the test leaves there.
    Empty,
    /// Nothing: the test runs in the caller's network, and creates its own namespaces.
    Host,
}

impl Place {
    pub(crate) fn shape(self) -> Option<&'static Shape> {
        match self {
            Place::Shared(shape) | Place::Creates(shape) => Some(shape),
            Place::Empty | Place::Host => None,
        }
    }
}

/// What a test that passes has done to its shared cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    Unchanged,
    Changed,
    SnapshotUnusable,
}

/// One test. Its body runs in a process of its own, and fails by panicking.
pub struct Test {
    /// Unique, and without spaces. The record identifies the test by it.
    pub name: String,
    /// What the runner prepares.
    pub place: Place,
    /// The commands of `ktcw-vm` that the test proves, such as `snapshot save`.
    pub commands: &'static [&'static str],
    /// The kinds of fault that it proves, as `type` in a drill file.
    pub faults: Vec<String>,
    /// The test itself.
    pub body: Box<dyn Fn()>,
    /// Real time on two cores without KVM, with the restore.
    pub estimate: Duration,
    pub(crate) effect: Effect,
    pub(crate) needs: &'static [&'static str],
    pub(crate) wrapper: Option<&'static str>,
    pub(crate) is_in_ci: bool,
    pub(crate) needs_kvm: bool,
    is_long: bool,
    has_own_cluster: bool,
}

const MINUTE: Duration = Duration::from_secs(60);

impl Test {
    /// `minutes`: see [`Test::estimate`].
    pub fn new(name: impl Into<String>, place: Place, minutes: f64, body: impl Fn() + 'static) -> Test {
        Test {
            name: name.into(),
            place,
            commands: &[],
            faults: Vec::new(),
            body: Box::new(body),
            estimate: MINUTE.mul_f64(minutes),
            effect: Effect::Changed,
            needs: &[],
            wrapper: None,
            is_in_ci: false,
            needs_kvm: false,
            is_long: false,
            has_own_cluster: false,
        }
    }

    /// Sets [`Test::commands`].
    pub fn proves(self, commands: &'static [&'static str]) -> Test {
        Test { commands, ..self }
    }

    /// Adds to [`Test::faults`].
    pub fn injects(mut self, fault: impl Into<String>) -> Test {
        self.faults.push(fault.into());
        self
    }

    /// The test changes nothing, or undoes its changes, so the next one needs no restore.
    pub fn leaves_unchanged(self) -> Test {
        Test { effect: Effect::Unchanged, ..self }
    }

    /// The golden snapshot cannot be restored after the test, which therefore runs last on its cluster.
    pub fn spoils_snapshot(self) -> Test {
        Test { effect: Effect::SnapshotUnusable, ..self }
    }

    /// The test upgrades its cluster. That spoils the snapshot, and may take longer than other tests.
    pub fn upgrades(self) -> Test {
        self.spoils_snapshot().takes_long()
    }

    /// The test boots its VMs again and again, and gets more time for that.
    pub fn takes_long(self) -> Test {
        Test { is_long: true, ..self }
    }

    /// The test creates a cluster of its own, and gets more time for that.
    pub fn with_own_cluster(self) -> Test {
        Test { has_own_cluster: true, ..self }
    }

    /// Shell commands that build what the test needs. They run in the checkout, with network access, and must be quick if it is built.
    pub fn needs(self, needs: &'static [&'static str]) -> Test {
        Test { needs, ..self }
    }

    /// A script in the checkout, which gets the command that runs the body as its arguments.
    pub fn wrapped_in(self, script: &'static str) -> Test {
        Test { wrapper: Some(script), ..self }
    }

    /// `make e2e` runs the test.
    pub fn in_ci(self) -> Test {
        Test { is_in_ci: true, ..self }
    }

    /// Without KVM, the runner reports the test as left out.
    pub fn needs_kvm(self) -> Test {
        Test { needs_kvm: true, ..self }
    }

    /// The real time after which the test counts as hanging.
    pub fn time_limit(&self, tier: Tier) -> Duration {
        let creation = if self.has_own_cluster { 30 } else { 0 };
        let core_limit = MINUTE * (creation + if self.is_long { 90 } else { 30 });
        if tier == Tier::Core { core_limit } else { core_limit.max(self.estimate * 3) }
    }
}

/// A test, with the part that it belongs to.
#[derive(Clone, Copy)]
pub(crate) struct Entry<'a> {
    pub part: &'a Part,
    pub test: &'a Test,
}

impl Suite {
    pub(crate) fn entries(&self) -> impl Iterator<Item = Entry<'_>> {
        self.parts.iter().flat_map(|part| part.tests.iter().map(move |test| Entry { part, test }))
    }

    /// The tests of one tier.
    pub fn tests_of(&self, tier: Tier) -> impl Iterator<Item = &Test> {
        self.entries().filter(move |entry| entry.part.tier == tier).map(|entry| entry.test)
    }

    /// The test with exactly this name.
    pub fn find(&self, name: &str) -> Option<&Test> {
        self.entries().map(|entry| entry.test).find(|test| test.name == name)
    }

    pub(crate) fn creation_of(&self, shape: &'static Shape) -> Option<Entry<'_>> {
        self.entries().find(|entry| entry.test.place == Place::Creates(shape))
    }
}

/// Two shapes with a few tests each, for the runner's own tests.
#[cfg(test)]
pub(crate) fn sample() -> Suite {
    const SMALL: Shape = Shape { name: "small", options: "--etcd 1", hosts: 0, needs: &[] };
    const LARGE: Shape = Shape { name: "large", options: "--etcd 3", hosts: 0, needs: &[] };
    let test = |name, place, minutes| Test::new(name, place, minutes, || ());
    let commands = vec![
        test("up::small", Place::Creates(&SMALL), 5.0),
        test("upgrade", Place::Shared(&SMALL), 20.0).upgrades(),
        test("status", Place::Shared(&SMALL), 1.0),
    ];
    let labs = vec![
        test("up::large", Place::Creates(&LARGE), 10.0),
        test("lab::quorum", Place::Shared(&LARGE), 5.0),
        test("lab::disk", Place::Shared(&SMALL), 5.0).in_ci(),
    ];
    let parts = vec![
        Part { name: "commands", tier: Tier::Core, tests: commands },
        Part { name: "labs", tier: Tier::Core, tests: labs },
        Part { name: "long", tier: Tier::Extended, tests: vec![test("kvm", Place::Empty, 60.0).needs_kvm()] },
    ];
    Suite { parts }
}
