//! Lists the files below `images/` for `inputs.rs`, which embeds them. A new file or version needs no change in the code.

use std::path::{Path, PathBuf};
use std::{env, fs, io};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    const IMAGES: &str = "../../images";
    println!("cargo::rerun-if-changed={IMAGES}");
    let mut files = Vec::new();
    walk(Path::new(IMAGES), &mut files)?;
    files.sort();
    let paths = files.iter().map(|file| file.strip_prefix(IMAGES)).collect::<Result<Vec<_>, _>>()?;
    Ok(fs::write(Path::new(&env::var("OUT_DIR")?).join("sources.rs"), format!("sources!{paths:?}"))?)
}

fn walk(directory: &Path, files: &mut Vec<PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if path.is_dir() {
            walk(&path, files)?;
        } else if !(name.ends_with(".md") || name.starts_with('.') || name.ends_with('~')) {
            files.push(path);
        }
    }
    Ok(())
}
