//! Builds an image in stages: the Go modules, two Debian root file systems (one for containers, one for the nodes), then the
//! container images and the disk. Each stage except the last two is cached under its own key, so that a change rebuilds only what
//! depends on it.

use super::cache::{self, Cache};
use super::command::{Namespaces, Tool};
use super::go::{self, PINNED};
use super::inputs::{DISK_SIZE, GoModule, Inputs, Keys};
use super::preflight::{keyring, preflight};
use super::steps::{self, BuildStep};
use super::{
    BuildOptions, ContainerImage, FileRecord, Image, ImageError, ImageEvent, Versions, addons, container, mirror, recipes,
    release, toolchain,
};
use crate::SUITE;
use crate::inputs::addon_programs::{self, go_module, in_node_image, is_module};
use ktcw_model::host_time;
use ktcw_model::version::{Product, Version};
use serde_json::json;
use std::collections::BTreeMap;
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

/// Free disk space needed by a build, in MiB, without Go's own build cache.
const ROOM_MIB: u64 = 6 * 1024;

/// Builds the image of the sources that are embedded in this program. Returns at once if the cache has one, whichever Go has
/// built it, so that a team needs only one build.
///
/// # Errors
/// See [`preflight`] for the checks before the build. [`ImageError::Tool`] if a step fails; finished steps stay in the cache.
pub fn build(opts: &BuildOptions, on: &mut dyn FnMut(ImageEvent)) -> Result<Image, ImageError> {
    // Report an invalid URL even if there is nothing to do.
    opts.mirror.as_deref().map_or(Ok(()), mirror::check)?;
    if !opts.force
        && let Some(image) = cache::find(&opts.cache)?
    {
        on(ImageEvent::Present { key: image.key.clone() });
        return Ok(image);
    }
    preflight(opts.mirror.as_deref())?;
    let go = go_version("the VM image")?;
    let cache = Cache::open(&opts.cache, on)?;
    // Another build may have finished while we waited for its lock.
    if !opts.force
        && let Some(image) = cache::find(&opts.cache)?
    {
        on(ImageEvent::Present { key: image.key.clone() });
        return Ok(image);
    }
    cache::check_disk_space(&opts.cache, ROOM_MIB)?;

    let inputs = Inputs::embedded(go);
    let keys = inputs.keys();
    let steps = steps::of_image(&inputs, |name, key| !opts.force && cache.stage(name, key).is_some());
    let started = host_time::now();
    on(ImageEvent::Plan { key: keys.image.clone(), steps: steps.iter().map(|step| step.title.clone()).collect() });
    let mut run = Run::new(&cache, &inputs, steps, opts, on);
    let stages = run.stages(opts)?;
    let dir = run.image(&stages)?;
    let image = cache::load(&dir)?.ok_or_else(|| ImageError::Damaged {
        key: keys.image.clone(),
        dir: dir.clone(),
        what: "it was deleted after the build".into(),
    })?;
    on(ImageEvent::Built { key: image.key.clone(), bytes: image.size_bytes, elapsed: started.elapsed() });
    Ok(image)
}

/// Builds one release of Kubernetes or etcd, unless it is in the cache. Returns its directory, see [`release`].
///
/// # Errors
/// The version is unknown or cannot be downloaded, the disk is full, or a step fails.
pub fn build_release(
    opts: &BuildOptions,
    product: Product,
    version: Version,
    on: &mut dyn FnMut(ImageEvent),
) -> Result<PathBuf, ImageError> {
    if let Some(dir) = release::find(&opts.cache, product, version).filter(|_| !opts.force) {
        return Ok(dir);
    }
    let inputs = release::inputs(product, version, &go_version(&format!("{product} {version}"))?)?;
    release::check_published(product, version)?;
    let cache = Cache::open(&opts.cache, on)?;
    cache::check_disk_space(&opts.cache, ROOM_MIB)?;
    let seconds = if product == Product::Kubernetes { 480 } else { 60 };
    let steps = vec![BuildStep::new("container base", 20), BuildStep::new(format!("building {product} {version}"), seconds)];
    let mut run = Run { force: false, ..Run::new(&cache, &inputs, steps, opts, on) };
    let base = run.container_os()?.join("rootfs.tar");
    run.force = opts.force;
    // Go must add the checksums of a patch release that is not pinned. It verifies them with its checksum database.
    let mode = if release::pinned(product).contains(&version) { PINNED } else { "-mod=mod" };
    run.stage(&release::stage_name(product, version), &inputs.release_key(product), |run, step, fresh| {
        run.compile(&inputs.module_of(product), mode, step, fresh)?;
        let (name, binary) = (product.container_image(version), fresh.join(product.program()));
        let sbom = json!({ "go_modules": { product.program(): run.linked_modules(&binary)? } });
        write(&fresh.join("sbom.json"), &sbom.to_string())?;
        let recipe = match product {
            Product::Kubernetes => recipes::hyperkube(name, binary, base),
            Product::Etcd => recipes::etcd(name, binary),
        };
        container::write(&recipe, &fresh.join(release::ARCHIVE))?;
        recipes::link_aliases(fresh)
    })
}

/// Builds the container images of an add-on of [`addon_programs::ON_DEMAND`], unless they are in the cache. Returns their directory.
///
/// # Errors
/// Go is missing, the disk is full, or a step fails.
pub fn build_addon(opts: &BuildOptions, addon: &'static str, on: &mut dyn FnMut(ImageEvent)) -> Result<PathBuf, ImageError> {
    if let Some(dir) = addons::find(&opts.cache, addon).filter(|_| !opts.force) {
        return Ok(dir);
    }
    let title = format!("add-on {addon}");
    let inputs = Inputs::embedded(go_version(&title)?);
    let cache = Cache::open(&opts.cache, on)?;
    cache::check_disk_space(&opts.cache, ROOM_MIB)?;
    let seconds = if addon == "ingress" { 480 } else { 170 };
    let mut run = Run::new(&cache, &inputs, vec![BuildStep::new(title, seconds)], opts, on);
    run.stage(&addons::stage_name(addon), &inputs.addon_key(addon), |run, step, fresh| {
        run.compile(&go_module(addon), PINNED, step, fresh)?;
        let mut modules = BTreeMap::new();
        for program in addon_programs::programs(addon) {
            let binary = fresh.join(program.binary);
            modules.insert(program.binary, run.linked_modules(&binary)?);
            container::write(&recipes::addon(program.image_name(), binary.clone()), &program.archive(fresh))?;
            fs::remove_file(&binary).map_err(ImageError::io("removing", &binary))?;
        }
        write(&fresh.join("sbom.json"), &json!({ "go_modules": modules }).to_string())
    })
}

/// `wanted`: what is to be built.
fn go_version(wanted: &str) -> Result<String, ImageError> {
    toolchain::version().map_err(|reason| ImageError::NoCompiler { wanted: wanted.to_owned(), reason })
}

/// The output directories of the stages.
struct Stages {
    modules: BTreeMap<&'static str, PathBuf>,
    container_os: PathBuf,
    guest_os: PathBuf,
}

/// A running build.
struct Run<'a> {
    cache: &'a Cache,
    inputs: &'a Inputs,
    keys: Keys,
    steps: Vec<BuildStep>,
    /// Total time of the finished steps.
    elapsed: Duration,
    next: usize,
    /// See [`BuildOptions::speed`].
    speed: f64,
    force: bool,
    /// `None`: the one that apt uses.
    mirror: Option<String>,
    on: &'a mut dyn FnMut(ImageEvent),
}

impl<'a> Run<'a> {
    fn new(
        cache: &'a Cache,
        inputs: &'a Inputs,
        steps: Vec<BuildStep>,
        opts: &BuildOptions,
        on: &'a mut dyn FnMut(ImageEvent),
    ) -> Self {
        let (keys, force, mirror) = (inputs.keys(), opts.force, opts.mirror.clone());
        Self { cache, inputs, keys, steps, elapsed: Duration::ZERO, next: 0, speed: (opts.speed)(), force, mirror, on }
    }

    /// Commands that download the sources of all missing Go stages but the first. `go mod download` would also get unused modules.
    fn downloads(&self, work: &Path) -> Result<Vec<Tool>, ImageError> {
        let modules = self.inputs.go_modules().into_iter().zip(&self.keys.modules);
        let mut commands = Vec::new();
        for (module, _) in modules.filter(|(_, (name, key))| self.cache.stage(name, key).is_none()).skip(1) {
            self.write_sources(module.name, work)?;
            let go = go::command(&self.inputs.go_version, &work.join(module.name));
            commands.push(go.args(["list", "-deps", PINNED]).args(module.targets.iter().map(|target| target.package)));
        }
        Ok(commands)
    }

    /// Compiles the Go modules. Meanwhile, other threads download the next modules and install Debian.
    fn stages(&mut self, opts: &BuildOptions) -> Result<Stages, ImageError> {
        let (cache, inputs) = (self.cache, self.inputs);
        let work = cache.scratch("downloads")?;
        let downloads = self.downloads(&work)?;
        let has_debian = !self.force && cache.stage("guest-os", &self.keys.guest_os).is_some();
        let stages = std::thread::scope(|scope| {
            // If a download fails, its stage tries again and reports the error.
            scope.spawn(|| downloads.into_iter().all(|command| command.output().is_ok()));
            let debian =
                scope.spawn(|| Run::new(cache, inputs, vec![BuildStep::new("guest OS", 0)], opts, &mut |_| {}).guest_os());
            let mut modules = BTreeMap::new();
            for (module, (_, key)) in inputs.go_modules().into_iter().zip(self.keys.modules.clone()) {
                let dir = self.stage(module.name, &key, |run, step, fresh| run.compile(&module, PINNED, step, fresh));
                if dir.is_err() && !debian.is_finished() {
                    (self.on)(ImageEvent::Detail {
                        step: module.name.into(),
                        line: "failed; waiting until Debian is installed".into(),
                    });
                }
                modules.insert(module.name, dir?);
            }
            let container_os = self.container_os()?;
            let guest_os = self.step(|_, _| Ok((debian.join().unwrap_or_else(|panic| resume_unwind(panic))?, has_debian)))?;
            Ok::<_, ImageError>(Stages { modules, container_os, guest_os })
        })?;
        cache::remove(&work)?;
        Ok(stages)
    }

    fn guest_os(&mut self) -> Result<PathBuf, ImageError> {
        self.stage("guest-os", &self.keys.guest_os.clone(), |run, step, fresh| {
            run.debian("minbase", "base/packages", step, fresh)
        })
    }

    fn container_os(&mut self) -> Result<PathBuf, ImageError> {
        self.stage("container-os", &self.keys.container_os.clone(), |run, step, fresh| {
            run.debian("essential", "base/container-packages", step, fresh)
        })
    }

    /// Runs a stage: takes it from the cache, or calls `work` to fill a new directory.
    fn stage(
        &mut self,
        name: &str,
        key: &str,
        work: impl FnOnce(&mut Self, &str, &Path) -> Result<(), ImageError>,
    ) -> Result<PathBuf, ImageError> {
        let cache = self.cache;
        let existing = if self.force { None } else { cache.stage(name, key) };
        self.step(|run, step| match existing {
            Some(dir) => Ok((dir, true)),
            None => Ok((cache.make_stage(name, key, |fresh| work(run, step, fresh))?, false)),
        })
    }

    /// Runs the next step and reports its start and end. `work` returns the output directory, and whether it came from the cache.
    fn step(&mut self, work: impl FnOnce(&mut Self, &str) -> Result<(PathBuf, bool), ImageError>) -> Result<PathBuf, ImageError> {
        let index = self.next;
        self.next += 1;
        let step = self.steps.get(index).map(|step| step.title.clone()).unwrap_or_default();
        let remaining = steps::remaining(&self.steps, index, self.elapsed, self.speed);
        (self.on)(ImageEvent::Started { index, total: self.steps.len(), step: step.clone(), remaining });
        let started = host_time::now();
        let (dir, cached) = work(self, &step)?;
        let elapsed = if cached { Duration::ZERO } else { started.elapsed() };
        self.elapsed += elapsed;
        (self.on)(ImageEvent::Finished { step, cached, bytes: cache::disk_bytes(&dir), elapsed });
        Ok(dir)
    }

    fn run(&mut self, tool: Tool, step: &str, log: &str) -> Result<(), ImageError> {
        let on = &mut *self.on;
        tool.run(step, &self.cache.log(log), &mut |line| {
            on(ImageEvent::Detail { step: step.to_owned(), line: line.to_owned() });
        })
    }

    /// Writes the embedded files of a directory of `images/` below `to`.
    fn write_sources(&self, directory: &str, to: &Path) -> Result<(), ImageError> {
        for source in self.inputs.below(directory) {
            let path = to.join(source.path);
            write(&path, source.text)?;
        }
        Ok(())
    }

    fn compile(&mut self, module: &GoModule, mode: &str, step: &str, fresh: &Path) -> Result<(), ImageError> {
        let work = self.cache.scratch(module.name)?;
        self.write_sources(module.name, &work)?;
        let _ = fs::remove_file(self.cache.log(module.name));
        for target in &module.targets {
            let go = go::command(&self.inputs.go_version, &work.join(module.name));
            self.run(go::build(go, module, target, mode, fresh), step, module.name)?;
        }
        if let Some((source, wanted)) = addon_programs::definitions(module.name) {
            let text = read_definitions(go::command(&self.inputs.go_version, &work.join(module.name)), source, wanted);
            write(&fresh.join(addons::DEFINITIONS), &text.map_err(ImageError::io("reading", Path::new(source)))?)?;
        }
        cache::remove(&work)
    }

    fn debian(&mut self, variant: &str, packages: &str, step: &str, fresh: &Path) -> Result<(), ImageError> {
        let keyring = keyring().ok_or(ImageError::NoMirror)?;
        let log = packages.rsplit('/').next().unwrap_or("packages");
        let _ = fs::remove_file(self.cache.log(log));
        let work = self.cache.scratch(log)?;
        self.write_sources("base", &work)?;
        let tool = Tool::new("sh")
            .arg(work.join("base/debian.sh"))
            .arg(variant)
            .arg(work.join(packages))
            .args([mirror::find(self.mirror.as_deref())?.as_str(), SUITE])
            .arg(keyring)
            .arg(fresh)
            // Unpack in our own directory, so that the next build can clean up after an interruption.
            .env("TMPDIR", &work)
            .env("LC_ALL", "C.UTF-8")
            .in_namespaces(Namespaces::for_current_user());
        let tool = mirror::proxies().into_iter().fold(tool, |tool, (name, proxy)| tool.env(name, proxy));
        self.run(tool, step, log)?;
        cache::remove(&work)
    }

    /// The last two steps: creates the container images and then the disk, in the image's directory.
    fn image(&mut self, stages: &Stages) -> Result<PathBuf, ImageError> {
        let cache = self.cache;
        let work = cache.scratch("image")?;
        let mut containers = Vec::new();
        self.step(|run, _| {
            let archives = work.join("archives");
            fs::create_dir_all(&archives).map_err(ImageError::io("creating", &archives))?;
            containers = run.containers(stages, &work, &archives)?;
            Ok((archives, false))
        })?;
        let dir = cache.image_dir(&self.keys.image);
        self.step(|run, step| {
            let dir = cache.make(&dir, |fresh| run.disk(stages, &containers, step, &work, fresh))?;
            cache::remove(&work)?;
            Ok((dir, false))
        })
    }

    fn containers(&mut self, stages: &Stages, work: &Path, archives: &Path) -> Result<Vec<ContainerImage>, ImageError> {
        let busybox = work.join("busybox");
        container::extract(&stages.guest_os.join("rootfs.tar"), "usr/bin/busybox", &busybox)?;
        let binary = |module: &str, name: &str| stages.modules[module].join(name);
        let names = self.inputs.image_names();
        let base = stages.container_os.join("rootfs.tar");
        let own = [
            ("hyperkube", recipes::hyperkube(names.hyperkube, binary("hyperkube", "hyperkube"), base)),
            ("etcd", recipes::etcd(names.etcd, binary("etcd", "etcd"))),
            ("pause", recipes::pause(names.pause, binary("pause", "pause"), busybox)),
            ("coredns", recipes::single_program(names.coredns, "/coredns", binary("coredns", "coredns"))),
        ];
        let addons = in_node_image()
            .map(|program| (program.binary, recipes::addon(program.image_name(), binary(program.module, program.binary))));
        let all = own.into_iter().chain(addons);
        all.map(|(name, recipe)| container::write(&recipe, &archives.join(format!("{name}.tar")))).collect()
    }

    fn disk(
        &mut self,
        stages: &Stages,
        containers: &[ContainerImage],
        step: &str,
        work: &Path,
        fresh: &Path,
    ) -> Result<(), ImageError> {
        let packages = stages.guest_os.join("packages.txt");
        let packages = fs::read_to_string(&packages).map_err(ImageError::io("reading", &packages))?;
        let versions = with_packages(self.inputs.versions(), &packages);

        self.write_sources("base", work)?;
        let description = json!({ "key": self.keys.image, "versions": versions, "containers": containers });
        let description = serde_json::to_string_pretty(&description).unwrap_or_default();
        write(&work.join("base/overlay/etc/ktcw/image.json"), &description)?;
        let names = self.inputs.image_names();
        write(&work.join("env"), &format!("PAUSE_IMAGE={}\nDISK_SIZE={DISK_SIZE}\n", names.pause))?;
        host_programs(stages, &fresh.join("bin"))?;
        let tarball = stages.guest_os.join("rootfs.tar");
        let _ = fs::remove_file(self.cache.log("disk"));
        let tool = Tool::new("sh")
            .arg(work.join("base/disk.sh"))
            .args([work, fresh, &tarball])
            .env("LC_ALL", "C.UTF-8")
            .in_namespaces(Namespaces::for_current_user());
        self.run(tool, step, "disk")?;

        (self.on)(ImageEvent::Detail { step: step.to_owned(), line: "computing checksums".to_owned() });
        self.write_sbom(stages, &versions, &packages, fresh)?;
        let files = cache::records(fresh)?;
        let record = |name: &str| files.get(name).cloned().unwrap_or(FileRecord { bytes: 0, sha256: String::new() });
        let image = Image {
            key: self.keys.image.clone(),
            sources_key: self.keys.sources.clone(),
            dir: PathBuf::new(),
            disk: "base.qcow2".into(),
            disk_sha256: record("base.qcow2").sha256,
            kernel: "vmlinuz".into(),
            initrd: "initrd.img".into(),
            bin: "bin".into(),
            virtual_size: DISK_SIZE,
            size_bytes: cache::disk_bytes(fresh),
            versions,
            containers: containers.to_vec(),
            files,
            built_at: jiff::Timestamp::now(),
        };
        write(&fresh.join("image.json"), &serde_json::to_string_pretty(&image).unwrap_or_default())
    }

    /// The Go modules in a program, for the bill of materials.
    fn linked_modules(&self, path: &Path) -> Result<serde_json::Value, ImageError> {
        // Ask the binary: go.mod may list modules that are not linked.
        let output = Tool::new("go").args(["version", "-m"]).arg(path).output();
        let linked = output.and_then(|text| toolchain::linked_modules(&text).ok_or_else(|| "no module in the output".to_owned()));
        // Fail instead of writing an incomplete list, which would look like a program without dependencies.
        let linked = linked.map_err(|reason| ImageError::Tool {
            step: "bill of materials".to_owned(),
            command: format!("go version -m {}", path.display()),
            how: format!("failed: {reason}"),
            log: self.cache.log("disk"),
            last: vec![],
        })?;
        Ok(json!(linked))
    }

    /// Writes the software bill of materials (SBOM): every Debian package and Go module in the image.
    fn write_sbom(&self, stages: &Stages, versions: &Versions, guest: &str, fresh: &Path) -> Result<(), ImageError> {
        let path = stages.container_os.join("packages.txt");
        let container = fs::read_to_string(&path).map_err(ImageError::io("reading", &path))?;
        let mut modules = BTreeMap::new();
        for module in self.inputs.go_modules() {
            for target in &module.targets {
                let path = stages.modules[module.name].join(target.binary);
                modules.insert(target.binary, self.linked_modules(&path)?);
            }
        }
        let sbom = json!({
            "suite": SUITE,
            "go": versions.go,
            "guest_packages": package_versions(guest),
            "container_packages": package_versions(&container),
            "go_modules": modules,
        });
        write(&fresh.join("sbom.json"), &serde_json::to_string_pretty(&sbom).unwrap_or_default())
    }
}

/// The CustomResourceDefinitions that [`addon_programs::definitions`] names, as one manifest.
fn read_definitions(go: Tool, module: &str, wanted: &str) -> io::Result<String> {
    let directory = go.args(["list", "-m", "-f", "{{.Dir}}/config/crd/standard", module]).output().map_err(io::Error::other)?;
    let mut documents = Vec::new();
    for entry in fs::read_dir(directory.trim())? {
        let entry = entry?;
        let text = fs::read_to_string(entry.path())?;
        if entry.file_name().to_string_lossy().contains(wanted) && text.contains("\nkind: CustomResourceDefinition\n") {
            documents.push(text);
        }
    }
    documents.sort();
    Ok(documents.join("\n---\n"))
}

/// Copies the programs that also run on the host to `bin`, and links their other names.
fn host_programs(stages: &Stages, bin: &Path) -> Result<(), ImageError> {
    fs::create_dir_all(bin).map_err(ImageError::io("creating", bin))?;
    for (_, dir) in stages.modules.iter().filter(|(module, _)| !is_module(module)) {
        for entry in fs::read_dir(dir).map_err(ImageError::io("reading", dir))? {
            let from = entry.map_err(ImageError::io("reading", dir))?.path();
            let name = from.file_name().unwrap_or_default();
            if name == "stage.json" {
                continue;
            }
            let to = bin.join(name);
            // Copy only if the file system does not support hard links.
            if fs::hard_link(&from, &to).is_err() {
                fs::copy(&from, &to).map_err(ImageError::io("copying", &from))?;
            }
        }
    }
    recipes::link_aliases(bin)
}

/// Parses lines of `PACKAGE VERSION`, as printed by `dpkg-query`.
fn package_versions(listed: &str) -> BTreeMap<String, String> {
    let pair = |line: &str| line.split_once(' ').map(|(name, version)| (name.to_owned(), version.to_owned()));
    listed.lines().filter_map(pair).collect()
}

/// Adds the versions of the installed Debian packages.
fn with_packages(mut versions: Versions, listed: &str) -> Versions {
    versions.packages = package_versions(listed);
    versions.debian = versions.packages.get("base-files").cloned().unwrap_or_default();
    // linux-image-6.12.1-cloud-amd64 is the kernel; linux-image-cloud-amd64 is a metapackage that depends on it.
    let mut kernels = versions.packages.keys().filter_map(|name| name.strip_prefix("linux-image-"));
    versions.kernel = kernels.find(|name| name.starts_with(|c: char| c.is_ascii_digit())).unwrap_or("").to_owned();
    versions
}

fn write(path: &Path, text: &str) -> Result<(), ImageError> {
    if let Some(parent) = path.parent() {
        fs::create_dir_all(parent).map_err(ImageError::io("creating", parent))?;
    }
    fs::write(path, text).map_err(ImageError::io("writing", path))
}
