//! What a look at some pods has shown during a stall: what they had not flushed, and where they had written during the run.

use crate::model::disk::{PodVolume, Storage, Volume};
use crate::model::target::TargetPod;
use crate::model::view::PodView;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

/// What to look at on one node.
#[derive(Debug, Clone, Copy)]
pub struct SampleRequest<'a> {
    /// The pods with a volume on the stalled disk. Only they can have unflushed data there.
    pub pods: &'a [TargetPod],
    /// The containers of all the application's pods on the node, about which nothing is known yet.
    pub containers: &'a [SampledContainer],
    /// The ports of pods to which the client sends its writes. Empty if they are unknown.
    pub client_ports: &'a BTreeSet<u16>,
    /// The cluster time since the start of the run.
    pub run_age: Duration,
    /// The cluster time for which the stall will still last.
    pub length: Duration,
}

/// What some pods had not flushed to a stalled volume disk, at one moment. Correct programs have such data too.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DiskSample {
    /// The files with data that was still in the kernel's memory. Those that were open come first.
    pub unflushed: Vec<PodFile>,
    /// The files for whose flush a thread was waiting.
    pub flushing: Vec<PodFile>,
    /// If not, other files may have had unflushed data too.
    pub is_complete: bool,
    /// Where the application's containers on the node had written since the start of the run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub containers: Vec<SampledContainer>,
}

/// A file on a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PodFile {
    /// The pod's name.
    pub pod: String,
    /// The container's name. `None`: the pod has only one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub container: Option<String>,
    /// As its container sees it. Empty for a flush that names no file, such as `msync`.
    pub path: String,
}

/// A container, and the places to which it can write.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SampledContainer {
    /// The pod's name.
    pub pod: String,
    /// The container's name. `None`: the pod has only one.
    pub name: Option<String>,
    /// containerd's ID. `None`: it was not running.
    pub id: Option<String>,
    /// Whether it was seen to listen on a port to which the client sends its writes.
    pub is_server: bool,
    /// Its own file system, and its volumes.
    pub places: Vec<Place>,
}

/// The files below one mount of a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Place {
    /// Where the container sees it.
    pub path: String,
    /// What is mounted there.
    pub storage: Storage,
    /// What has happened there, through this container or any other.
    pub usage: Usage,
}

/// What has happened in a place since the start of the run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Usage {
    /// The sample has failed, or has found no data without seeing every file.
    Unknown,
    /// No file or directory has changed.
    Untouched,
    /// Only files without data have changed: sockets, scripts, locks and empty files.
    Scratch,
    /// Files have got data. These are a few of them, the newest first.
    Data(Vec<String>),
}

impl SampledContainer {
    /// The containers of a pod, before anything is known about them.
    pub fn all_of(view: &PodView) -> Vec<SampledContainer> {
        let mut sampled = Vec::new();
        for container in &view.containers {
            let mounts = std::iter::once(("/".to_owned(), Storage::Container)).chain(container.mounts.clone());
            sampled.push(SampledContainer {
                pod: view.pod.name.clone(),
                name: (view.containers.len() > 1).then(|| container.name.clone()),
                id: view.container_ids.get(&container.name).cloned(),
                is_server: false,
                places: mounts.map(|(path, storage)| Place { path, storage, usage: Usage::Unknown }).collect(),
            });
        }
        sampled
    }

    /// Whether the sample has found this file through this container.
    pub fn has(&self, file: &PodFile) -> bool {
        file.pod == self.pod && file.container == self.name
    }
}

impl DiskSample {
    /// Each mount of a volume in a pod, with its container.
    fn mounts_of<'a>(&'a self, pod: &'a str, volume: &'a Volume) -> impl Iterator<Item = (&'a SampledContainer, &'a Place)> {
        let containers = self.containers.iter().filter(move |container| container.pod == pod);
        let places = containers.flat_map(|container| container.places.iter().map(move |place| (container, place)));
        places.filter(move |(_, place)| place.storage.volume() == Some(volume))
    }

    /// Whether it is certain that a pod has not written to a mounted volume since the start of the run. The search for unflushed
    /// files comes later than that for written ones, so it must agree.
    pub fn was_never_written(&self, pod: &str, volume: &Volume) -> bool {
        let mut mounts = self.mounts_of(pod, volume).peekable();
        self.is_complete
            && mounts.peek().is_some()
            && mounts.all(|(container, place)| place.usage == Usage::Untouched && !self.may_be_flushing(container, place))
    }

    /// Whether a place has unflushed data or a hanging flush. A flush that names no file may be for any place.
    fn may_be_flushing(&self, container: &SampledContainer, place: &Place) -> bool {
        let mut files = self.unflushed.iter().chain(&self.flushing).filter(|file| container.has(file));
        // A link on the way to a mount gives its files other paths, so a file outside all mounts may be in this one.
        let is_in =
            |file: &PodFile, place: &Place| place.storage != Storage::Container && Path::new(&file.path).starts_with(&place.path);
        files.any(|file| is_in(file, place) || !container.places.iter().any(|other| is_in(file, other)))
    }

    /// The mounted volumes that have certainly got no data since the start of the run.
    pub fn volumes_without_data(&self) -> Vec<PodVolume> {
        let mut found = Vec::new();
        for SampledContainer { pod, places, .. } in &self.containers {
            for volume in places.iter().filter_map(|place| place.storage.volume()) {
                if self.mounts_of(pod, volume).all(|(_, place)| matches!(place.usage, Usage::Untouched | Usage::Scratch)) {
                    found.push(PodVolume { pod: pod.clone(), volume: volume.clone() });
                }
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim() -> Volume {
        Volume::Claim("data".into())
    }

    /// A complete sample of a pod with a container for each usage. All of them mount the claim at /data.
    fn sample(usages: &[Usage]) -> DiskSample {
        let container = |(number, usage): (usize, &Usage)| SampledContainer {
            pod: "db-0".into(),
            name: Some(number.to_string()),
            id: None,
            is_server: false,
            places: vec![
                Place { path: "/data".into(), storage: Storage::Volume(claim()), usage: usage.clone() },
                Place { path: "/wal".into(), storage: Storage::Volume(Volume::Claim("wal".into())), usage: Usage::Unknown },
            ],
        };
        DiskSample { is_complete: true, containers: usages.iter().enumerate().map(container).collect(), ..DiskSample::default() }
    }

    #[test]
    fn a_claim_was_never_written_only_if_all_its_mounts_are_untouched() {
        let says = |usages: &[Usage]| sample(usages).was_never_written("db-0", &claim());
        assert!(says(&[Usage::Untouched, Usage::Untouched]));
        for other in [Usage::Unknown, Usage::Scratch, Usage::Data(vec!["/data/log".into()])] {
            assert!(!says(&[Usage::Untouched, other]));
        }
        assert!(!says(&[]));
    }

    #[test]
    fn an_incomplete_sample_does_not_show_that_a_claim_was_never_written() {
        assert!(!DiskSample { is_complete: false, ..sample(&[Usage::Untouched]) }.was_never_written("db-0", &claim()));
    }

    #[test]
    fn a_file_that_was_written_late_in_the_stall_counts_for_its_own_claim() {
        let says = |path: &str| {
            let flushing = vec![PodFile { pod: "db-0".into(), container: Some("0".into()), path: path.into() }];
            DiskSample { flushing, ..sample(&[Usage::Untouched]) }.was_never_written("db-0", &claim())
        };
        assert_eq!(["/data/log", "", "/behind/a/link", "/wal/log"].map(says), [false, false, false, true]);
    }

    #[test]
    fn a_volume_is_without_data_only_if_the_sample_has_seen_that() {
        let says = |usage| !sample(&[Usage::Untouched, usage]).volumes_without_data().is_empty();
        let usages = [Usage::Untouched, Usage::Scratch, Usage::Unknown, Usage::Data(vec!["/data/log".into()])];
        assert_eq!(usages.map(says), [true, true, false, false]);
    }
}
