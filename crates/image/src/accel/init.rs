//! The test VM's `/init`: a hand-written ELF program of 188 bytes that prints one line on the console and powers off. It is
//! appended to the cluster's initrd, so the test covers the initrd too. This way the test needs no compiler, busybox or disk.

use ktcw_model::host::HostError;
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};

/// Printed on the console when the VM has reached user space.
pub(crate) const READY_LINE: &str = "ktcw-init-ok";

/// Writes an initrd with our `/init` to `dir` and returns its path. Starts with the content of `initrd`, if there is one.
pub(crate) fn write(dir: &Path, initrd: Option<&Path>) -> Result<PathBuf, HostError> {
    let path = dir.join("initrd");
    let mut bytes = match initrd {
        Some(initrd) => std::fs::read(initrd).map_err(|source| HostError::File { path: initrd.display().to_string(), source })?,
        None => Vec::new(),
    };
    // The kernel unpacks concatenated archives that start at a multiple of four bytes. Later files replace earlier ones.
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes.extend(archive(&program()));
    File::create(&path)
        .and_then(|mut file| file.write_all(&bytes))
        .map_err(|source| HostError::File { path: path.display().to_string(), source })?;
    Ok(path)
}

/// A cpio archive (format "newc") with `program` as `/init`.
fn archive(program: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    for (name, mode, data) in [("init", 0o100_755, program), ("TRAILER!!!", 0, &[])] {
        // 13 fields of 8 hex digits: inode, mode, uid, gid, links, mtime, size, four device numbers, length of the name
        // including its NUL, checksum.
        let fields = [0, mode, 0, 0, 1, 0, data.len(), 0, 0, 0, 0, name.len() + 1, 0];
        out.extend(b"070701");
        for field in fields {
            out.extend(format!("{field:08x}").bytes());
        }
        out.extend(name.bytes());
        out.push(0);
        out.resize(out.len().next_multiple_of(4), 0);
        out.extend(data);
        out.resize(out.len().next_multiple_of(4), 0);
    }
    out
}

/// An x86-64 ELF executable with one segment that contains [`code`].
fn program() -> Vec<u8> {
    const LOAD_ADDRESS: u64 = 0x40_0000;
    const FILE_HEADER_SIZE: u16 = 64;
    const SEGMENT_HEADER_SIZE: u16 = 56;
    const HEADERS_SIZE: u64 = (FILE_HEADER_SIZE + SEGMENT_HEADER_SIZE) as u64;
    let code = code(&format!("{READY_LINE}\n"));
    let size = HEADERS_SIZE + code.len() as u64;
    let mut elf = Vec::new();
    // The file header, with the field names of elf(5).
    elf.extend(b"\x7fELF\x02\x01\x01\0\0\0\0\0\0\0\0\0"); // e_ident: 64-bit, little-endian, System V ABI
    elf.extend(2u16.to_le_bytes()); // e_type: executable
    elf.extend(62u16.to_le_bytes()); // e_machine: x86-64
    elf.extend(1u32.to_le_bytes()); // e_version
    elf.extend((LOAD_ADDRESS + HEADERS_SIZE).to_le_bytes()); // e_entry: the code follows the headers
    elf.extend(u64::from(FILE_HEADER_SIZE).to_le_bytes()); // e_phoff
    elf.extend(0u64.to_le_bytes()); // e_shoff: there are no sections
    elf.extend(0u32.to_le_bytes()); // e_flags
    elf.extend(FILE_HEADER_SIZE.to_le_bytes()); // e_ehsize
    elf.extend(SEGMENT_HEADER_SIZE.to_le_bytes()); // e_phentsize
    elf.extend(1u16.to_le_bytes()); // e_phnum
    elf.extend([0; 6]); // e_shentsize, e_shnum and e_shstrndx

    // The header of the only segment, which covers the entire file.
    elf.extend(1u32.to_le_bytes()); // p_type: loadable
    elf.extend(5u32.to_le_bytes()); // p_flags: readable and executable
    elf.extend(0u64.to_le_bytes()); // p_offset
    elf.extend(LOAD_ADDRESS.to_le_bytes()); // p_vaddr
    elf.extend(LOAD_ADDRESS.to_le_bytes()); // p_paddr
    elf.extend(size.to_le_bytes()); // p_filesz
    elf.extend(size.to_le_bytes()); // p_memsz
    elf.extend(0x1000u64.to_le_bytes()); // p_align
    elf.extend(code);
    elf
}

/// The machine code of `write(1, text); reboot(POWER_OFF); for (;;) pause();`, followed by the text.
fn code(text: &str) -> Vec<u8> {
    const SYSCALL: [u8; 2] = [0x0f, 0x05];
    const MOV_EAX: u8 = 0xb8;
    const MOV_EDX: u8 = 0xba;
    const MOV_ESI: u8 = 0xbe;
    const MOV_EDI: u8 = 0xbf;
    /// `lea rsi, [rip + offset]`. The offset is relative to the next instruction.
    const LEA_RSI: [u8; 3] = [0x48, 0x8d, 0x35];
    let mov = |register: u8, value: u32| [&[register][..], &value.to_le_bytes()].concat();
    let length = u32::try_from(text.len()).unwrap_or(0);

    let before = [mov(MOV_EAX, 1), mov(MOV_EDI, 1)].concat();
    let mut after = [mov(MOV_EDX, length), SYSCALL.to_vec()].concat();
    // reboot(2) with its two magic numbers and RB_POWER_OFF.
    after.extend([mov(MOV_EAX, 169), mov(MOV_EDI, 0xfee1_dead), mov(MOV_ESI, 0x2812_1969), mov(MOV_EDX, 0x4321_fedc)].concat());
    after.extend(SYSCALL);
    // pause(2), then jump back to the start of this loop (9 bytes).
    after.extend([&mov(MOV_EAX, 34)[..], &SYSCALL, &[0xeb, 0xf7]].concat());
    let offset = u32::try_from(after.len()).unwrap_or(0);
    [&before[..], &LEA_RSI, &offset.to_le_bytes(), &after, text.as_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn the_program_runs_and_prints_its_line() {
        let dir = tempfile::tempdir().expect("dir");
        let mut elf = program();
        assert_eq!(elf.len(), 188);
        // Do not power off the host: replace the call of reboot(2) with exit_group(0).
        let reboot = elf.windows(5).position(|window| window == [0xb8, 169, 0, 0, 0]).expect("the system call");
        elf[reboot + 1] = 231;
        let edi = elf.windows(5).position(|window| window == [0xbf, 0xad, 0xde, 0xe1, 0xfe]).expect("its argument");
        elf[edi + 1..edi + 5].fill(0);
        let path = crate::accel::tests::executable(dir.path(), &elf);
        let output = Command::new(&path).output().expect("runs");
        assert!(output.status.success(), "{output:?}");
        assert_eq!(String::from_utf8_lossy(&output.stdout), format!("{READY_LINE}\n"));
    }

    #[test]
    fn the_archive_is_appended_to_the_clusters_initrd_after_padding() {
        let dir = tempfile::tempdir().expect("dir");
        let initrd = dir.path().join("cluster-initrd");
        std::fs::write(&initrd, b"12345").expect("write");
        let both = std::fs::read(write(dir.path(), Some(&initrd)).expect("writes")).expect("read");
        assert_eq!((&both[..8], &both[8..14]), (&b"12345\0\0\0"[..], &b"070701"[..]));
        let alone = archive(&program());
        assert_eq!(&both[8..], &alone[..]);
        assert_eq!(alone.len() % 4, 0);
        assert!(alone.windows(10).any(|window| window == b"TRAILER!!!"));
    }
}
