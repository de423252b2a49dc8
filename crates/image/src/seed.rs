//! Creates the cloud-init seed disk (NoCloud) of a node: an ISO 9660 image with three files, labelled `cidata`.
//! The image contains private keys, so it is kept in memory and never written to a file.

use hadris_iso::read::PathSeparator;
use hadris_iso::write::options::{CreationFeatures, IsoFormatOptions};
use hadris_iso::write::{InputEntry, InputMetadata, InputTree, IsoImageWriter};
use ktcw_model::plan::user_data::Seed;
use std::io::Cursor;

/// The volume label that cloud-init's NoCloud data source looks for.
pub(crate) const LABEL: &str = "cidata";

/// Maximum total size of the three files, in bytes. They usually have some tens of kB, and are read at every boot.
pub(crate) const LIMIT: usize = 4 << 20;

const SECTOR: usize = 2048;

/// Why the seed disk of a node could not be created.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum SeedDiskError {
    /// The three files together exceed 4 MiB.
    #[error("the cloud-init seed has {bytes} bytes; the limit is {LIMIT}")]
    TooLarge {
        /// Their total size.
        bytes: usize,
    },
    /// The ISO library failed, or its output has an unexpected layout.
    #[error("failed to create the ISO image of the cloud-init seed: {reason}")]
    Write {
        /// The library's error, or a note about the layout.
        reason: String,
    },
}

/// Creates the ISO image with the three documents of `seed`, readable only by root. The same seed always gives the same
/// bytes.
///
/// # Errors
/// [`SeedDiskError::TooLarge`] if the seed exceeds 4 MiB, [`SeedDiskError::Write`] if it cannot be encoded as ISO 9660.
pub fn iso(seed: &Seed) -> Result<Vec<u8>, SeedDiskError> {
    let files = [
        ("meta-data", seed.meta_data.as_str()),
        ("network-config", &seed.network_config),
        ("user-data", seed.user_data.expose()),
    ];
    let bytes = files.iter().map(|(_, text)| text.len()).sum();
    if bytes > LIMIT {
        return Err(SeedDiskError::TooLarge { bytes });
    }
    let metadata = InputMetadata { mode: Some(0o400), uid: Some(0), gid: Some(0), ..InputMetadata::default() };
    let entries = files.map(|(name, text)| InputEntry::file(name, text.as_bytes()).with_metadata(metadata));
    let tree = InputTree::new(PathSeparator::ForwardSlash, entries.into());
    let options = IsoFormatOptions {
        volume_name: LABEL.to_owned(),
        system_id: None,
        volume_set_id: None,
        publisher_id: None,
        preparer_id: None,
        application_id: None,
        sector_size: SECTOR,
        features: CreationFeatures::rock_ridge(),
        path_separator: PathSeparator::ForwardSlash,
        strict_charset: false,
    };
    let failed = |reason: String| SeedDiskError::Write { reason };
    let image = IsoImageWriter::create(Cursor::new(Vec::new()), tree, options).map_err(|error| failed(error.to_string()))?;
    let mut image = image.into_inner();
    image.resize(image.len().next_multiple_of(SECTOR), 0);
    fix_dates(&mut image).ok_or_else(|| failed("unexpected ISO 9660 layout".to_owned()))?;
    Ok(image)
}

/// 2000-01-01 00:00 UTC, in the formats of volume descriptors and directory records.
const VOLUME_DATE: &[u8; 17] = b"2000010100000000\0";
const RECORD_DATE: [u8; 7] = [100, 1, 1, 0, 0, 0, 0];

/// Replaces the timestamps that `hadris-iso` writes into the volume descriptor and the directory records, so that images are
/// reproducible. Returns `None` if the image does not have the expected layout.
fn fix_dates(image: &mut [u8]) -> Option<()> {
    // The offsets are from ECMA-119. Sector 16 is the primary volume descriptor, with the dates of creation and modification.
    let volume = image.get_mut(16 * SECTOR..17 * SECTOR)?;
    for date in [813, 830] {
        volume.get_mut(date..date + 17)?.copy_from_slice(VOLUME_DATE);
    }
    // A directory record has its first sector at byte 2, its size at 10, its date at 18, and the length of its name at 32.
    let root = volume.get_mut(156..190)?;
    root.get_mut(18..25)?.copy_from_slice(&RECORD_DATE);
    let number = |at: usize| Some(u32::from_le_bytes(root.get(at..at + 4)?.try_into().ok()?) as usize);
    let start = number(2)? * SECTOR;
    let length = number(10)?;
    let mut directory = image.get_mut(start..start + length)?;
    while let Some(&size) = directory.first().filter(|size| **size != 0) {
        let (record, rest) = directory.split_at_mut_checked(usize::from(size))?;
        record.get_mut(18..25)?.copy_from_slice(&RECORD_DATE);
        let name = usize::from(*record.get(32)?);
        // The system use area starts on an even byte.
        fix_time_stamps(record.get_mut((33 + name).next_multiple_of(2)..)?);
        directory = rest;
    }
    Some(())
}

/// Replaces the timestamps of Rock Ridge, which are in `TF` entries: length, version, flags, then the dates.
fn fix_time_stamps(mut entries: &mut [u8]) {
    while let Some(&size) = entries.get(2).filter(|size| **size >= 4) {
        let Some((entry, rest)) = entries.split_at_mut_checked(usize::from(size)) else { return };
        if entry.starts_with(b"TF") {
            for date in entry.get_mut(5..).unwrap_or_default().as_chunks_mut().0 {
                *date = RECORD_DATE;
            }
        }
        entries = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_model::secret::Secret;
    use std::process::Command;

    fn sample(size: usize) -> Seed {
        Seed {
            instance_id: "0123456789abcdef".to_owned(),
            meta_data: "instance-id: 0123456789abcdef\n".to_owned(),
            user_data: Secret::new(format!("#cloud-config\n{}", "# filler\n".repeat(size / 9))),
            network_config: "version: 2\n".to_owned(),
        }
    }

    /// A minimal ISO 9660 reader: returns the label, and the Rock Ridge name and content of each file in the root directory.
    fn read_back(image: &[u8]) -> (String, Vec<(String, Vec<u8>)>) {
        let volume = &image[16 * SECTOR..17 * SECTOR];
        assert_eq!(&volume[..7], b"\x01CD001\x01", "a primary volume descriptor, version 1");
        let number = |bytes: &[u8]| {
            let little = u32::from_le_bytes(bytes[..4].try_into().expect("4 bytes"));
            assert_eq!(little, u32::from_be_bytes(bytes[4..8].try_into().expect("4 bytes")), "both byte orders agree");
            little as usize
        };
        assert_eq!(number(&volume[80..]) * SECTOR, image.len(), "the volume size matches the image");
        let extent = |record: &[u8]| image[number(&record[2..]) * SECTOR..][..number(&record[10..])].to_vec();
        let directory = extent(&volume[156..]);
        let mut files = Vec::new();
        let mut at = 0;
        while directory[at] != 0 {
            let record = &directory[at..at + usize::from(directory[at])];
            if record[25] & 2 == 0 {
                let place = record.windows(2).position(|pair| pair == b"NM").expect("a Rock Ridge name");
                let name = &record[place + 5..place + usize::from(record[place + 2])];
                files.push((String::from_utf8(name.to_vec()).expect("a name"), extent(record)));
            }
            at += record.len();
        }
        (String::from_utf8(volume[40..72].to_vec()).expect("a label").trim_end().to_owned(), files)
    }

    #[test]
    fn the_image_has_the_three_files_and_the_label_that_cloud_init_looks_for() {
        for size in [0, 2034, 100_000] {
            let seed = sample(size);
            let image = iso(&seed).expect("fits");
            assert_eq!(image.len() % SECTOR, 0);
            let (label, mut files) = read_back(&image);
            files.sort();
            let expected = [
                ("meta-data", seed.meta_data.as_str()),
                ("network-config", &seed.network_config),
                ("user-data", seed.user_data.expose()),
            ];
            let found: Vec<_> =
                files.iter().map(|(name, bytes)| (name.as_str(), std::str::from_utf8(bytes).expect("text"))).collect();
            assert_eq!((label.as_str(), &found[..]), (LABEL, &expected[..]));
        }
    }

    #[test]
    fn images_are_reproducible() {
        let first = iso(&sample(500)).expect("fits");
        let second = ktcw_model::plan::user_data::Seed { ..sample(500) };
        // The writer's timestamps have a resolution of 10 ms: without fixed dates, the two images would differ.
        let start = std::time::Instant::now();
        while start.elapsed() < std::time::Duration::from_millis(1100) {
            std::thread::sleep(std::time::Duration::from_millis(100));
        }
        assert!(first == iso(&second).expect("fits"));
    }

    #[test]
    fn a_seed_above_the_size_limit_is_refused() {
        let seed = sample(LIMIT);
        let bytes = seed.user_data.len() + seed.meta_data.len() + seed.network_config.len();
        assert_eq!(iso(&seed), Err(SeedDiskError::TooLarge { bytes }));
    }

    /// Checks the image with the reader of genisoimage, if it is installed.
    #[test]
    fn isoinfo_can_read_the_image() {
        let seed = sample(5000);
        let mut file = tempfile::NamedTempFile::new().expect("temp file");
        std::io::Write::write_all(&mut file, &iso(&seed).expect("fits")).expect("written");
        let isoinfo = |args: &[&str]| Command::new("isoinfo").arg("-i").arg(file.path()).args(args).output();
        let listing = isoinfo(&["-R", "-l"]).expect("isoinfo, which `make test` installs");
        let listing = String::from_utf8_lossy(&listing.stdout).into_owned();
        for name in ["user-data", "meta-data", "network-config"] {
            let line = listing.lines().find(|line| line.trim_end().ends_with(name)).unwrap_or_else(|| panic!("{listing}"));
            assert!(line.trim_start().starts_with("-r--------") && line.contains("Jan  1 2000"), "{line}");
        }
        let content = isoinfo(&["-R", "-x", "/user-data"]).expect("runs").stdout;
        assert_eq!(content, seed.user_data.expose().as_bytes());
        let volume = String::from_utf8_lossy(&isoinfo(&["-d"]).expect("runs").stdout).into_owned();
        assert!(volume.contains("Volume id: cidata") && volume.contains("Rock Ridge"), "{volume}");
    }
}
