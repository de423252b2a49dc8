//! Container images for tests, as archives that `ktcw-vm image load` accepts.

use super::rig::{command, image_programs};
use serde_json::json;
use std::path::{Path, PathBuf};

/// Writes an archive like `docker save`. The image contains one program, which waits.
pub(crate) fn save_image(place: &Path, name: &str, architecture: &str) -> PathBuf {
    save_image_of(&Path::new(&image_programs()).join("pause"), place, name, architecture)
}

/// Like `save_image`, as Docker saves nginx: the index also lists linux/386, whose files are missing.
pub(crate) fn save_image_of_one_platform(place: &Path, name: &str) -> PathBuf {
    save_image(place, name, "amd64");
    std::fs::create_dir_all(place.join("blobs/sha256")).expect("created");
    let blob = |file: &str, kind: &str| {
        let path = place.join(file);
        let digest = command("sha256sum", &[&path.to_string_lossy()]).exits(0).out[..64].to_owned();
        let size = std::fs::copy(path, place.join("blobs/sha256").join(&digest)).expect("copied");
        json!({ "mediaType": format!("application/vnd.oci.image.{kind}"), "digest": format!("sha256:{digest}"), "size": size })
    };
    let document = |content: serde_json::Value, kind: &str| {
        std::fs::write(place.join("document"), content.to_string()).expect("written");
        blob("document", kind)
    };
    let config = blob("config.json", "config.v1+json");
    let layer = blob("layer.tar", "layer.v1.tar");
    let mut present = document(json!({ "schemaVersion": 2, "config": config, "layers": [layer] }), "manifest.v1+json");
    present["platform"] = json!({ "os": "linux", "architecture": "amd64" });
    let mut missing = present.clone();
    missing["platform"]["architecture"] = "386".into();
    missing["digest"] = format!("sha256:{}", "3".repeat(64)).into();
    let mut image = document(json!({ "schemaVersion": 2, "manifests": [missing, present] }), "index.v1+json");
    image["annotations"] = json!({ "io.containerd.image.name": name });
    std::fs::write(place.join("index.json"), json!({ "schemaVersion": 2, "manifests": [image] }).to_string()).expect("written");
    std::fs::write(place.join("oci-layout"), r#"{"imageLayoutVersion": "1.0.0"}"#).expect("written");
    command("sh", &["-c", "cd \"$0\" && tar --create --file oci.tar oci-layout index.json blobs", &place.to_string_lossy()])
        .exits(0);
    place.join("oci.tar")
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
