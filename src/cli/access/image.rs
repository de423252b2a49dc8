//! `ktcw-vm image`.

use crate::cli::args::{Format, Global, ImageCommand, VersionArgs};
use crate::cli::{exit, render};
use ktcw_commands::access::image::{ImageUser, build_extras, export, load, prune, users};
use ktcw_engine::OpError;
use ktcw_engine::images::progress::build_options;
use ktcw_engine::images::progress::line;
use ktcw_image::addon_programs::ON_DEMAND;
use ktcw_image::{BuildOptions, Image, addons, release};
use ktcw_model::spec::ClusterName;
use ktcw_model::version::{Product, Version};
use serde_json::{Map, Value};
use std::path::Path;

/// Runs a subcommand of `image`.
pub(crate) async fn run(global: &Global, command: &ImageCommand) -> Result<u8, OpError> {
    let cache = ktcw_image::cache_dir();
    let format = global.format;
    let mut on_event = |event| match format {
        Format::Json => render::print_line(&json_line(&event)),
        Format::Text => render::status(&line(&event)),
    };
    match command {
        ImageCommand::Build { versions, addons, force, mirror } => {
            let options = BuildOptions { force: *force, mirror: mirror.clone(), ..build_options(cache) };
            let releases = other_releases(versions)?;
            let image = ktcw_image::build(&options, &mut on_event)?;
            let addons = ON_DEMAND.into_iter().filter(|addon| addons.iter().any(|name| name == addon));
            build_extras(&options, &releases, addons, &mut on_event)?;
            if format == Format::Text {
                render::print_line(&summary(&image));
            }
        }
        ImageCommand::Export { file, versions, addons: named } => {
            let is_wanted =
                |addon: &&'static str| named.iter().any(|name| name == addon) || addons::find(&cache, addon).is_some();
            let (included, left_out): (Vec<_>, Vec<_>) = ON_DEMAND.into_iter().partition(is_wanted);
            let record = export(&build_options(cache), &other_releases(versions)?, &included, file, &mut on_event)?;
            if !left_out.is_empty() {
                render::status(&format!("the file lacks these add-ons, which --addons would build: {}", left_out.join(",")));
            }
            render::print_line(&match format {
                Format::Json => json_line(&record),
                // This is a line of a SHA256SUMS file.
                Format::Text => format!("{}  {}", record.sha256, file.file_name().unwrap_or_default().display()),
            });
        }
        ImageCommand::Import { source, sha256 } => {
            let imported = ktcw_image::bundle::import(&cache, source, sha256.as_deref(), &mut on_event);
            let image = imported.map_err(|error| OpError::from(error).left("No image was changed."))?;
            if matches!(ktcw_image::find(&cache), Ok(None)) {
                render::status("note: this image serves the clusters of an earlier release. New ones need: ktcw-vm image build");
            }
            render::print_line(&match format {
                Format::Json => json_line(&image),
                Format::Text => summary(&image),
            });
        }
        ImageCommand::List { sbom: true } => print_sbom(&cache, ktcw_image::list(&cache)?)?,
        ImageCommand::List { sbom: false } => list(global, &cache)?,
        ImageCommand::Load { images, name } => print_loaded(format, &load::load(&global.env()?, images, name.as_deref()).await?),
        ImageCommand::Loaded => list_loaded(global)?,
        ImageCommand::Unload { image } => {
            load::unload(&global.env()?, image).await?;
            render::print_line(&format!("removed {image} from all nodes that run pods"));
        }
        ImageCommand::Prune => {
            let pruned = prune(&global.env()?)?;
            render::print_line(&match format {
                Format::Json => json_line(&pruned),
                Format::Text => format!("deleted {} directories, freed {} MiB", pruned.directories.len(), pruned.bytes >> 20),
            });
        }
    }
    Ok(exit::OK)
}

fn json_line(value: &impl serde::Serialize) -> String {
    serde_json::to_string(value).unwrap_or_default()
}

/// Prints the result of `image load`.
fn print_loaded(format: Format, loaded: &load::Loaded) {
    for archive in &loaded.archives {
        render::print_line(&match format {
            Format::Json => json_line(archive),
            Format::Text => {
                let names: Vec<&str> = archive.images.iter().map(|image| image.name.as_str()).collect();
                format!("loaded {} ({} MiB) onto all nodes that run pods", names.join(", "), archive.bytes >> 20)
            }
        });
    }
    if loaded.overrides_pull_policy {
        render::status(
            "new pods use a loaded image even with imagePullPolicy: Always, and then get an annotation; \
             the setting keep-pull-policy turns that off",
        );
    }
}

/// The requested versions that are not in the node image.
fn other_releases(versions: &VersionArgs) -> Result<Vec<(Product, Version)>, OpError> {
    let mut releases = Vec::new();
    for (product, request) in versions.wanted().requests() {
        let version = release::choose(product, request)?;
        if version != release::defaults().get(product) {
            releases.push((product, version));
        }
    }
    Ok(releases)
}

fn summary(image: &Image) -> String {
    format!("image {}: {} MiB in {}", ktcw_image::short(&image.key), image.size_bytes >> 20, image.dir.display())
}

fn list_loaded(global: &Global) -> Result<(), OpError> {
    let archives = load::list(&global.env()?)?;
    if global.format == Format::Json {
        render::print_pretty_json(&archives)?;
        return Ok(());
    }
    if archives.is_empty() {
        render::print_line("no images; to load one: ktcw-vm image load NAME");
    }
    for archive in &archives {
        for image in &archive.images {
            let loaded = archive.loaded.strftime("%Y-%m-%d %H:%M");
            render::print_line(&format!("{:>5} MiB  {loaded}  {}", archive.bytes >> 20, image.name));
        }
    }
    Ok(())
}

/// Lists the node images in the cache, and whether this program or a cluster uses them.
fn list(global: &Global, cache: &Path) -> Result<(), OpError> {
    let images = ktcw_image::list(cache)?;
    // An unreadable cluster must not prevent listing images. Then no cluster at all is shown as a user.
    let used = global.env().and_then(|env| users(&env.state_dir)).unwrap_or_default();

    if global.format == Format::Json {
        let rows: Vec<_> = images
            .iter()
            .map(|cached| {
                serde_json::json!({
                    "key": cached.key, "current": cached.current, "used_by": clusters_using(&used, &cached.key),
                    "bytes": cached.disk_bytes, "dir": cached.dir,
                    "image": cached.image.as_ref().ok(), "problem": cached.image.as_ref().err().map(ToString::to_string),
                })
            })
            .collect();
        render::print_pretty_json(&rows)?;
        return Ok(());
    }
    if images.is_empty() {
        render::print_line("no images; to get one: ktcw-vm image build, or ktcw-vm image import FILE");
    }
    for cached in &images {
        let current = if cached.current {
            "current"
        } else if clusters_using(&used, &cached.key).is_empty() {
            "old    "
        } else {
            "in use "
        };
        let description = match &cached.image {
            Ok(image) => {
                let versions = &image.versions;
                let built = image.built_at.strftime("%Y-%m-%d %H:%M");
                format!("Kubernetes {} etcd {} Debian {}, built {built}", versions.kubernetes, versions.etcd, versions.debian)
            }
            Err(error) => format!("{error} ({})", error.hint().unwrap_or_default()),
        };
        render::print_line(&format!(
            "{}  {current}  {:>5} MiB  {description}",
            ktcw_image::short(&cached.key),
            cached.disk_bytes >> 20
        ));
    }
    Ok(())
}

fn clusters_using<'a>(users: &'a [ImageUser], key: &str) -> Vec<&'a ClusterName> {
    users.iter().filter(|user| user.key == key).map(|user| &user.cluster).collect()
}

/// Prints the software bill of materials of the current image, with those of the add-ons and releases that are built.
fn print_sbom(cache: &Path, images: Vec<ktcw_image::CachedImage>) -> Result<(), OpError> {
    let Some(cached) = images.into_iter().find(|cached| cached.current) else {
        return Err(OpError::failed("the current image is not built yet").hint("ktcw-vm image build"));
    };
    cached.image?;
    let mut sbom = read_sbom(&cached.dir)?;

    let mut of_addons = Map::new();
    for addon in ON_DEMAND {
        if let Some(dir) = addons::find(cache, addon) {
            of_addons.insert(addon.to_owned(), read_sbom(&dir)?.into());
        }
    }
    sbom.insert("addons".into(), of_addons.into());

    let mut of_releases = Map::new();
    for product in Product::ALL {
        for version in release::built(cache, product) {
            if let Some(dir) = release::find(cache, product, version) {
                of_releases.insert(format!("{product} {version}"), read_sbom(&dir)?.into());
            }
        }
    }
    sbom.insert("releases".into(), of_releases.into());
    render::print_line(&format!("{:#}", Value::Object(sbom)));
    Ok(())
}

fn read_sbom(dir: &Path) -> Result<Map<String, Value>, OpError> {
    let path = dir.join("sbom.json");
    let parsed = std::fs::read(&path).and_then(|text| Ok(serde_json::from_slice(&text)?));
    parsed.map_err(|error| OpError::failed(error).context(path.display()))
}
