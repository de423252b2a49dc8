//! Redacts secrets in text: the known ones in any encoding, also in parts, and everything that looks like a secret.
//! In doubt it redacts too much.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD, URL_SAFE_NO_PAD};
use ktcw_model::secret::Secret;
use std::collections::HashSet;

/// Replaces every secret.
pub(crate) const REDACTED: &str = "<redacted>";

/// A part of a secret is redacted from this many characters on.
const MIN_MATCH_LEN: usize = 16;

/// Has all parts of length `MIN_MATCH_LEN` of all encodings of the secrets.
pub(crate) struct Redactor {
    pieces: HashSet<[u8; MIN_MATCH_LEN]>,
}

impl Redactor {
    pub(crate) fn new(secrets: &[Secret]) -> Redactor {
        let mut pieces = HashSet::new();
        for secret in secrets {
            for text in encodings(secret.expose()) {
                for token in text.split(|byte| !in_token(*byte)) {
                    pieces.extend(token.windows(MIN_MATCH_LEN).filter_map(|piece| <[u8; MIN_MATCH_LEN]>::try_from(piece).ok()));
                }
            }
        }
        Redactor { pieces }
    }

    /// Returns the text with all secrets replaced.
    pub(crate) fn text(&self, text: &str) -> String {
        let text = without_pem(text);
        let mut out = String::with_capacity(text.len());
        let mut after = TokenContext::Nothing;
        let mut rest = text.as_str();
        while !rest.is_empty() {
            let end = rest.bytes().position(|byte| !in_token(byte)).unwrap_or(rest.len());
            let (token, tail) = rest.split_at(end);
            if token.is_empty() {
                let gap = tail.chars().take_while(|c| !(c.is_ascii() && in_token(*c as u8))).map(char::len_utf8).sum();
                let (between, tail) = tail.split_at(gap);
                after = after.across(between);
                out.push_str(between);
                rest = tail;
                continue;
            }
            rest = tail;
            // An equals sign between spaces: only its context matters.
            if token.bytes().all(|byte| byte == b'=') && after != TokenContext::JwtPart {
                after = after.assigned();
                out.push_str(token);
                continue;
            }
            let part = after == TokenContext::JwtPart;
            match assigned_secret(token) {
                _ if after == TokenContext::SecretValue => {
                    let quoted = out.chars().next_back().filter(|c| QUOTES.contains(c));
                    out.push_str(REDACTED);
                    rest = after_value(tail, quoted);
                }
                _ if part || self.contains_secret(token) || is_jwt(token) && tail.starts_with('.') => out.push_str(REDACTED),
                Some((name, _)) => {
                    out.push_str(name);
                    out.push_str(REDACTED);
                    rest = after_value(tail, None);
                }
                None => out.push_str(token),
            }
            // After `Basic` and `Bearer` comes the actual secret.
            let value =
                if after == TokenContext::SecretValue { Some(token) } else { assigned_secret(token).map(|(_, value)| value) };
            after = match value {
                _ if part => TokenContext::Jwt,
                Some(value) if SCHEMES.iter().any(|scheme| scheme.eq_ignore_ascii_case(value)) => TokenContext::SecretKeyword,
                _ => TokenContext::word(token),
            };
        }
        out
    }

    fn contains_secret(&self, token: &str) -> bool {
        token.as_bytes().windows(MIN_MATCH_LEN).any(|piece| self.pieces.contains(piece))
    }
}

/// Characters of base64 (both alphabets), hex, parts of JWTs, and URL-encoded text.
fn in_token(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"+/=_-%".contains(&byte)
}

/// All encodings of a secret: plain; base64 at all three alignments, because it may be inside a longer encoded text; hex. The same for the
/// bytes inside PEM, and for base64 inside YAML.
fn encodings(secret: &str) -> Vec<Vec<u8>> {
    let mut raw: Vec<Vec<u8>> = vec![secret.as_bytes().to_vec()];
    let body: String = secret.lines().filter(|line| !line.contains("-----")).map(str::trim).collect();
    if secret.contains("-----BEGIN") {
        raw.push(body.clone().into_bytes());
        raw.extend(STANDARD.decode(&body).ok());
    } else {
        // Long words of a kubeconfig or an encryption configuration: PEM in base64 in YAML.
        for word in secret.split(|c: char| !(c.is_ascii() && in_token(c as u8))).filter(|word| word.len() >= MIN_MATCH_LEN) {
            if let Ok(inner) = STANDARD.decode(word) {
                let text = String::from_utf8_lossy(&inner).into_owned();
                if text.contains("PRIVATE KEY") {
                    raw.extend(encodings(&text));
                }
                raw.push(inner);
            }
        }
    }
    let mut all = Vec::new();
    for bytes in raw {
        for shift in 0..3 {
            let mut shifted = vec![0; shift];
            shifted.extend_from_slice(&bytes);
            // Omit characters that depend on neighbouring bytes.
            for text in [STANDARD_NO_PAD.encode(&shifted), URL_SAFE_NO_PAD.encode(&shifted)] {
                let inner = text.get(shift.div_ceil(3) * 4..text.len().saturating_sub(2)).unwrap_or_default();
                all.push(inner.as_bytes().to_vec());
            }
        }
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        all.push(hex.to_uppercase().into_bytes());
        all.push(hex.into_bytes());
        all.push(bytes);
    }
    all
}

/// Redacts all private keys in PEM format.
fn without_pem(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(begin) = rest.find("-----BEGIN ") {
        let (before, from) = rest.split_at(begin);
        let Some(label_end) = from["-----BEGIN ".len()..].find("-----").map(|at| at + "-----BEGIN ".len()) else { break };
        let private = from[..label_end].contains("PRIVATE KEY");
        // Search for the end only if needed, or the time would be quadratic for a text with many `BEGIN` lines.
        let end = if private { from.find("-----END ") } else { None };
        out.push_str(before);
        rest = match (private, end) {
            (false, _) => {
                out.push_str(&from[..label_end]);
                &from[label_end..]
            }
            // Without an end, redact the rest of the text.
            (true, None) => {
                out.push_str(REDACTED);
                ""
            }
            (true, Some(end)) => {
                out.push_str(REDACTED);
                let tail = &from[end + "-----END ".len()..];
                tail.find("-----").map_or("", |at| &tail[at + 5..])
            }
        };
    }
    out.push_str(rest);
    out
}

/// White space within a line.
fn in_line(c: char) -> bool {
    c == ' ' || c == '\t'
}

/// The first part of a signed token, `eyJ….eyJ….…`, is JSON in base64.
fn is_jwt(token: &str) -> bool {
    token.starts_with("eyJ") && token.len() > MIN_MATCH_LEN
}

/// Schemes of the `Authorization` header.
const SCHEMES: [&str; 4] = ["basic", "bearer", "digest", "token"];

const QUOTES: [char; 2] = ['"', '\''];

/// `token`, `access_token`, `Password`, `MYSQL_PASSWORD`, `clientSecret`, …
fn names_a_secret(word: &str) -> bool {
    const SUFFIXES: [&str; 12] = [
        "token",
        "password",
        "passwd",
        "passphrase",
        "bearer",
        "client-key-data",
        "private-key",
        "secret",
        "authorization",
        "access-key",
        "api-key",
        "apikey",
    ];
    let word = word.trim_matches(|c| c == '-' || c == '=' || c == '_').to_lowercase().replace('_', "-");
    SUFFIXES.iter().any(|end| word.ends_with(end))
}

/// `--token=abc` as `--token=` and `abc`.
fn assigned_secret(token: &str) -> Option<(&str, &str)> {
    let (name, value) = token.split_at(token.find('=')? + 1);
    (!value.is_empty() && names_a_secret(name)).then_some((name, value))
}

/// The text after the rest of a value, which ends at the closing quote, or without quotes at white space.
fn after_value(rest: &str, quoted: Option<char>) -> &str {
    let ends = |c: char| match quoted {
        Some(quote) => c == quote || c == '\n',
        None => c.is_whitespace() || QUOTES.contains(&c),
    };
    rest.find(ends).map_or("", |at| &rest[at..])
}

/// What the previous token implies for the next.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TokenContext {
    Nothing,
    /// `token`, `password`, `Bearer`: a secret follows if an assignment or a space is between.
    SecretKeyword,
    SecretValue,
    /// The first part of a JWT: its other parts follow after dots.
    Jwt,
    JwtPart,
}

impl TokenContext {
    fn word(token: &str) -> TokenContext {
        match token {
            _ if is_jwt(token) => TokenContext::Jwt,
            // In `token=`, the separator is part of the word.
            _ if names_a_secret(token) && token.ends_with('=') => TokenContext::SecretValue,
            _ if names_a_secret(token) => TokenContext::SecretKeyword,
            _ => TokenContext::Nothing,
        }
    }

    /// After a separate equals sign.
    fn assigned(self) -> TokenContext {
        if self == TokenContext::SecretKeyword { TokenContext::SecretValue } else { self }
    }

    fn across(self, between: &str) -> TokenContext {
        match self {
            TokenContext::Jwt if between == "." => TokenContext::JwtPart,
            TokenContext::SecretKeyword if between.contains(':') || between.contains('"') => TokenContext::SecretValue,
            TokenContext::SecretValue if between.chars().all(|c| in_line(c) || QUOTES.contains(&c)) => TokenContext::SecretValue,
            TokenContext::SecretKeyword if between.chars().all(in_line) => TokenContext::SecretValue,
            _ => TokenContext::Nothing,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_adapters::ssh::keys;
    use proptest::prelude::*;

    /// Returns a PEM private key with 200 pseudo-random bytes as its body, and those bytes.
    fn pem() -> (String, Vec<u8>) {
        let der: Vec<u8> = (0..200u32).map(|i| (i.wrapping_mul(2_654_435_761) >> 13) as u8).collect();
        let body = STANDARD.encode(&der);
        let lines: Vec<&str> = body.as_bytes().chunks(64).map(|line| std::str::from_utf8(line).expect("ASCII")).collect();
        (format!("-----BEGIN PRIVATE KEY-----\n{}\n-----END PRIVATE KEY-----\n", lines.join("\n")), der)
    }

    #[test]
    fn a_key_is_redacted_in_every_encoding_and_the_surrounding_text_is_kept() {
        let (pem, der) = pem();
        let redactor = Redactor::new(&[Secret::new(pem.clone())]);
        let body: String = pem.lines().filter(|line| !line.contains("--")).collect();
        let hex: String = der.iter().map(|byte| format!("{byte:02x}")).collect();
        for (what, text) in [
            ("PEM", pem.clone()),
            ("a line of PEM", pem.lines().nth(2).expect("a line").to_owned()),
            ("half a line", pem.lines().nth(2).expect("a line")[20..44].to_owned()),
            ("its body", body.clone()),
            ("in JSON", serde_json::to_string(&pem).expect("JSON")),
            ("base64 of PEM", STANDARD.encode(&pem)),
            ("base64 of a text with PEM", STANDARD.encode(format!("x{pem}"))),
            ("base64 of another", STANDARD.encode(format!("xy{pem}"))),
            ("for URLs", URL_SAFE_NO_PAD.encode(&der)),
            ("hex", hex.clone()),
            ("HEX", hex.to_uppercase()),
        ] {
            let out = redactor.text(&format!("before {text} after"));
            assert!(out.starts_with("before ") && out.ends_with(" after") && out.contains(REDACTED), "{what}: {out}");
            let left: String = out.replace(REDACTED, "").chars().filter(|c| c.is_ascii_alphanumeric()).collect();
            assert!(left.len() < 60, "{what}: {out}");
        }
    }

    #[test]
    fn text_that_looks_like_a_secret_is_redacted() {
        let redactor = Redactor::new(&[]);
        for (text, out) in [
            ("token=abc123 next", "token=<redacted> next"),
            ("--token= abc123 next", "--token= <redacted> next"),
            ("Authorization: Bearer abcdef next", "Authorization: <redacted> <redacted> next"),
            ("Authorization: Basic dXNlcjpodW50ZXIy next", "Authorization: <redacted> <redacted> next"),
            ("Authorization=Basic dXNlcjpodW50ZXIy next", "Authorization=<redacted> <redacted> next"),
            ("password = hunter2hunter2 next", "password = <redacted> next"),
            ("password =\t\"hunter 2\" next", "password =\t\"<redacted>\" next"),
            ("passwd   hunter2", "passwd   <redacted>"),
            ("MYSQL_PASSWORD=p@ss,w0rd! next", "MYSQL_PASSWORD=<redacted> next"),
            ("https://x/?client_secret=hunter2 next", "https://x/?client_secret=<redacted> next"),
            ("clientSecret: 'h,u n t' next", "clientSecret: '<redacted>' next"),
            ("AWS_SECRET_ACCESS_KEY=AbC/dEf+== next", "AWS_SECRET_ACCESS_KEY=<redacted> next"),
            ("    token: abcdef", "    token: <redacted>"),
            ("\"password\": \"hunter2\", \"x\": 1", "\"password\": \"<redacted>\", \"x\": 1"),
            ("client-key-data: QUJD", "client-key-data: <redacted>"),
            ("eyJhbGciOiJSUzI1NiIsImtpZCI6.eyJpc3MiOiJrdWJl.c2ln ok", "<redacted>.<redacted>.<redacted> ok"),
            ("-----BEGIN EC PRIVATE KEY-----\nAAAA\n-----END EC PRIVATE KEY-----\nnext", "<redacted>\nnext"),
            ("-----BEGIN RSA PRIVATE KEY-----\nAAAA", "<redacted>"),
            (
                "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----",
                "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----",
            ),
            ("etcd[812]: elected leader 8e9e05c52164694d at term 3", "etcd[812]: elected leader 8e9e05c52164694d at term 3"),
        ] {
            assert_eq!(redactor.text(text), out);
        }
    }

    /// Nodes may log anything.
    #[test]
    fn unterminated_keys_are_redacted_in_linear_time() {
        let redactor = Redactor::new(&[]);
        let begin = std::time::Instant::now();
        for frame in
            ["-----BEGIN x-----\n", "-----BEGIN ", "-----END x-----\n", "-----BEGIN PRIVATE KEY-----\n", "token=", "password "]
        {
            let text = frame.repeat((1 << 20) / frame.len());
            assert!(redactor.text(&text).len() <= 2 * text.len(), "{frame}");
        }
        assert!(begin.elapsed().as_secs() < 20, "{:?}", begin.elapsed());
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn no_part_of_a_real_key_is_left(from in 0usize..300, length in 16usize..200, around in "[ -~\n]{0,40}") {
            let (key, _) = keys::generate("nobody").expect("made");
            let body: String = key.expose().lines().filter(|line| !line.contains("--")).collect();
            let piece = &body[from.min(body.len() - length.min(body.len()))..];
            let piece = &piece[..length.min(piece.len())];
            let out = Redactor::new(std::slice::from_ref(&key)).text(&format!("{around} {piece} {around}"));
            for window in piece.as_bytes().windows(MIN_MATCH_LEN) {
                prop_assert!(!out.contains(std::str::from_utf8(window).expect("ASCII")), "{}", out);
            }
        }

        #[test]
        fn no_text_causes_a_panic(text in "\\PC{0,200}") {
            let _ = Redactor::new(&[Secret::new("secretsecretsecretsecret")]).text(&text);
        }
    }
}
