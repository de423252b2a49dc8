//! Measures the host during every run: when this process was not scheduled, and when threads had to wait for a processor.

use crate::history::host::{HostHistory, Overload};
use ktcw_fault::model::clock::{Clock, Gap};
use ktcw_model::cluster_time::sleep;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::task::JoinSet;

/// The interval of the measurements, and the delay of one that counts as a stall.
const BEAT: Duration = Duration::from_millis(50);
const STALL: Duration = Duration::from_millis(130);

/// A VM gets new threads when it is switched on. They are looked up again after this many beats with an overload.
const BEATS_PER_LOOKUP: u32 = 40;

/// Returns `waiting_percent` and `workers_percent` of an `Overload`, for the time since its last call.
pub type Contention = Arc<dyn Fn() -> (u8, u8) + Send + Sync>;

/// Stops when it is dropped.
pub(crate) struct HostMeter {
    history: Arc<Mutex<HostHistory>>,
    _task: JoinSet<()>,
}

impl HostMeter {
    pub(crate) fn start(contention: Contention, clock: Clock) -> HostMeter {
        let (history, mut task) = (Arc::new(Mutex::new(HostHistory::default())), JoinSet::new());
        let shared = history.clone();
        task.spawn(async move {
            let mut from = clock.now();
            loop {
                sleep(BEAT).await;
                let (time, (waiting_percent, workers_percent)) = (Gap { from, to: clock.now() }, contention());
                if time.length() > STALL {
                    super::lock(&shared).stalls.push(time);
                } else if waiting_percent > 0 {
                    super::lock(&shared).overload.push(Overload { time, waiting_percent, workers_percent });
                }
                from = time.to;
            }
        });
        HostMeter { history, _task: task }
    }

    pub(crate) fn history(&self) -> MutexGuard<'_, HostHistory> {
        super::lock(&self.history)
    }
}

/// The contention on this computer, from `/proc/stat`. 0 where that cannot be read. `workers`: the names of their VMs in libvirt.
pub fn of_this_computer(workers: Vec<String>) -> Contention {
    let read = || Processors::parse(&std::fs::read_to_string("/proc/stat").unwrap_or_default());
    let state = Mutex::new((read(), 0_u32, Vec::new()));
    Arc::new(move || {
        let (now, (last, beats, threads)) = (read(), &mut *super::lock(&state));
        let earlier = std::mem::replace(last, now);
        let waiting = now.waiting_percent(earlier);
        if waiting == 0 || workers.is_empty() {
            return (waiting, 0);
        }
        if beats.is_multiple_of(BEATS_PER_LOOKUP) {
            *threads = virtual_cpus(&workers);
        }
        *beats += 1;
        let own = threads.iter().filter(|thread| read_text(thread.join("stat")).contains(") R ")).count() as u64;
        // One of them stands for the work that waits.
        let without_workers = Processors { runnable_threads: now.runnable_threads.saturating_sub(own.saturating_sub(1)), ..now };
        (waiting, waiting - without_workers.waiting_percent(earlier))
    })
}

/// Empty if the process has ended.
fn read_text(file: PathBuf) -> String {
    std::fs::read_to_string(file).unwrap_or_default()
}

/// The directories in `/proc` of the threads that run the processors of these VMs. QEMU gives them names such as `CPU 0/TCG`.
fn virtual_cpus(vms: &[String]) -> Vec<PathBuf> {
    let entries = |directory: PathBuf| std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    let is_vm = |process: &PathBuf| {
        read_text(process.join("comm")).starts_with("qemu")
            && vms.iter().any(|vm| read_text(process.join("cmdline")).contains(&format!("guest={vm},")))
    };
    let threads = entries("/proc".into()).filter(is_vm).flat_map(|process| entries(process.join("task")));
    threads.filter(|thread| read_text(thread.join("comm")).contains("CPU")).collect()
}

/// See proc_stat(5).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Processors {
    count: u64,
    runnable_threads: u64,
    /// Since the boot, in clock ticks: the time of all work, and the time in which a hypervisor ran something else instead.
    busy: u64,
    stolen: u64,
}

impl Processors {
    fn parse(stat: &str) -> Processors {
        let mut seen = Processors::default();
        for (name, values) in stat.lines().filter_map(|line| line.split_once(' ')) {
            let value = |nth| values.split_whitespace().nth(nth).and_then(|value| value.parse().ok()).unwrap_or(0_u64);
            match name {
                "cpu" => (seen.busy, seen.stolen) = ([0, 1, 2, 5, 6].map(value).iter().sum(), value(7)),
                // Without the thread that reads the file.
                "procs_running" => seen.runnable_threads = value(0).saturating_sub(1),
                _ => seen.count += u64::from(name.starts_with("cpu")),
            }
        }
        seen
    }

    /// A fair scheduler gives each of r runnable threads c / r of a processor, and the hypervisor takes its share of that.
    fn waiting_percent(self, earlier: Processors) -> u8 {
        let (busy, stolen) = (self.busy.saturating_sub(earlier.busy), self.stolen.saturating_sub(earlier.stolen));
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
