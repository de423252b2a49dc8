//! Keeps the result of a drill's setup as a snapshot, whose name is a digest of everything that went into it.
//!
//! ```text
//! the user's cluster ─► before-drills ─┬─ setup ─► drill-3f1c… ─► each run
//!                                      └─ another or a changed setup ─► drill-9a07…
//! ```

use super::connection::Connection;
use super::install::install;
use super::manifests::{Source, directories_of, sources};
use super::runner::Runner;
use futures::future::try_join_all;
use ktcw_clients::kube::ImageSet;
use ktcw_clients::ssh::{Cmd, run_ok};
use ktcw_drill::file::TEMPLATE;
use ktcw_drill::file::application::Setup;
use ktcw_drill::file::drill::Drill;
use ktcw_drill::run::options::RunError;
use ktcw_drill::runs::explain;
use ktcw_engine::error::OpError;
use ktcw_engine::error::reason::Reason;
use ktcw_engine::faults::DrillContext;
use ktcw_engine::images::containers;
use ktcw_engine::images::containers::LoadedArchive;
use ktcw_engine::images::pull_policy;
use ktcw_engine::images::sources::read_source;
use ktcw_engine::preflight::resolve::file_digest;
use ktcw_engine::records::snapshot::{Name, Record};
use ktcw_engine::snapshot;
use ktcw_engine::snapshot::lookup;
use ktcw_engine::snapshot::restore::{may_restore, restore_record};
use ktcw_engine::snapshot::save::{SaveRequest, save_opened};
use ktcw_fault::choose::check_size;
use ktcw_fault::model::injector::{Injector as _, Scope};
use serde::Serialize;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use walkdir::WalkDir;

/// The cluster before the first setup. Every setup starts from it, so that nothing of an earlier one remains.
const BASE: &str = "before-drills";

pub(super) fn digest(of: &impl Serialize) -> Result<String, OpError> {
    let json = serde_json::to_vec(of).map_err(OpError::failed)?;
    Ok(ktcw_model::digest::sha256(&json[..]).map_err(OpError::failed)?[..12].to_owned())
}

pub(super) fn snapshot_name(text: &str) -> Result<Name, OpError> {
    Name::parse(text).map_err(OpError::failed)
}

/// The relative path and the digest of each manifest and input, of the files below them, and of those that a kustomization builds on.
pub(super) fn file_digests(setup: &Setup, directory: &Path) -> Result<Vec<(PathBuf, String)>, OpError> {
    let mut digests = Vec::new();
    let mut paths: Vec<PathBuf> = setup.manifests.iter().chain(&setup.inputs).cloned().collect();
    for manifest in &setup.manifests {
        for source in sources(&directory.join(manifest))? {
            if let Source::Kustomization(kustomization) = source {
                paths.extend(directories_of(&kustomization)?);
            }
        }
    }
    for path in &paths {
        for entry in WalkDir::new(directory.join(path)).follow_links(true).sort_by_file_name() {
            let entry = entry.map_err(|error| {
                let why = error.io_error().map_or_else(|| error.to_string(), ToString::to_string);
                OpError::usage(format!("setup: {}: {why}", error.path().unwrap_or(path).display())).reason(Reason::NotFound)
            })?;
            if entry.file_type().is_file() {
                digests
                    .push((entry.path().strip_prefix(directory).unwrap_or(entry.path()).to_owned(), file_digest(entry.path())?));
            }
        }
    }
    Ok(digests)
}

/// Writes a commented example. Never overwrites a file.
pub fn create_file(path: &Path) -> Result<(), OpError> {
    if path.extension().is_none_or(|extension| extension != "toml") {
        return Err(OpError::usage(format!("{}: the name of a drill file must end with .toml", path.display())));
    }
    let written = std::fs::create_dir_all(path.with_file_name(""))
        .and_then(|()| std::fs::File::create_new(path))
        .and_then(|mut file| file.write_all(TEMPLATE.as_bytes()));
    written.map_err(|error| OpError::usage(format!("{}: {error}", path.display())))
}

/// Fails if a manifest, an input or an image archive of the setup cannot be read. Needs no cluster.
pub fn check_files(drill: &Drill) -> Result<(), OpError> {
    let Some(setup) = &drill.setup else { return Ok(()) };
    for archive in setup.images.iter().filter_map(|image| archive_path(drill, image)) {
        let missing = |error| OpError::usage(format!("setup: {}: {error}", archive.display())).reason(Reason::NotFound);
        archive.metadata().map_err(missing)?;
    }
    file_digests(setup, drill.directory()).map(drop)
}

/// `None`: it is the name of an image in Docker or Podman.
fn archive_path(drill: &Drill, image: &str) -> Option<PathBuf> {
    Some(drill.directory().join(image)).filter(|file| file.is_file() || image.contains(".tar"))
}

/// The digests of those words of the commands that are files in `directory`, such as the script of a client.
pub(super) fn named_files(commands: &[String], directory: &Path) -> Result<Vec<String>, OpError> {
    let words = commands.iter().flat_map(|command| command.split(|c: char| c.is_whitespace() || "'\";|&=<()".contains(c)));
    // Other files may be the command's own output, which changes in every run.
    let is_source = |path: &PathBuf| {
        let is_executable = path.metadata().is_ok_and(|file| file.permissions().mode() & 0o111 != 0);
        let sources = ["py", "sh", "js", "ts", "rb", "go", "jar", "sql", "yaml", "yml"];
        path.is_file() && (is_executable || path.extension().is_some_and(|ending| sources.iter().any(|source| ending == *source)))
    };
    words.map(|word| directory.join(word)).filter(is_source).map(|path| file_digest(&path)).collect()
}

/// The same command installs something else in another directory, or after a change to its script.
fn command_digest(setup: &Setup, directory: &Path) -> Result<String, OpError> {
    digest(&(setup.command.as_ref().map(|command| (command, directory)), named_files(setup.command.as_slice(), directory)?))
}

impl Runner<'_> {
    /// The snapshot from which the drill's runs start. Runs the setup if there is none yet. `None`: the drill has no setup.
    pub(super) async fn set_up(&mut self, drill: &Drill) -> Result<Option<Name>, OpError> {
        let (Some(setup), plan) = (&drill.setup, &self.cluster.session.plan) else { return Ok(None) };
        let request = drill.request(&drill.fault, &drill.target);
        check_size(&request, plan.controllers().count(), plan.control_planes().count(), plan.workers().count())
            .map_err(|why| explain(plan, why.into()))?;
        let loaded: Vec<LoadedArchive> = self.cluster.session.dir.load_images()?.unwrap_or_default();
        let name = Box::pin(self.ensure_snapshot(drill, setup, &loaded)).await;
        // The snapshot has the drill's images, so this deletes their copies on the host.
        containers::save(&self.cluster.session.dir, &self.cluster.lock, &loaded)?;
        name.map(Some)
    }

    async fn ensure_snapshot(&mut self, drill: &Drill, setup: &Setup, loaded: &[LoadedArchive]) -> Result<Name, OpError> {
        let files = file_digests(setup, drill.directory())?;
        let images: Vec<LoadedArchive> =
            setup.images.iter().map(|image| self.read_image(drill, image, loaded)).collect::<Result<_, _>>()?;
        let base = snapshot_name(BASE)?;
        if !self.has_snapshot(&base)? {
            self.save(&base, "the setups of drills start here").await?;
        }
        let base_taken = may_restore(&self.cluster, &base).await?.taken;
        let archives: Vec<&String> = images.iter().chain(loaded).map(|archive| &archive.file).collect();
        let command = command_digest(setup, drill.directory())?;
        let name = snapshot_name(&format!(
            "drill-{}",
            digest(&(base_taken, files, archives, command, drill.namespaces(), &drill.unready))?
        ))?;
        if !self.has_snapshot(&name)? {
            self.restore(&base).await?;
            self.snapshots.current = None;
            self.interruptible(self.install(drill, setup, &images)).await?;
            let note = format!("drill {} starts here", drill.name);
            self.delete_outdated(&note).await?;
            self.save(&name, &note).await?;
        }
        self.snapshots.in_use.push(name.clone());
        Ok(name)
    }

    fn read_image(&self, drill: &Drill, image: &str, loaded: &[LoadedArchive]) -> Result<LoadedArchive, OpError> {
        let (dir, lock) = (&self.cluster.session.dir, &self.cluster.lock);
        let source = archive_path(drill, image).map_or_else(|| image.to_owned(), |file| file.display().to_string());
        let (copy, archive) = read_source(dir, lock, &source, None)?;
        dir.keep_image_archive(lock, &copy, &archive.file)?;
        let mut others = loaded.iter().filter(|other| other.file != archive.file).flat_map(|other| &other.images);
        match others.find(|other| archive.images.iter().any(|own| own.name == other.name)) {
            Some(other) => Err(OpError::usage(format!(
                "setup: another {} is loaded, and would replace this one at each restore",
                other.name
            ))
            .hint(format!("ktcw-vm image unload {} -c {}", other.name, dir.name()))),
            None => Ok(archive),
        }
    }

    async fn install(&self, drill: &Drill, setup: &Setup, images: &[LoadedArchive]) -> Result<(), OpError> {
        let context = self.context()?;
        context.settle().await?;
        let DrillContext { vms, plan, dir, .. } = &context;
        for (archive, source) in images.iter().zip(&setup.images) {
            self.env.status(&format!("setup: loading {source} ({} MiB)", archive.bytes >> 20));
            containers::import_on_all(&*vms.guest, plan, dir, archive).await.pop().map_or(Ok(()), Err)?;
        }
        if !images.is_empty() {
            pull_policy::ensure(&context.kube.fresh, plan, ImageSet::Setup, images).await?;
        }
        install(&Connection::open(&self.cluster.session, &context, drill)?, setup).await
    }

    pub(super) fn has_snapshot(&self, name: &Name) -> Result<bool, OpError> {
        match lookup::named(&self.cluster.session.dir, name) {
            Err(error) if error.reason == Some(Reason::NotFound) => Ok(false),
            found => found.map(|_| true),
        }
    }

    async fn delete_outdated(&self, note: &str) -> Result<(), OpError> {
        for old in self.cluster.session.dir.load_snapshots::<Record>()?.into_iter().filter_map(|(_, record)| record.ok()) {
            if old.note.as_deref() == Some(note) && !self.snapshots.in_use.contains(&old.name) {
                self.delete(&old.name).await?;
            }
        }
        Ok(())
    }

    /// Does nothing if the user has already deleted it.
    pub(super) async fn delete(&self, name: &Name) -> Result<(), OpError> {
        if self.has_snapshot(name)? {
            let (journal, _) = self.cluster.journal("snapshot")?;
            snapshot::remove(&lookup::context(&self.cluster, &journal, &|_| ()), name).await?;
        }
        Ok(())
    }

    pub(super) async fn save(&mut self, name: &Name, note: &str) -> Result<(), OpError> {
        let session = &self.cluster.session;
        // A snapshot of a broken cluster would spoil every run.
        let context = self.context()?;
        if let Some(left) =
            context.vms.leftovers(&Scope::AllNodes).await.map_err(|error| explain(&context.plan, error.into()))?.first()
        {
            return Err(explain(&context.plan, RunError::Leftovers(left.to_string())));
        }
        // Each run begins with a flush, which would otherwise write the whole installation again.
        let guests = session.guests()?;
        try_join_all(
            session.plan.kubelets().map(|node| run_ok(&*guests, &node.name, Cmd::new("sync", Duration::from_secs(120)))),
        )
        .await?;

        self.env.status(&format!("saving snapshot {name}: {note}"));
        Box::pin(save_opened(&self.cluster, &SaveRequest { name: name.clone(), note: Some(note.to_owned()), force: false }))
            .await?;
        self.snapshots.saved.push(name.clone());
        self.snapshots.current = Some(name.clone());
        Ok(())
    }

    /// Asks first, unless this runner has saved the snapshot itself: an older one discards the user's later work.
    pub(super) async fn restore(&mut self, name: &Name) -> Result<(), OpError> {
        if self.snapshots.current.as_ref() == Some(name) {
            return Ok(());
        }
        let (record, cluster) = (may_restore(&self.cluster, name).await?, &self.env.cluster);
        let plan = &self.cluster.session.plan;
        if record.restored_plan(plan) != **plan {
            return Err(OpError::usage(format!("snapshot {name} is from before an upgrade, which the drill would undo"))
                .reason(Reason::Incompatible)
                .hint(format!("ktcw-vm snapshot delete {name} -c {cluster}")));
        }
        let question = format!(
            "restore snapshot {name}, and discard all changes to cluster {cluster} since {}?",
            lookup::shown_time(record.taken)
        );
        if !self.snapshots.may_discard && !self.snapshots.saved.contains(name) {
            if !self.env.frontend.approves(&question)? {
                let hint = format!("to keep your work: ktcw-vm snapshot save NAME -c {cluster}");
                return Err(OpError::failed("the drill was not run").hint(hint));
            }
            self.snapshots.may_discard = true;
        }
        self.env.status(&format!("restoring snapshot {name}"));
        let restored = Box::pin(restore_record(&self.cluster, record, false)).await?;
        if !restored.is_healthy() {
            return Err(OpError::failed(restored.lines().join("\n")).hint(format!("ktcw-vm verify -c {cluster}")));
        }
        self.snapshots.current = Some(name.clone());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_is_another_setup_in_another_directory_or_with_another_script() {
        let setup: Setup = toml::from_str("command = 'sh install.sh'").expect("valid");
        let [here, there] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        let digest_in = |directory: &tempfile::TempDir| command_digest(&setup, directory.path()).expect("readable");
        let first = digest_in(&here);
        assert!(digest_in(&here) == first && digest_in(&there) != first);
        std::fs::write(here.path().join("install.sh"), "changed").expect("written");
        assert_ne!(digest_in(&here), first);
    }

    #[test]
    fn a_missing_archive_is_found_without_a_cluster() {
        let check = |image: &str| {
            let drill = ktcw_drill::file::catalogue::parse(TEMPLATE).expect("valid");
            check_files(&Drill { setup: toml::from_str(&format!("images = ['{image}']")).ok(), ..drill })
        };
        assert!(check("web:1").is_ok() && check("missing.tar").is_err_and(|error| error.message.contains("missing.tar")));
    }

    #[test]
    fn only_changes_to_manifests_and_inputs_rebuild_a_setup() {
        let dir = tempfile::tempdir().expect("a directory");
        let setup: Setup = toml::from_str("manifests = ['web.yaml']\ninputs = ['chart']").expect("valid");
        std::fs::create_dir_all(dir.path().join("chart/templates")).expect("created");
        assert!(file_digests(&setup, dir.path()).expect_err("missing").message.contains("web.yaml: No such file"));
        let after = |file: &str, text: &str| {
            std::fs::write(dir.path().join(file), text).expect("written");
            file_digests(&setup, dir.path()).expect("readable")
        };
        let first = after("web.yaml", "a");
        assert_eq!(after("client.py", "b"), first);
        assert_ne!(after("web.yaml", "b"), first);
        assert_eq!(after("web.yaml", "a"), first);
        assert_ne!(after("chart/templates/service.yaml", ""), first);
    }
}
