//! `ktcw-vm image`.

use super::args::{Format, Global, ImageCommand};
use super::{exit, render};
use ktcw_image::{BuildOptions, release};
use ktcw_model::spec::ClusterName;
use ktcw_ops::OpError;
use ktcw_ops::container_images;
use ktcw_ops::image::{line, prune, users};
use std::path::Path;

pub async fn run(global: &Global, command: &ImageCommand) -> Result<u8, OpError> {
    let cache = ktcw_image::cache_dir();
    match command {
        ImageCommand::Build { versions, force, mirror } => {
            let choose = |(product, request)| release::choose(product, request).map(|version| (product, version));
            let releases = versions.wanted().requests().into_iter().map(choose).collect::<Result<Vec<_>, _>>()?;
            let options = BuildOptions { force: *force, mirror: mirror.clone(), ..BuildOptions::new(cache) };
            let json = global.format == Format::Json;
            let mut on_event = |event| match json {
                true => render::print_line(&serde_json::to_string(&event).unwrap_or_default()),
                false => render::status(&line(&event)),
            };
            let built = ktcw_image::build(&options, &mut on_event)?;
            for (product, version) in releases {
                if version != release::defaults().get(product) {
                    ktcw_image::build_release(&options, product, version, &mut on_event)?;
                }
            }
            if !json {
                let (key, dir) = (ktcw_image::short(&built.key), built.dir.display());
                render::print_line(&format!("image {key}: {} MiB in {dir}", built.size_bytes >> 20));
            }
        }
        ImageCommand::List { sbom } => list(global, &cache, *sbom)?,
        ImageCommand::Load { image } => {
            let archive = container_images::load(&global.env()?, image).await?;
            render::print_line(&match global.format {
                Format::Json => serde_json::to_string(&archive).unwrap_or_default(),
                Format::Text => {
                    let names: Vec<&str> = archive.images.iter().map(|image| image.name.as_str()).collect();
                    format!("loaded {} ({} MiB) onto all workers", names.join(", "), archive.bytes >> 20)
                }
            });
        }
        ImageCommand::Loaded => loaded(global)?,
        ImageCommand::Unload { image } => {
            container_images::unload(&global.env()?, image).await?;
            render::print_line(&format!("removed {image} from all workers"));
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

fn loaded(global: &Global) -> Result<(), OpError> {
    let archives = container_images::list(&global.env()?)?;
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
        return print_sbom(images);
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
        render::print_line("no images; to build one: ktcw-vm image build");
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

fn print_sbom(images: Vec<ktcw_image::CachedImage>) -> Result<(), OpError> {
    let Some(cached) = images.into_iter().find(|cached| cached.current) else {
        return Err(OpError::failed("the current image is not built yet").hint("ktcw-vm image build"));
    };
    cached.image?;
    let path = cached.dir.join("sbom.json");
    let text = std::fs::read_to_string(&path).map_err(|error| OpError::failed(format!("{}: {error}", path.display())))?;
    render::print_line(text.trim_end());
    Ok(())
}
