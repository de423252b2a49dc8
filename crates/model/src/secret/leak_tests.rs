//! Test support: finds leaked secrets in files and output, in any usual encoding (plain, hex, base64).

#![expect(clippy::expect_used, reason = "used only by tests")]

use super::Secret;
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};

/// The secret bytes themselves, without headers and public keys: the private scalar or seed of a PEM key, and the decoded base64
/// strings of at least 40 characters in other files.
pub fn key_material(secret: &Secret) -> Vec<Vec<u8>> {
    let text = secret.expose();
    if text.contains("-----BEGIN") {
        let body: String = text.lines().filter(|line| !line.contains("-----")).collect();
        let der = STANDARD.decode(&body).expect("PEM");
        // In the PKCS#8 encoding of a P-256 key, the private scalar is at this position.
        return vec![if text.contains("OPENSSH") { seed(&der) } else { der[36..68].to_vec() }];
    }
    let words = text.split(|c: char| !(c.is_ascii_alphanumeric() || "+/=".contains(c)));
    words
        .filter(|word| word.len() >= 40)
        .filter_map(|word| STANDARD.decode(word).ok())
        .flat_map(|inner| {
            let text = String::from_utf8_lossy(&inner).into_owned();
            match (text.contains("CERTIFICATE"), text.contains("PRIVATE KEY")) {
                (true, _) => Vec::new(),
                (_, true) => key_material(&Secret::new(text)),
                _ => vec![inner],
            }
        })
        .collect()
}

/// The private seed of an Ed25519 key in OpenSSH's format: the 32 bytes before the last copy of the public key.
fn seed(openssh: &[u8]) -> Vec<u8> {
    let at = |needle: &[u8]| openssh.windows(needle.len()).position(|window| window == needle);
    let public = at(b"ssh-ed25519").expect("its kind") + b"ssh-ed25519".len() + 4;
    let public = &openssh[public..public + 32];
    let last = openssh.windows(32).rposition(|window| window == public).expect("the key itself");
    openssh[last - 32..last].to_vec()
}

/// All strings whose presence in a text reveals the secret: its secret bytes in every encoding, and the parts of them that share
/// one line of the PEM.
pub fn words(secret: &Secret) -> Vec<String> {
    let text = secret.expose();
    let width = text.lines().filter(|line| !line.contains("-----")).map(str::len).max().unwrap_or(64);
    let mut all = Vec::new();
    for core in key_material(secret) {
        let body: String = text.lines().filter(|line| !line.contains("-----")).collect();
        for shape in shapes(&core).into_iter().filter_map(|shape| String::from_utf8(shape).ok()) {
            if let Some(at) = body.find(&shape).filter(|_| text.contains("-----BEGIN")) {
                let cut = (width - at % width).min(shape.len());
                for piece in [&shape[..cut], &shape[cut..]].into_iter().filter(|piece| piece.len() >= 14) {
                    all.extend(shapes(piece.as_bytes()));
                }
            }
            all.push(shape.into_bytes());
        }
    }
    let mut all: Vec<String> = all.into_iter().filter_map(|word| String::from_utf8(word).ok()).collect();
    all.retain(|word| word.len() >= 14 && word.bytes().all(|byte| byte.is_ascii_graphic()));
    all.sort();
    all.dedup();
    all
}

/// The ways in which bytes may appear within a longer text: plain, as hex, as base64 at each alignment, and as base64 encoded
/// twice.
pub fn shapes(core: &[u8]) -> Vec<Vec<u8>> {
    let mut shapes = vec![core.to_vec()];
    let hex: String = core.iter().map(|byte| format!("{byte:02x}")).collect();
    shapes.push(hex.to_uppercase().into_bytes());
    shapes.push(hex.into_bytes());
    let mut once = Vec::new();
    for shift in 0..3usize {
        let shifted = [&vec![0; shift][..], core].concat();
        for text in [STANDARD.encode(&shifted), URL_SAFE_NO_PAD.encode(&shifted)] {
            let text = text.trim_end_matches('=');
            once.push(text.as_bytes()[4.min(shift * 4)..text.len() - 2].to_vec());
        }
    }
    for text in &once {
        for shift in 0..3usize {
            let shifted = [&vec![0; shift][..], text].concat();
            let twice = STANDARD.encode(&shifted);
            let twice = twice.trim_end_matches('=');
            shapes.push(twice.as_bytes()[4.min(shift * 4)..twice.len() - 4].to_vec());
        }
    }
    shapes.extend(once);
    shapes
}
