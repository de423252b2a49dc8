//! SHA-256 digests as lower-case hexadecimal text.

use sha2::{Digest, Sha256};
use std::io::{self, Read};

/// The digest of everything that `reader` returns.
pub fn sha256(mut reader: impl Read) -> io::Result<String> {
    let mut hash = Sha256::new();
    // Large, because disk images of several gigabytes are read.
    let mut buffer = vec![0; 1 << 20];
    loop {
        match reader.read(&mut buffer)? {
            0 => return Ok(hex(&hash.finalize())),
            count => hash.update(buffer.get(..count).unwrap_or_default()),
        }
    }
}

/// The digest of some bytes.
pub fn sha256_hex(bytes: impl AsRef<[u8]>) -> String {
    hex(&Sha256::digest(bytes))
}

/// Formats bytes as lower-case hex, with two digits per byte.
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Test vectors of FIPS 180-2. The second one is also hashed in two reads.
    #[test]
    fn digests_match_the_standard_test_vectors() {
        let digest = |bytes: &[u8]| sha256(bytes).expect("readable");
        assert_eq!(digest(b"abc"), "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad");
        let million_a = vec![b'a'; 1_000_000];
        assert_eq!(digest(&million_a), "cdc76e5c9914fb9281a1c7e284d73e67f1809a48a497200e046d39ccc7112cd0");
        let halves = million_a[..300_000].chain(&million_a[300_000..]);
        assert_eq!(sha256(halves).expect("readable"), digest(&million_a), "however many reads it takes");
    }
}
