//! Uploads and downloads volume data through libvirt's streams. Does not resume failed transfers.

use std::io::{Read, Write};
use virt::error::Error;
use virt::storage_pool::StoragePool;
use virt::storage_vol::StorageVol;
use virt::stream::Stream;

/// The bytes per protocol message, of which libvirt allows at least 16 MiB (`VIR_NET_MESSAGE_MAX`). Large messages are faster: each
/// one wakes the client's event loop twice, which takes longer than sending 256 KiB.
const CHUNK: usize = 2 << 20;

/// The size limit for volumes that are read completely into memory.
pub(crate) const MAX_IN_MEMORY_BYTES: u64 = 64 << 20;

/// Why an upload stopped.
#[derive(Debug)]
pub(crate) enum UploadError {
    /// libvirt has refused the upload, or its stream broke.
    Libvirt(Error),
    /// The file could not be read.
    Source(std::io::Error),
    /// The file ended early.
    Short,
}

/// Writes `length` bytes of `source` to the start of `volume`.
pub(crate) fn upload(
    pool: &StoragePool,
    volume: &StorageVol,
    source: &mut dyn Read,
    length: u64,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<(), UploadError> {
    let conn = pool.connect().map_err(UploadError::Libvirt)?;
    let stream = Stream::new(&conn, 0).map_err(UploadError::Libvirt)?;
    volume.upload(&stream, 0, length, 0).map_err(UploadError::Libvirt)?;
    match send_all(&stream, source, length, progress) {
        Ok(()) => stream.finish().map_err(UploadError::Libvirt),
        Err(error) => {
            // Ignore errors of `abort`: the first error is the relevant one.
            let _ = stream.abort();
            Err(error)
        }
    }
}

/// Sends exactly `length` bytes in chunks, and reports the progress before the first and after each one.
fn send_all(stream: &Stream, source: &mut dyn Read, length: u64, progress: &mut dyn FnMut(u64, u64)) -> Result<(), UploadError> {
    let mut buffer = vec![0; CHUNK];
    let mut done = 0;
    progress(0, length);
    while done < length {
        let want = usize::try_from(length - done).unwrap_or(CHUNK).min(CHUNK);
        let space = buffer.get_mut(..want).unwrap_or_default();
        source.read_exact(space).map_err(|error| match error.kind() {
            std::io::ErrorKind::UnexpectedEof => UploadError::Short,
            _ => UploadError::Source(error),
        })?;
        let mut rest = &*space;
        while !rest.is_empty() {
            let sent = usize::try_from(stream.send(rest).map_err(UploadError::Libvirt)?).unwrap_or(0);
            rest = rest.get(sent..).unwrap_or_default();
        }
        done += want as u64;
        progress(done, length);
    }
    Ok(())
}

/// Reads up to `length` bytes of `volume`, starting at `offset`.
pub(crate) fn download(pool: &StoragePool, volume: &StorageVol, offset: u64, length: u64) -> Result<Vec<u8>, Error> {
    let stream = Stream::new(&pool.connect()?, 0)?;
    // 0 means up to the end. The loop below enforces `length`.
    volume.download(&stream, offset, 0, 0)?;
    let mut bytes = Vec::new();
    let mut buffer = vec![0; CHUNK];
    loop {
        let received = match stream.recv(&mut buffer) {
            Ok(received) => usize::try_from(received).unwrap_or(0),
            Err(error) => {
                let _ = stream.abort();
                return Err(error);
            }
        };
        if received == 0 {
            stream.finish()?;
            return Ok(bytes);
        }
        let room = usize::try_from(length).unwrap_or(usize::MAX) - bytes.len();
        bytes.extend_from_slice(buffer.get(..received.min(room)).unwrap_or_default());
        if bytes.len() as u64 >= length {
            // The rest of the volume is not needed.
            stream.abort()?;
            return Ok(bytes);
        }
    }
}

/// Writes all of `volume` to `target`.
pub(crate) fn download_to(
    pool: &StoragePool,
    volume: &StorageVol,
    target: &mut dyn Write,
) -> Result<(), Box<dyn std::error::Error>> {
    let stream = Stream::new(&pool.connect()?, 0)?;
    volume.download(&stream, 0, 0, 0)?;
    let mut buffer = vec![0; CHUNK];
    while let got @ 1.. = usize::try_from(stream.recv(&mut buffer)?)? {
        if let Err(error) = target.write_all(&buffer[..got]) {
            let _ = stream.abort();
            return Err(error.into());
        }
    }
    Ok(stream.finish()?)
}
