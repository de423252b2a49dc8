//! Words what the samples of stalls have shown: which files were not flushed, and which data was not on a claim at all.

use crate::history::step::{StallSample, StepRecord};
use ktcw_fault::model::clock::At;
use ktcw_fault::model::disk::{Storage, Volume};
use ktcw_fault::model::sample::{DiskSample, Place, PodFile, SampledContainer, Usage};
use ktcw_model::sanitize::one_line;

/// Who has acknowledged a write that was later lost, between a sample and the cut.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Answered {
    Nobody,
    /// Only one pod was sampled, so it has answered itself.
    TheSampledPod,
    /// Several pods were sampled, or the file is not the server's. So another container may have answered.
    SomePod,
}

/// What a sentence is about. The report has the sentences in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    /// The container to which the client sends its writes.
    ServerTakingWrites,
    /// Another container that listens on the same port, such as a replica.
    OtherServer,
    OtherContainer,
    /// That the sample of a node is incomplete.
    Gap,
    /// Where to look if a node had no unflushed data.
    Advice,
}

struct Sentence {
    subject: Subject,
    text: String,
}

/// The sample of one node, and what the run knows about it.
struct Evidence<'a> {
    sample: &'a StallSample,
    answered: Answered,
    /// The pod that took the client's writes, by its name in a frame.
    write_pod: Option<&'a str>,
}

/// Describes the samples from the stalls of these steps. `lost_acks` has the times at which the lost writes were acknowledged.
pub(super) fn describe<'a>(steps: impl Iterator<Item = &'a StepRecord>, lost_acks: &[At]) -> Vec<String> {
    describe_all(&steps.flat_map(|step| evidence_of(step, lost_acks)).collect::<Vec<_>>())
}

fn describe_all(all: &[Evidence]) -> Vec<String> {
    let mut sentences: Vec<Sentence> = all.iter().flat_map(Evidence::sentences).collect();
    if all.iter().any(Evidence::shows_misplaced_data) {
        sentences.retain(|sentence| sentence.subject != Subject::Advice);
    }
    sentences.sort_by_key(|sentence| sentence.subject);
    sentences.into_iter().map(|sentence| sentence.text).collect()
}

fn evidence_of<'a>(step: &'a StepRecord, lost_acks: &[At]) -> Vec<Evidence<'a>> {
    let Some(stall) = step.stall.as_ref().filter(|_| step.stalled().is_some()) else { return Vec::new() };
    let sampled_pods: usize = stall.samples.iter().map(|sample| sample.pods.len()).sum();
    let cut = step.injection().to;
    let write_pod = step.write_pod.as_ref().and_then(|found| found.as_deref().ok());
    let mut all = Vec::new();
    for sample in &stall.samples {
        let has_answered = sample.at.is_some_and(|sampled| lost_acks.iter().any(|ack| (sampled..=cut).contains(ack)));
        let answered = if !has_answered {
            Answered::Nobody
        } else if sampled_pods == 1 {
            Answered::TheSampledPod
        } else {
            Answered::SomePod
        };
        all.push(Evidence { sample, answered, write_pod });
    }
    all
}

impl Evidence<'_> {
    fn seen(&self) -> &DiskSample {
        &self.sample.seen
    }

    /// The files with a hanging flush, and then the other files with unflushed data.
    fn files(&self) -> impl Iterator<Item = &PodFile> {
        let DiskSample { unflushed, flushing, .. } = self.seen();
        flushing.iter().chain(unflushed.iter().filter(|file| !flushing.contains(file)))
    }

    fn sentences(&self) -> Vec<Sentence> {
        let mut sentences = Vec::new();
        for container in &self.seen().containers {
            let subject = self.subject(container);
            sentences.extend(self.describe_container(container).into_iter().map(|text| Sentence { subject, text }));
        }
        // Older reports do not list the containers.
        for file in self.files().filter(|file| !self.seen().containers.iter().any(|container| container.has(file))) {
            sentences.push(Sentence { subject: Subject::OtherContainer, text: self.describe_file(file, self.answered) });
        }
        sentences.extend(self.describe_node());
        sentences
    }

    fn subject(&self, container: &SampledContainer) -> Subject {
        // A frame adds the namespace to the names of some pods.
        let takes_writes = self.write_pod.and_then(|name| name.split('.').next()) == Some(&container.pod);
        if !container.is_server {
            Subject::OtherContainer
        } else if takes_writes {
            Subject::ServerTakingWrites
        } else {
            Subject::OtherServer
        }
    }

    fn describe_node(&self) -> Option<Sentence> {
        let StallSample { node, pods, seen, .. } = self.sample;
        if pods.is_empty() {
            None
        } else if !seen.is_complete {
            let text = format!("the sample of {node} is incomplete, so it may have missed files with unflushed data");
            Some(Sentence { subject: Subject::Gap, text })
        } else {
            let text = format!("on {node}, we saw no unflushed data: look at its own buffers, or at replication");
            self.files().next().is_none().then_some(Sentence { subject: Subject::Advice, text })
        }
    }

    /// Names the container's unflushed files. Without any, it says whether the container keeps its data outside its claims.
    fn describe_container(&self, container: &SampledContainer) -> Vec<String> {
        let is_beside_server = !container.is_server && self.seen().containers.iter().any(|other| other.is_server);
        let answered = if is_beside_server && self.answered != Answered::Nobody { Answered::SomePod } else { self.answered };
        let files = self.files().filter(|file| container.has(file));
        let mut sentences: Vec<String> = files.map(|file| self.describe_file(file, answered)).collect();
        if !sentences.is_empty() {
            return sentences;
        }
        sentences = self.describe_unused_claims(container);
        if !sentences.is_empty() || container.is_server && !has_data_on_a_claim(container) {
            sentences.extend(container.places.iter().filter_map(|place| describe_data_elsewhere(container, place)));
        }
        // The reader must not take the files of a sidecar, which follow, for those of the server.
        let has_sidecar_with_files = self.files().any(|file| file.pod == container.pod);
        if sentences.is_empty() && container.is_server && has_sidecar_with_files && self.seen().is_complete {
            sentences.push(format!("{}, which listens on the client's port, had no unflushed data", name_of(container)));
        }
        sentences
    }

    /// Returns a sentence for each claim that the container has left unused. There are none if it may have used any claim, because
    /// a second one, as for backups, is often idle.
    fn describe_unused_claims(&self, container: &SampledContainer) -> Vec<String> {
        let pod = &container.pod;
        let mut sentences = Vec::new();
        for Place { path, storage, .. } in &container.places {
            let Storage::Volume(claim @ Volume::Claim(_)) = storage else { continue };
            if !self.seen().was_never_written(pod, claim) {
                return Vec::new();
            }
            sentences.push(format!(
                "{claim}, at {} in {}, had never been written in this run",
                one_line(path),
                name_of(container)
            ));
        }
        if container.is_server {
            let unmounted = self.sample.unmounted.iter().filter(|it| it.pod == *pod && it.volume.claim().is_some());
            sentences.extend(
                unmounted.map(|it| format!("{} is unused: no running container of {pod} mounts it for writing", it.volume)),
            );
        }
        sentences
    }

    /// Whether a server has left its claims unused, and has written elsewhere. Any container counts if no server is known.
    fn shows_misplaced_data(&self) -> bool {
        let containers = &self.seen().containers;
        let has_server = containers.iter().any(|container| container.is_server);
        containers.iter().filter(|container| container.is_server || !has_server).any(|container| {
            let has_written = container.places.iter().any(|place| matches!(place.usage, Usage::Data(_)));
            has_written && !self.describe_unused_claims(container).is_empty()
        })
    }

    fn describe_file(&self, file: &PodFile, answered: Answered) -> String {
        let flushing = &self.seen().flushing;
        if flushing.contains(file) { describe_flush(file, answered) } else { describe_unflushed(file, flushing) }
    }
}

fn has_data_on_a_claim(container: &SampledContainer) -> bool {
    container.places.iter().any(|place| place.storage.claim().is_some() && matches!(place.usage, Usage::Data(_)))
}

fn name_of(container: &SampledContainer) -> String {
    name_in_pod(container.name.as_deref(), &container.pod)
}

/// A pod with only one container stands for it.
fn name_in_pod(container: Option<&str>, pod: &str) -> String {
    container.map_or_else(|| pod.to_owned(), |container| format!("container {container} of {pod}"))
}

/// Names the files that have got data in a place. Returns `None` if there are none.
fn describe_data_elsewhere(container: &SampledContainer, place: &Place) -> Option<String> {
    let Usage::Data(files) = &place.usage else { return None };
    let name = name_of(container);
    let storage = match &place.storage {
        Storage::Container => "the container's own file system, which ends with the container".to_owned(),
        Storage::Memory(volume) => format!("emptyDir {volume}, which is in memory"),
        Storage::Volume(volume @ Volume::EmptyDir(_)) => format!("{volume}, which ends with the pod"),
        Storage::Volume(volume) => volume.to_string(),
    };
    Some(format!("{name} had new data in {storage}: {}", files.join(", ")))
}

fn describe_flush(PodFile { pod, container, path }: &PodFile, answered: Answered) -> String {
    let name = name_in_pod(container.as_deref(), pod);
    let flush = if path.is_empty() { "flush".to_owned() } else { format!("flush of {path}") };
    match answered {
        Answered::TheSampledPod => format!("{name} answered while its {flush} hung"),
        Answered::SomePod => format!("the application answered while a {flush} hung in {name}"),
        Answered::Nobody => format!("{name} was waiting for its {flush}"),
    }
}

fn describe_unflushed(PodFile { pod, container, path }: &PodFile, flushing: &[PodFile]) -> String {
    let waiting: Vec<&PodFile> = flushing.iter().filter(|flush| flush.pod == *pod).collect();
    let flush = if waiting.is_empty() {
        ", and no flush was waiting"
    } else if waiting.iter().any(|flush| flush.path.is_empty()) {
        // A flush without a path may have been for this file.
        ""
    } else {
        ", and no flush was waiting for it"
    };
    format!("{path} of {} had unflushed data{flush}", name_in_pod(container.as_deref(), pod))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_fault::model::disk::PodVolume;
    use ktcw_fault::model::target::TargetPod;
    use ktcw_model::spec::NodeName;

    const ADVICE: &str = "on worker-0, we saw no unflushed data: look at its own buffers, or at replication";

    fn data(path: &str) -> Usage {
        Usage::Data(vec![path.to_owned()])
    }

    /// A container of db-0, with the usage of its claim and of its own file system. The one named `db` is the server.
    fn container(name: &str, claim: Usage, own: Usage) -> SampledContainer {
        let places = vec![
            Place { path: "/".into(), storage: Storage::Container, usage: own },
            Place { path: "/data".into(), storage: Storage::Volume(Volume::Claim(name.into())), usage: claim },
        ];
        SampledContainer { pod: "db-0".into(), name: Some(name.into()), id: None, is_server: name == "db", places }
    }

    fn file(container: &str, path: &str) -> PodFile {
        PodFile { pod: "db-0".into(), container: Some(container.into()), path: path.into() }
    }

    fn sample(containers: Vec<SampledContainer>) -> StallSample {
        let node = NodeName::worker(0);
        let pod = TargetPod {
            namespace: String::new(),
            name: "db-0".into(),
            uid: String::new(),
            node: node.clone(),
            containers: Vec::new(),
        };
        let seen = DiskSample { is_complete: true, containers, ..DiskSample::default() };
        StallSample { node, pods: vec![pod], unmounted: Vec::new(), at: None, seen }
    }

    fn says(sample: &StallSample) -> Vec<String> {
        describe_all(&[Evidence { sample, answered: Answered::TheSampledPod, write_pod: Some("db-0") }])
    }

    #[test]
    fn an_untouched_claim_and_the_files_beside_it_replace_the_advice() {
        assert_eq!(
            says(&sample(vec![container("db", Usage::Untouched, data("/log"))])),
            [
                "claim db, at /data in container db of db-0, had never been written in this run",
                "container db of db-0 had new data in the container's own file system, which ends with the container: /log",
            ]
        );
    }

    #[test]
    fn a_server_that_has_flushed_its_claim_gets_only_the_advice() {
        assert_eq!(says(&sample(vec![container("db", data("/data/log"), data("/tmp/trace"))])), [ADVICE]);
    }

    #[test]
    fn a_server_that_has_written_nothing_at_all_keeps_the_advice() {
        let sentences = says(&sample(vec![container("db", Usage::Untouched, Usage::Scratch)]));
        assert!(sentences[0].contains("never been written") && sentences[1..] == [ADVICE], "{sentences:?}");
    }

    #[test]
    fn a_claim_that_was_not_seen_completely_is_not_called_unwritten() {
        let sentences = says(&sample(vec![container("db", Usage::Unknown, data("/log"))]));
        assert!(sentences[0].ends_with(": /log") && sentences[1..] == [ADVICE], "{sentences:?}");
    }

    #[test]
    fn a_claim_that_no_container_mounts_is_named() {
        let mut server = container("db", Usage::Unknown, data("/log"));
        server.places.pop();
        let unmounted = vec![PodVolume { pod: "db-0".into(), volume: Volume::Claim("data".into()) }];
        let sentences = says(&StallSample { unmounted, ..sample(vec![server]) });
        assert!(sentences[0].starts_with("claim data is unused") && sentences.len() == 2, "{sentences:?}");
    }

    #[test]
    fn the_files_of_the_server_come_before_those_of_its_sidecar() {
        let mut sample = sample(["cache", "db"].map(|name| container(name, data("/data/log"), Usage::Untouched)).to_vec());
        sample.seen.flushing = vec![file("cache", "/data/a")];
        sample.seen.unflushed = vec![file("cache", "/data/b"), file("db", "/data/log")];
        assert_eq!(
            says(&sample),
            [
                "/data/log of container db of db-0 had unflushed data, and no flush was waiting for it",
                "the application answered while a flush of /data/a hung in container cache of db-0",
                "/data/b of container cache of db-0 had unflushed data, and no flush was waiting for it",
            ]
        );
        sample.seen.unflushed.pop();
        assert_eq!(says(&sample)[0], "container db of db-0, which listens on the client's port, had no unflushed data");
    }

    #[test]
    fn an_older_report_without_containers_still_names_its_files() {
        let mut sample = sample(Vec::new());
        sample.seen.flushing = vec![PodFile { container: None, ..file("db", "/data/log") }];
        assert_eq!(says(&sample), ["db-0 answered while its flush of /data/log hung"]);
    }
}
