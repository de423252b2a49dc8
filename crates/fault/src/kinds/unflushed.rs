//! Samples a stalled volume disk just before a cut: which files have unflushed data, which flushes hang, and where the containers have
//! written. `unflushed.py` does that on the node. Nothing reaches a stalled disk, so the sample cannot flush anything.

use crate::model::error::FaultError;
use crate::model::sample::{DiskSample, PodFile, SampleRequest, SampledContainer, Usage};
use crate::vms::TargetVms;
use ktcw_adapters::ssh::quote;
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::NodeName;
use std::time::Duration;

/// How long before the end of the stall the sample begins. By default, a flush once a second has begun to hang by then.
const LEAD: Duration = Duration::from_millis(850);
/// How long SSH may need to start it, and to return its result.
const RETURN: Duration = Duration::from_millis(400);
/// How many unflushed files a sample keeps for each container, and how many with a hanging flush. A report names only a few.
const MAX_FILES: usize = 20;

/// A place by the position of its container in a sample, and by its own position in that container.
#[derive(Clone, Copy)]
struct PlaceIndex {
    container: usize,
    place: usize,
}

/// Samples the files of some pods, and returns shortly before the end of the stall at the latest.
pub(crate) async fn sample(vms: &TargetVms, node: &NodeName, request: SampleRequest<'_>) -> Result<DiskSample, FaultError> {
    let script = format!(
        "read -r start _ </proc/uptime\nexec python3 -IS - $start {} <<'PYTHON'\n{}PYTHON\n",
        arguments(request).iter().map(|argument| quote(argument)).collect::<Vec<_>>().join(" "),
        include_str!("unflushed.py")
    );
    Ok(parse(&vms.within(request.length, node, script).await?.stdout_text(), request.containers))
}

/// The arguments of `unflushed.py` after the first.
fn arguments(SampleRequest { pods, containers, client_ports, run_age, length }: SampleRequest) -> Vec<String> {
    let times = [length.saturating_sub(LEAD), length.saturating_sub(RETURN), run_age];
    let mut arguments = times.map(|time| time.as_secs_f64().to_string()).to_vec();
    arguments.push(client_ports.iter().map(u16::to_string).collect::<Vec<_>>().join(","));
    arguments.push(pods.iter().flat_map(|pod| pod.containers.clone()).collect::<Vec<_>>().join(","));
    for PlaceIndex { container, place } in survey_order(containers) {
        let SampledContainer { id, places, .. } = &containers[container];
        arguments.push(format!("{}:{}", id.as_deref().unwrap_or_default(), places[place].path));
    }
    arguments
}

/// The places of the running containers. Claims come last, because reading a directory of the stalled disk can hang.
fn survey_order(containers: &[SampledContainer]) -> Vec<PlaceIndex> {
    let mut order = Vec::new();
    for (container, sampled) in containers.iter().enumerate().filter(|(_, sampled)| sampled.id.is_some()) {
        order.extend((0..sampled.places.len()).map(|place| PlaceIndex { container, place }));
    }
    order.sort_by_key(|index| containers[index.container].places[index.place].storage.claim().is_some());
    order
}

/// Parses the output of `unflushed.py`, whose first comment lists the kinds of lines.
fn parse(output: &str, containers: &[SampledContainer]) -> DiskSample {
    let mut sample = DiskSample { containers: containers.to_vec(), ..DiskSample::default() };
    let order = survey_order(containers);
    // A line without its end has been cut short.
    for line in output.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')) {
        let words: Vec<&str> = line.splitn(3, ' ').collect();
        match words[..] {
            ["end"] => sample.is_complete = true,
            ["server", id] => {
                for container in &mut sample.containers {
                    container.is_server |= container.id.as_deref() == Some(id);
                }
            }
            ["flush", id, path] => add_file(&mut sample.flushing, containers, id, path),
            ["dirty", id, path] => add_file(&mut sample.unflushed, containers, id, path),
            [kind, number, ..] => {
                if let Some(index) = number.parse().ok().and_then(|number: usize| order.get(number)) {
                    add_usage(&mut sample.containers[index.container].places[index.place].usage, kind, words.get(2).copied());
                }
            }
            _ => {}
        }
    }
    sample
}

/// Adds a file of the container with this ID. The many files of one container must not crowd out those of another.
fn add_file(files: &mut Vec<PodFile>, containers: &[SampledContainer], id: &str, path: &str) {
    let Some(container) = containers.iter().find(|container| container.id.as_deref() == Some(id)) else { return };
    let file = PodFile { pod: container.pod.clone(), container: container.name.clone(), path: one_line(path) };
    if files.iter().filter(|known| container.has(known)).count() < MAX_FILES && !files.contains(&file) {
        files.push(file);
    }
}

fn add_usage(usage: &mut Usage, kind: &str, path: Option<&str>) {
    match (kind, path, &mut *usage) {
        ("untouched", None, _) => *usage = Usage::Untouched,
        ("scratch", None, _) => *usage = Usage::Scratch,
        ("data", Some(path), Usage::Data(paths)) => paths.push(one_line(path)),
        ("data", Some(path), _) => *usage = Usage::Data(vec![one_line(path)]),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::disk::{Storage, Volume};
    use crate::model::sample::Place;

    /// The containers a1 and b2 of db-0. Each has a claim, followed by its own file system.
    fn containers() -> [SampledContainer; 2] {
        let place = |path: &str, storage| Place { path: path.into(), storage, usage: Usage::Unknown };
        ["a1", "b2"].map(|id| SampledContainer {
            pod: "db-0".into(),
            name: Some(format!("named-{id}")),
            id: Some(id.into()),
            is_server: false,
            places: vec![place("/data", Storage::Volume(Volume::Claim("data".into()))), place("/", Storage::Container)],
        })
    }

    #[test]
    fn a_sample_names_the_pod_and_the_container_of_each_file() {
        let file = |path: &str| PodFile { pod: "db-0".into(), container: Some("named-a1".into()), path: path.into() };
        let lines = "flush a1 /data/log\nflush a1 /data/log\nflush a1 \ndirty a1 /data/the end\ndirty c3 /other\ndirty a1 /da";
        let sample = parse(lines, &containers());
        assert_eq!((sample.flushing, sample.unflushed), (vec![file("/data/log"), file("")], vec![file("/data/the end")]));
    }

    #[test]
    fn a_sample_is_complete_only_if_it_says_so() {
        let outputs = ["end\n", "end\nscratch 0\n", "", "end", "dirty a1 /the end\n"];
        assert_eq!(outputs.map(|output| parse(output, &containers()).is_complete), [true, true, false, false, false]);
    }

    #[test]
    fn the_files_of_a_sidecar_leave_room_for_those_of_the_server() {
        let of_sidecar = (0..50).map(|number| format!("dirty a1 /data/{number}\n")).collect::<Vec<_>>().concat();
        let sample = parse(&format!("server b2\n{of_sidecar}dirty b2 /data/log\n"), &containers());
        assert_eq!((sample.unflushed.len(), sample.unflushed[MAX_FILES].path.as_str()), (MAX_FILES + 1, "/data/log"));
        assert_eq!([0, 1].map(|nth| sample.containers[nth].is_server), [false, true]);
    }

    #[test]
    fn claims_are_surveyed_last_and_a_place_without_a_line_stays_unknown() {
        let sample = parse("data 0 /new file\ndata 0 /old\nscratch 1\nuntouched 2\nuntouched 3", &containers());
        let usages: Vec<Usage> = sample.containers.into_iter().flat_map(|it| it.places).map(|place| place.usage).collect();
        let data = Usage::Data(vec!["/new file".into(), "/old".into()]);
        assert_eq!(usages, [Usage::Untouched, data, Usage::Unknown, Usage::Scratch]);
    }
}
