//! `ktcw-vm image`.

use crate::cli::args::{Format, Global, ImageCommand, VersionArgs};
use crate::cli::{exit, render};
use ktcw_commands::access::image::{build_extras, export, load, prune, users};
use ktcw_engine::OpError;
use ktcw_engine::images::progress::build_options;
use ktcw_engine::images::progress::line;
use ktcw_image::addon_programs::ON_DEMAND;
use ktcw_image::{BuildOptions, Image, addons, release};
use ktcw_model::spec::ClusterName;
use ktcw_model::version::{Product, Version};
use serde_json::{Map, Value};
use std::path::Path;

pub(crate) async fn run(global: &Global, command: &ImageCommand) -> Result<u8, OpError> {
    let cache = ktcw_image::cache_dir();
    let json = global.format == Format::Json;
    let mut on_event = |event| match json {
        true => render::print_line(&serde_json::to_string(&event).unwrap_or_default()),
        false => render::status(&line(&event)),
    };
    match command {
        ImageCommand::Build { versions, addons, force, mirror } => {
            let options = BuildOptions { force: *force, mirror: mirror.clone(), ..build_options(cache) };
            let releases = other_releases(versions)?;
            let image = ktcw_image::build(&options, &mut on_event)?;
            let addons = ON_DEMAND.into_iter().filter(|addon| addons.iter().any(|name| name == addon));
            build_extras(&options, &releases, addons, &mut on_event)?;
            if !json {
                render::print_line(&summary(&image));
            }
        }
        ImageCommand::Export { file, versions } => {
            let record = export(&build_options(cache), &other_releases(versions)?, file, &mut on_event)?;
            render::print_line(&match json {
                true => serde_json::to_string(&record).unwrap_or_default(),
                // A line of SHA256SUMS.
                false => format!("{}  {}", record.sha256, file.file_name().unwrap_or_default().display()),
            });
        }
        ImageCommand::Import { source, sha256 } => {
            let imported = ktcw_image::bundle::import(&cache, source, sha256.as_deref(), &mut on_event);
            let image = imported.map_err(|error| OpError::from(error).left("No image was changed."))?;
            render::print_line(&if json { serde_json::to_string(&image).unwrap_or_default() } else { summary(&image) });
        }
        ImageCommand::List { sbom } => list(global, &cache, *sbom)?,
        ImageCommand::Load { images, name } => {
            let loaded = load::load(&global.env()?, images, name.as_deref()).await?;
            for archive in &loaded.archives {
                render::print_line(&match global.format {
                    Format::Json => serde_json::to_string(archive).unwrap_or_default(),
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
        ImageCommand::Loaded => loaded(global)?,
        ImageCommand::Unload { image } => {
            load::unload(&global.env()?, image).await?;
            render::print_line(&format!("removed {image} from all nodes that run pods"));
        }
        ImageCommand::Prune => {
            let pruned = prune(&global.env()?)?;
            render::print_line(&match global.format {
                Format::Json => serde_json::to_string(&pruned).unwrap_or_default(),
                Format::Text => format!("deleted {} directories, freed {} MiB", pruned.directories.len(), pruned.bytes >> 20),
            });
        }
    }
    Ok(exit::OK)
}

/// The requested versions that are not in the node image.
fn other_releases(versions: &VersionArgs) -> Result<Vec<(Product, Version)>, OpError> {
    let choose = |(product, request)| release::choose(product, request).map(|version| (product, version));
    let mut releases = versions.wanted().requests().into_iter().map(choose).collect::<Result<Vec<_>, _>>()?;
    releases.retain(|(product, version)| *version != release::defaults().get(*product));
    Ok(releases)
}

fn summary(image: &Image) -> String {
    format!("image {}: {} MiB in {}", ktcw_image::short(&image.key), image.size_bytes >> 20, image.dir.display())
}

fn loaded(global: &Global) -> Result<(), OpError> {
    let archives = load::list(&global.env()?)?;
    if global.format == Format::Json {
        render::print_line(&serde_json::to_string_pretty(&archives).map_err(OpError::failed)?);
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

fn list(global: &Global, cache: &Path, sbom: bool) -> Result<(), OpError> {
    let images = ktcw_image::list(cache)?;
    if sbom {
        return print_sbom(cache, images);
    }
    // An unreadable cluster must not prevent listing images.
    let used = global.env().and_then(|env| users(&env.state_dir)).unwrap_or_default();
    let used_by =
        |key: &str| -> Vec<&ClusterName> { used.iter().filter(|user| user.key == key).map(|user| &user.cluster).collect() };
    if global.format == Format::Json {
        let rows: Vec<_> = images
            .iter()
            .map(|cached| {
                serde_json::json!({
                    "key": cached.key, "current": cached.current, "used_by": used_by(&cached.key),
                    "bytes": cached.disk_bytes, "dir": cached.dir,
                    "image": cached.image.as_ref().ok(), "problem": cached.image.as_ref().err().map(ToString::to_string),
                })
            })
            .collect();
        render::print_line(&serde_json::to_string_pretty(&rows).map_err(OpError::failed)?);
        return Ok(());
    }
    if images.is_empty() {
        render::print_line("no images; to get one: ktcw-vm image build, or ktcw-vm image import FILE");
    }
    for cached in &images {
        let current = match (cached.current, used_by(&cached.key).as_slice()) {
            (true, _) => "current",
            (false, []) => "old    ",
            (false, _) => "in use ",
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

fn print_sbom(cache: &Path, images: Vec<ktcw_image::CachedImage>) -> Result<(), OpError> {
    let Some(cached) = images.into_iter().find(|cached| cached.current) else {
        return Err(OpError::failed("the current image is not built yet").hint("ktcw-vm image build"));
    };
    cached.image?;
    let read = |dir: &Path| {
        let path = dir.join("sbom.json");
        let parsed = std::fs::read(&path).and_then(|text| Ok(serde_json::from_slice::<Map<String, Value>>(&text)?));
        parsed.map_err(|error| OpError::failed(format!("{}: {error}", path.display())))
    };
    let mut sbom = read(&cached.dir)?;
    let built = ON_DEMAND.into_iter().filter_map(|addon| Some((addon, addons::find(cache, addon)?)));
    sbom.insert("addons".into(), built.map(|(addon, dir)| Ok((addon, read(&dir)?))).collect::<Result<_, OpError>>()?);
    let releases = Product::ALL.into_iter().flat_map(|product| {
        let built = release::built(cache, product).into_iter();
        built.filter_map(move |version| Some((format!("{product} {version}"), release::find(cache, product, version)?)))
    });
    sbom.insert("releases".into(), releases.map(|(name, dir)| Ok((name, read(&dir)?))).collect::<Result<_, OpError>>()?);
    render::print_line(&format!("{:#}", Value::Object(sbom)));
    Ok(())
}
