//! Container images for tests, as archives that `ktcw-vm image load` accepts.

use super::rig::{command, image_programs};
use serde_json::json;
use std::path::{Path, PathBuf};

/// Writes an archive like `docker save`. The image contains one program, which waits.
pub(crate) fn save_image(place: &Path, name: &str, architecture: &str) -> PathBuf {
    save_image_of(&Path::new(&image_programs()).join("pause"), place, name, architecture)
}

/// Writes an archive of an image with one file.
pub(crate) fn save_image_of(file: &Path, place: &Path, name: &str, architecture: &str) -> PathBuf {
    let (directory, file) = file.to_str().and_then(|path| path.rsplit_once('/')).expect("an absolute path");
    let run = |program: &str, words: &[&str]| command(program, words).exits(0).out;
    let at = |file: &str| place.join(file).display().to_string();
    run("tar", &["--create", "--file", &at("layer.tar"), "--directory", directory, file]);
    let digest = run("sha256sum", &[&at("layer.tar")]).split_whitespace().next().expect("a digest").to_owned();
    let config = json!({
        "architecture": architecture, "os": "linux", "config": { "Entrypoint": [format!("/{file}")] },
        "rootfs": { "type": "layers", "diff_ids": [format!("sha256:{digest}")] },
    });
    let manifest = json!([{ "Config": "config.json", "RepoTags": [name], "Layers": ["layer.tar"] }]);
    std::fs::write(at("config.json"), config.to_string()).expect("written");
    std::fs::write(at("manifest.json"), manifest.to_string()).expect("written");
    let archive = place.join(format!("{architecture}.tar"));
    let files = ["manifest.json", "config.json", "layer.tar"];
    run(
        "tar",
        &[&["--create", "--file", &archive.display().to_string(), "--directory", &place.display().to_string()], &files[..]]
            .concat(),
    );
    archive
}
