//! Copies one internal snapshot out of a qcow2 file, with its memory. `qemu-img convert` drops the memory, and `cp` takes all other
//! snapshots along and needs a paused VM. A running VM never changes the clusters of a snapshot, and only those are read here.
//!
//! Field offsets are those of `docs/interop/qcow2.rst` in QEMU's source. All numbers are big-endian, and all sizes are in bytes.

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};
use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;

/// The size of a cluster, qcow2's unit of allocation. This is QEMU's default, with which libvirt creates our disks.
const CLUSTER: u64 = 1 << 16;
/// The part of a disk that one L2 table maps.
const L2_SPAN: u64 = CLUSTER / 8 * CLUSTER;
/// The bits of an L1 or L2 entry that hold a file offset.
const ENTRY_OFFSET: u64 = 0x00ff_ffff_ffff_fe00;
/// The bit of an entry that marks a compressed cluster.
const ENTRY_COMPRESSED: u64 = 1 << 62;
/// QEMU's limit for an L1 table, the largest structure that is read.
const MAX_TABLE: u64 = 32 << 20;

mod header {
    use std::ops::Range;
    pub(crate) const CLUSTER_BITS: Range<usize> = 20..24;
    pub(crate) const DISK_SIZE: Range<usize> = 24..32;
    pub(crate) const SNAPSHOT_COUNT: Range<usize> = 60..64;
    pub(crate) const SNAPSHOT_TABLE: Range<usize> = 64..72;
}

/// An entry of the snapshot table. Extra data, ID and name follow its fixed part, in this order.
mod entry {
    use std::ops::Range;
    pub(crate) const L1_TABLE: Range<usize> = 0..8;
    pub(crate) const L1_ENTRIES: Range<usize> = 8..12;
    pub(crate) const ID_SIZE: Range<usize> = 12..14;
    pub(crate) const NAME_SIZE: Range<usize> = 14..16;
    pub(crate) const EXTRA_SIZE: Range<usize> = 36..40;
    pub(crate) const FIXED_SIZE: u64 = 40;
}

/// Where the parts of a snapshot are in its file.
pub(crate) struct Snapshot {
    file: File,
    header: Vec<u8>,
    entry: Vec<u8>,
    /// The file offsets of the clusters with tables and disk data.
    disk: Vec<u64>,
    /// The file offsets of the clusters with the VM's memory, which qcow2 maps behind the end of the disk.
    memory: Vec<u64>,
}

impl Snapshot {
    /// Finds the clusters of a snapshot. Its L1 table points to L2 tables, which point to the clusters with data.
    ///
    /// # Errors
    /// The file is damaged, has no such snapshot, or is compressed.
    pub(crate) fn find(file: File, name: &str) -> io::Result<Snapshot> {
        let header = read(&file, 0, CLUSTER)?;
        if !header.starts_with(b"QFI\xfb") || number(&header[header::CLUSTER_BITS]) != u64::from(CLUSTER.ilog2()) {
            return Err(io::Error::other("not a qcow2 file with clusters of 64 KiB"));
        }
        let entry = find_entry(&file, &header, name)?;
        let l1_offset = number(&entry[entry::L1_TABLE]);
        let l1_size = number(&entry[entry::L1_ENTRIES]) * 8;
        let l1_table = read_table(&file, l1_offset, l1_size)?;
        let mut disk: Vec<u64> = (0..l1_size.div_ceil(CLUSTER)).map(|index| l1_offset + index * CLUSTER).collect();
        let mut memory = Vec::new();
        for (index, l2_offset) in (0..).zip(l1_table).filter(|(_, offset)| *offset != 0) {
            disk.push(l2_offset);
            let part = if index * L2_SPAN < number(&header[header::DISK_SIZE]) { &mut disk } else { &mut memory };
            part.extend(read_table(&file, l2_offset, CLUSTER)?.into_iter().filter(|offset| *offset != 0));
        }
        Ok(Snapshot { file, header, entry, disk, memory })
    }

    pub(crate) fn disk_bytes(&self) -> u64 {
        self.disk.len() as u64 * CLUSTER
    }

    pub(crate) fn memory_bytes(&self) -> u64 {
        self.memory.len() as u64 * CLUSTER
    }

    /// Writes the snapshot to the same offsets of an empty file. The rest stays a hole, so the copy has an empty disk and no reference
    /// counts: it needs `qemu-img check -r all` and `qemu-img snapshot -a`.
    pub(crate) fn copy_to(&self, mut target: &File) -> io::Result<()> {
        let mut source = &self.file;
        target.set_len(source.metadata()?.len())?;
        for run in runs([&self.disk[..], &self.memory].concat()) {
            source.seek(SeekFrom::Start(run.start))?;
            target.seek(SeekFrom::Start(run.start))?;
            // Uses copy_file_range, which shares the blocks if the file system can.
            io::copy(&mut source.take(run.end - run.start), &mut target)?;
        }
        target.write_all_at(&self.header, 0)?;
        target.write_all_at(&1_u32.to_be_bytes(), header::SNAPSHOT_COUNT.start as u64)?;
        target.write_all_at(&self.entry, number(&self.header[header::SNAPSHOT_TABLE]))
    }

    /// Frees the disk space of the saved memory, after which the snapshot must be deleted. No metadata changes, so QEMU may have
    /// the file open.
    ///
    /// With QEMU 10.0.2, deleting alone frees nothing once the snapshot has been loaded. Loading copies its whole mapping to the
    /// active disk, including the memory, which lies behind the end of the disk, where no guest can discard it.
    pub(crate) fn discard_memory(self) -> io::Result<()> {
        let punch = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
        for run in runs(self.memory) {
            match fallocate(&self.file, punch, run.start.cast_signed(), (run.end - run.start).cast_signed()) {
                Err(Errno::EOPNOTSUPP) => break,
                result => result?,
            }
        }
        self.file.sync_all()
    }
}

/// Returns the whole entry of the snapshot table that has this name.
fn find_entry(file: &File, header: &[u8], name: &str) -> io::Result<Vec<u8>> {
    let mut offset = number(&header[header::SNAPSHOT_TABLE]);
    for _ in 0..number(&header[header::SNAPSHOT_COUNT]) {
        let fixed = read(file, offset, entry::FIXED_SIZE)?;
        let [extra_size, id_size, name_size] =
            [entry::EXTRA_SIZE, entry::ID_SIZE, entry::NAME_SIZE].map(|field| number(&fixed[field]));
        let size = entry::FIXED_SIZE + extra_size + id_size + name_size;
        let entry = read(file, offset, size)?;
        if name_size == name.len() as u64 && entry.ends_with(name.as_bytes()) {
            return Ok(entry);
        }
        offset += size.next_multiple_of(8);
    }
    Err(io::Error::other(format!("it has no snapshot {name}")))
}

/// Returns the file offsets in an L1 or L2 table. An offset of 0 means that the cluster is not allocated.
fn read_table(file: &File, offset: u64, size: u64) -> io::Result<Vec<u64>> {
    read(file, offset, size)?.chunks(8).map(number).map(offset_in_entry).collect()
}

fn offset_in_entry(entry: u64) -> io::Result<u64> {
    if entry & ENTRY_COMPRESSED != 0 {
        return Err(io::Error::other("compressed disks are not supported"));
    }
    Ok(entry & ENTRY_OFFSET)
}

fn read(file: &File, offset: u64, size: u64) -> io::Result<Vec<u8>> {
    let size =
        usize::try_from(size).ok().filter(|_| size <= MAX_TABLE).ok_or_else(|| io::Error::other("a table is too large"))?;
    let mut bytes = vec![0; size];
    file.read_exact_at(&mut bytes, offset).map(|()| bytes)
}

/// Reads a big-endian number.
fn number(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

/// Joins adjacent clusters into ranges of bytes.
fn runs(mut clusters: Vec<u64>) -> Vec<Range<u64>> {
    clusters.sort_unstable();
    clusters.chunk_by(|a, b| a + CLUSTER == *b).map(|run| run[0]..run[0] + run.len() as u64 * CLUSTER).collect()
}
