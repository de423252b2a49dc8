//! Measures the host during every run: when this process was not scheduled, and when threads had to wait for a processor.

use ktcw_fault::model::clock::{Clock, Gap};
use ktcw_judge::history::host::{HostHistory, Overload};
use ktcw_model::cluster_time::sleep;
use ktcw_model::mutex::lock;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::task::JoinSet;

/// The interval of the measurements.
const BEAT: Duration = Duration::from_millis(50);
/// A beat that takes longer than this counts as a stall of this process.
const STALL: Duration = Duration::from_millis(130);

/// A VM gets new threads when it is switched on. They are looked up again after this many beats with an overload.
const BEATS_PER_LOOKUP: u32 = 40;

/// Returns `waiting_percent` and `workers_percent` of an `Overload`, for the time since its last call.
pub type Contention = Arc<dyn Fn() -> (u8, u8) + Send + Sync>;

/// Measures the host in the background, until it is dropped.
pub struct HostMeter {
    history: Arc<Mutex<HostHistory>>,
    _task: JoinSet<()>,
}

impl HostMeter {
    /// Starts a task that wakes at every beat. It records a stall if it wakes late, and otherwise any overload that `contention`
    /// reports.
    pub fn start(contention: Contention, clock: Clock) -> HostMeter {
        let history = Arc::new(Mutex::new(HostHistory::default()));
        let mut task = JoinSet::new();
        let shared = history.clone();
        task.spawn(async move {
            let mut from = clock.now();
            loop {
                sleep(BEAT).await;
                let time = Gap { from, to: clock.now() };
                let (waiting_percent, workers_percent) = contention();
                if time.length() > STALL {
                    lock(&shared).stalls.push(time);
                } else if waiting_percent > 0 {
                    lock(&shared).overload.push(Overload { time, waiting_percent, workers_percent });
                }
                from = time.to;
            }
        });
        HostMeter { history, _task: task }
    }

    /// What has been measured so far.
    pub fn history(&self) -> MutexGuard<'_, HostHistory> {
        lock(&self.history)
    }
}

/// Measures the contention on this computer, from `/proc/stat`. It is 0 where that cannot be read. `workers` are the names that
/// the VMs of the workers have in libvirt.
pub fn of_this_computer(workers: Vec<String>) -> Contention {
    let meter =
        Mutex::new(ContentionMeter { workers, last: Processors::read(), overloaded_beats: 0, worker_threads: Vec::new() });
    Arc::new(move || lock(&meter).measure(Processors::read()))
}

/// What is remembered from one measurement of the contention to the next.
struct ContentionMeter {
    workers: Vec<String>,
    last: Processors,
    overloaded_beats: u32,
    /// The directories in `/proc` of the threads that run the workers' processors.
    worker_threads: Vec<PathBuf>,
}

impl ContentionMeter {
    /// Returns the percentage of time that threads have waited since the last call, and the part of it that the workers have
    /// caused.
    fn measure(&mut self, now: Processors) -> (u8, u8) {
        let earlier = std::mem::replace(&mut self.last, now);
        let waiting = now.waiting_percent(earlier);
        if waiting == 0 || self.workers.is_empty() {
            return (waiting, 0);
        }
        if self.overloaded_beats.is_multiple_of(BEATS_PER_LOOKUP) {
            self.worker_threads = virtual_cpus(&self.workers);
        }
        self.overloaded_beats += 1;
        let runnable_workers = self.worker_threads.iter().filter(|thread| is_runnable(thread)).count() as u64;
        // One of them stays, and stands for the work that waits.
        let runnable_threads = now.runnable_threads.saturating_sub(runnable_workers.saturating_sub(1));
        let without_workers = Processors { runnable_threads, ..now };
        (waiting, waiting - without_workers.waiting_percent(earlier))
    }
}

/// Whether the thread with this directory in `/proc` has the state `R`, which follows its name in parentheses.
fn is_runnable(thread: &Path) -> bool {
    read_text(thread.join("stat")).contains(") R ")
}

/// Reads a file in `/proc`. The text is empty if its process has ended.
fn read_text(file: PathBuf) -> String {
    std::fs::read_to_string(file).unwrap_or_default()
}

/// The directories in `/proc` of the threads that run the processors of these VMs. QEMU gives them names such as `CPU 0/TCG`.
fn virtual_cpus(vms: &[String]) -> Vec<PathBuf> {
    let processes = entries("/proc".into()).filter(|process| runs_one_of(process, vms));
    let threads = processes.flat_map(|process| entries(process.join("task")));
    threads.filter(|thread| read_text(thread.join("comm")).contains("CPU")).collect()
}

/// Whether a process is the QEMU of one of these VMs.
fn runs_one_of(process: &Path, vms: &[String]) -> bool {
    read_text(process.join("comm")).starts_with("qemu")
        && vms.iter().any(|vm| read_text(process.join("cmdline")).contains(&format!("guest={vm},")))
}

/// Lists a directory, and skips whatever cannot be read.
fn entries(directory: PathBuf) -> impl Iterator<Item = PathBuf> {
    std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// The state of the processors according to `/proc/stat`; see proc_stat(5).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Processors {
    count: u64,
    runnable_threads: u64,
    /// The time of all work since the boot, in clock ticks.
    busy: u64,
    /// The ticks in which a hypervisor ran something else instead.
    stolen: u64,
}

impl Processors {
    fn read() -> Processors {
        Processors::parse(&read_text("/proc/stat".into()))
    }

    fn parse(stat: &str) -> Processors {
        let mut seen = Processors::default();
        for (name, values) in stat.lines().filter_map(|line| line.split_once(' ')) {
            let value = |nth| values.split_whitespace().nth(nth).and_then(|value| value.parse().ok()).unwrap_or(0_u64);
            match name {
                "cpu" => {
                    let [user, nice, system, _idle, _iowait, irq, softirq, steal] = std::array::from_fn(value);
                    seen.busy = user + nice + system + irq + softirq;
                    seen.stolen = steal;
                }
                // The thread that reads the file does not count.
                "procs_running" => seen.runnable_threads = value(0).saturating_sub(1),
                _ => seen.count += u64::from(name.starts_with("cpu")),
            }
        }
        seen
    }

    /// Estimates for how much of the time since `earlier` a runnable thread had to wait. A fair scheduler gives each of r
    /// runnable threads c / r of a processor, and the hypervisor takes its share of that.
    fn waiting_percent(self, earlier: Processors) -> u8 {
        let busy = self.busy.saturating_sub(earlier.busy);
        let stolen = self.stolen.saturating_sub(earlier.stolen);
        let granted = 100 - 100 * stolen / (busy + stolen).max(1);
        let running = granted * self.count.max(1) / self.runnable_threads.max(self.count).max(1);
        u8::try_from(100 - running).unwrap_or(100)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_wait_if_there_are_more_than_processors_or_if_time_is_stolen() {
        let waiting = |running: u32, stolen: u32| {
            let stat = format!("cpu  20 0 10 500 3 0 0 {stolen} 0 0\ncpu0 1\ncpu1 1\nctxt 9\nprocs_running {running}\n");
            Processors::parse(&stat).waiting_percent(Processors::default())
        };
        assert_eq!([waiting(1, 0), waiting(3, 0), waiting(5, 0), waiting(9, 0)], [0, 0, 50, 75]);
        assert_eq!([waiting(1, 10), waiting(5, 30)], [25, 75]);
        assert_eq!(Processors::parse("").waiting_percent(Processors::default()), 0);
    }
}
