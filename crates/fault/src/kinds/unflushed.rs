//! Samples a stalled volume disk just before a cut: which files have unflushed data, and which flushes hang. `unflushed.py` does that on
//! the node. Nothing reaches a stalled disk, so the sample cannot flush anything.

use crate::model::disk::{DiskSample, PodFile};
use crate::model::error::FaultError;
use crate::model::target::TargetPod;
use crate::vms::TargetVms;
use ktcw_adapters::ssh::quote;
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::NodeName;
use std::time::Duration;

/// How long before the end of the stall the sample begins. By default, a flush once a second has begun to hang by then.
const LEAD: Duration = Duration::from_millis(850);
/// How long SSH may need to start it, and to return its result.
const RETURN: Duration = Duration::from_millis(400);
/// How many unflushed files a sample keeps, and how many with a hanging flush. A report names only a few.
const MAX_FILES: usize = 20;

/// Samples the files of these pods shortly before the end of a stall that will last for another `length`.
pub(crate) async fn sample(
    vms: &TargetVms,
    node: &NodeName,
    pods: &[TargetPod],
    length: Duration,
) -> Result<DiskSample, FaultError> {
    let due = length.saturating_sub(LEAD).as_secs_f64();
    let end = length.saturating_sub(RETURN).as_secs_f64();
    let containers: Vec<String> = pods.iter().flat_map(|pod| &pod.containers).map(|id| quote(id)).collect();
    let script = format!(
        "read -r start _ </proc/uptime\nexec python3 -IS - $start {due} {end} {} <<'PYTHON'\n{}PYTHON\n",
        containers.join(" "),
        include_str!("unflushed.py")
    );
    Ok(parse(&vms.within(length, node, script).await?.stdout_text(), pods))
}

/// Parses the output of `unflushed.py`: lines such as `dirty CONTAINER PATH`, and `end` if it has seen all files.
fn parse(output: &str, pods: &[TargetPod]) -> DiskSample {
    let mut sample = DiskSample::default();
    // A line without its end has been cut short.
    for line in output.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')) {
        let (files, container, path) = match line.splitn(3, ' ').collect::<Vec<_>>()[..] {
            ["flush", container, path] => (&mut sample.flushing, container, path),
            ["dirty", container, path] => (&mut sample.unflushed, container, path),
            _ => continue,
        };
        let Some(pod) = pods.iter().find(|pod| pod.containers.iter().any(|id| id == container)) else { continue };
        let file = PodFile { pod: pod.name.clone(), path: one_line(path) };
        if files.len() < MAX_FILES && !files.contains(&file) {
            files.push(file);
        }
    }
    DiskSample { is_complete: output == "end\n" || output.ends_with("\nend\n"), ..sample }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_names_pods_and_is_complete_only_with_its_last_line() {
        let (namespace, uid) = Default::default();
        let pods = [TargetPod { namespace, name: "db-0".into(), uid, node: NodeName::worker(0), containers: vec!["a1".into()] }];
        let file = |path: &str| PodFile { pod: "db-0".into(), path: path.into() };
        let lines = "flush a1 /data/log\nflush a1 /data/log\nflush a1 \ndirty a1 /data/the end\ndirty b2 /other\n";
        let seen = DiskSample {
            flushing: vec![file("/data/log"), file("")],
            unflushed: vec![file("/data/the end")],
            is_complete: false,
        };
        assert_eq!(parse(&format!("{lines}dirty a1 /da"), &pods), seen);
        assert_eq!(parse(&format!("{lines}end\n"), &pods), DiskSample { is_complete: true, ..seen });
        assert_eq!(["end\n", "", "dirty a1 /the end\n"].map(|output| parse(output, &pods).is_complete), [true, false, false]);
    }
}
