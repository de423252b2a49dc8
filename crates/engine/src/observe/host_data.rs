//! Finds out which `hostPath` data a node has. The API knows the paths, but only the node knows what earlier pods have left there.

use ktcw_adapters::kube::host_paths::HostPath;
use ktcw_adapters::ssh::{Cmd, Guest, quote, run_ok};
use ktcw_model::plan::Plan;
use ktcw_model::spec::NodeName;

/// The paths that a pod on `node` mounts, or in which the node has files. A node that does not answer may have any of them.
pub async fn on_node<'a>(plan: &Plan, guests: &dyn Guest, node: &NodeName, paths: &'a [HostPath]) -> Vec<&'a HostPath> {
    if paths.is_empty() {
        return Vec::new();
    }
    let listed = run_ok(guests, node, Cmd::script(find_files(paths), plan.timers.probe_deadline())).await;
    select(node, paths, listed.ok().map(|output| output.stdout_text()).as_deref())
}

/// A script that prints the index of each path that is a file, or a directory with something in it.
fn find_files(paths: &[HostPath]) -> String {
    let test = |(index, HostPath { path, .. }): (usize, &HostPath)| {
        format!("if ls -AU -- {} 2>/dev/null | head -c 1 | grep -q .; then echo {index}; fi\n", quote(path))
    };
    paths.iter().enumerate().map(test).collect()
}

/// `found` is the output of [`find_files`], if the node has answered.
fn select<'a>(node: &NodeName, paths: &'a [HostPath], found: Option<&str>) -> Vec<&'a HostPath> {
    let may_have_files = |index: usize| found.is_none_or(|found| found.lines().any(|line| line == index.to_string()));
    let on_node =
        paths.iter().enumerate().filter(|(index, path)| path.mounted_on.contains(&node.to_string()) || may_have_files(*index));
    on_node.map(|(_, path)| path).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_has_what_its_pods_mount_and_what_earlier_pods_have_left() {
        let root = tempfile::tempdir().expect("a directory");
        let path = |name: &str, node: &str| HostPath {
            path: root.path().join(name).display().to_string(),
            named_by: name.to_owned(),
            mounted_on: [node.to_owned()].into(),
        };
        let paths =
            [path("mounted", "worker-0"), path("it's left", "worker-1"), path("empty", "worker-1"), path("absent", "worker-1")];
        paths[..3].iter().for_each(|path| std::fs::create_dir(&path.path).expect("created"));
        std::fs::write(root.path().join("it's left/.data"), "").expect("written");
        let output = std::process::Command::new("sh").args(["-c", &find_files(&paths)]).output().expect("sh");
        let names = |found: Option<&str>| {
            select(&NodeName::worker(0), &paths, found).iter().map(|path| &path.named_by[..]).collect::<Vec<_>>()
        };
        assert_eq!(names(Some(&String::from_utf8_lossy(&output.stdout))), ["mounted", "it's left"]);
        assert_eq!(names(None).len(), 4);
    }
}
