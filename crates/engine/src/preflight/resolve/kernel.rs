//! The files of `--kernel` and `--initrd`: whether they can boot, and whether they are those of an existing cluster.

use crate::error::OpError;
use ktcw_model::plan::{KernelRef, Plan};
use ktcw_model::spec::{ClusterSpec, Problem};
use ktcw_model::{digest, input_file};
use std::io::Read;
use std::path::Path;

/// The user's kernel, with digests.
pub(crate) fn kernel_ref(spec: &ClusterSpec) -> Result<Option<KernelRef>, OpError> {
    let Some(kernel) = &spec.kernel else { return Ok(None) };
    let initrd_sha256 = kernel.initrd.as_deref().map(file_digest).transpose()?;
    Ok(Some(KernelRef { sha256: file_digest(&kernel.path)?, initrd_sha256, args: kernel.args.clone() }))
}

/// All problems with the files of `--kernel` and `--initrd`, judged by their first bytes.
pub fn kernel_problems(kernel: Option<&Path>, initrd: Option<&Path>) -> Vec<Problem> {
    let mut problems = Vec::new();
    let head = kernel.and_then(|path| read_head("kernel", path, &mut problems));
    if let Some(path) = initrd {
        read_head("initrd", path, &mut problems);
    }
    if let (Some(path), Some(head)) = (kernel, head)
        && !is_vmlinux(&head)
        && !is_bzimage(&head)
    {
        let message = format!("{} is neither an x86-64 vmlinux (ELF) nor a bzImage; is it compressed?", path.display());
        problems.push(Problem { field: "kernel", message });
    }
    problems
}

/// Reads as much of a file as is needed to recognize a kernel. If that fails, adds a problem with the option `field`.
fn read_head(field: &'static str, path: &Path, problems: &mut Vec<Problem>) -> Option<Vec<u8>> {
    const HEAD_BYTES: u64 = 0x206;
    let mut head = Vec::new();
    if let Err(error) = input_file::open(path).and_then(|file| file.take(HEAD_BYTES).read_to_end(&mut head)) {
        problems.push(Problem { field, message: format!("{}: {error}", path.display()) });
        return None;
    }
    Some(head)
}

/// Checks that `--kernel` and `--initrd` for an existing cluster are the files that it was created with.
pub(crate) fn same_kernel(old: &Plan, spec: &ClusterSpec) -> Result<(), OpError> {
    let (Some(recorded), Some(kernel)) = (&old.resolved.kernel, &spec.kernel) else { return Ok(()) };
    if file_digest(&kernel.path)? != recorded.sha256 {
        return Err(other_file(old, "kernel", &kernel.path));
    }
    match (&kernel.initrd, &recorded.initrd_sha256) {
        (Some(initrd), Some(digest)) if file_digest(initrd)? != *digest => Err(other_file(old, "initrd", initrd)),
        _ => Ok(()),
    }
}

fn other_file(old: &Plan, flag: &str, path: &Path) -> OpError {
    let cluster = &old.cluster;
    OpError::usage(format!("--{flag}: {} differs from the file that cluster {cluster} was created with", path.display()))
        .hint(format!("omit --{flag}; or, to recreate the cluster with this file: ktcw-vm down -c {cluster} first"))
}

/// Whether the file is ELF, 64-bit, little-endian, ET_EXEC and EM_X86_64 (elf(5)). Kernels are linked like this; programs today
/// are almost always ET_DYN.
fn is_vmlinux(head: &[u8]) -> bool {
    head.starts_with(b"\x7fELF\x02\x01") && head.get(16..20) == Some(&[2, 0, 62, 0])
}

/// Whether the file has the signature of the Linux/x86 boot protocol.
fn is_bzimage(head: &[u8]) -> bool {
    head.get(0x202..0x206) == Some(b"HdrS")
}

/// SHA-256 of a file in hex.
///
/// # Errors
/// `Kind::Failed`, with the path, if the file cannot be opened or read.
pub fn file_digest(path: &Path) -> Result<String, OpError> {
    input_file::open(path).and_then(digest::sha256).map_err(|error| OpError::failed(error).context(path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kernels_are_recognized_by_their_first_bytes_and_all_problems_are_reported() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut image = vec![0u8; 0x300];
        image[0x202..0x206].copy_from_slice(b"HdrS");
        let elf = |kind, vm| [&b"\x7fELF\x02\x01\x01\0\0\0\0\0\0\0\0\0"[..], &[kind, 0, vm, 0]].concat();
        let vmlinux = elf(2, 62);
        let program = elf(3, 62);
        let arm = elf(2, 183);
        let files = [("vmlinux", &vmlinux[..]), ("program", &program), ("arm", &arm), ("bzImage", &image)];
        for (name, bytes) in files.into_iter().chain([("vmlinux.zst", &b"\x28\xb5\x2f\xfd"[..]), ("empty", b"")]) {
            std::fs::write(dir.path().join(name), bytes).expect("written");
        }
        let check = |kernel: &str, initrd: Option<&str>| {
            let path = |name: &str| dir.path().join(name);
            kernel_problems(Some(&path(kernel)), initrd.map(path).as_deref())
        };
        for kernel in ["vmlinux", "bzImage"] {
            assert!(check(kernel, None).is_empty() && check(kernel, Some("empty")).is_empty(), "{kernel}");
        }
        for kernel in ["vmlinux.zst", "program", "arm", "empty", "."] {
            let problems = check(kernel, None);
            assert!(matches!(problems.as_slice(), [one] if one.field == "kernel"), "{kernel}: {problems:?}");
        }
        let both = check("nowhere", Some("nowhere-either"));
        assert_eq!(both.iter().map(|problem| problem.field).collect::<Vec<_>>(), ["kernel", "initrd"]);
    }
}
