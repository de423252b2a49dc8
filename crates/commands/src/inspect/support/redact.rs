//! Redacts secrets in text: the known ones in any encoding, also in parts, and everything that looks like a secret.
//! In doubt it redacts too much.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ktcw_model::sanitize::{REDACTED, without_logins};
use ktcw_model::secret::Secret;
use ktcw_model::secret::encodings::encodings;
use std::collections::HashSet;

/// A part of a secret is redacted from this many characters on.
const MIN_MATCH_LEN: usize = 16;

/// Knows all parts of length `MIN_MATCH_LEN` of all encodings of the secrets.
pub(crate) struct Redactor {
    pieces: HashSet<[u8; MIN_MATCH_LEN]>,
}

impl Redactor {
    pub(crate) fn new(secrets: &[Secret]) -> Redactor {
        let mut pieces = HashSet::new();
        for secret in secrets {
            for text in forms(secret.expose()) {
                for token in text.split(|byte| !in_token(*byte)) {
                    pieces.extend(token.windows(MIN_MATCH_LEN).filter_map(|piece| <[u8; MIN_MATCH_LEN]>::try_from(piece).ok()));
                }
            }
        }
        Redactor { pieces }
    }

    /// Returns the text with all secrets replaced. It alternates between tokens, which may be secrets, and the gaps between them.
    pub(crate) fn text(&self, text: &str) -> String {
        let text = without_pem(&without_logins(text));
        let mut scan = Scan { rest: &text, out: String::with_capacity(text.len()), context: TokenContext::Nothing };
        while let Some(first) = scan.rest.bytes().next() {
            if in_token(first) { scan.copy_token(self) } else { scan.copy_gap() }
        }
        scan.out
    }

    fn contains_secret(&self, token: &str) -> bool {
        token.as_bytes().windows(MIN_MATCH_LEN).any(|piece| self.pieces.contains(piece))
    }
}

/// One pass over a text.
struct Scan<'a> {
    /// The part of the text that has not been read yet.
    rest: &'a str,
    /// The redacted form of the part before it.
    out: String,
    context: TokenContext,
}

impl Scan<'_> {
    /// Copies everything up to the next token.
    fn copy_gap(&mut self) {
        let (gap, rest) = self.rest.split_at(self.rest.bytes().position(in_token).unwrap_or(self.rest.len()));
        self.rest = rest;
        self.context = self.context.across(gap);
        self.out.push_str(gap);
    }

    /// Copies the next token, unless its context, its content or its own name shows that it is a secret. The value of an assignment is
    /// redacted up to its end, even if that is beyond the token.
    fn copy_token(&mut self, redactor: &Redactor) {
        let (token, rest) = self.rest.split_at(self.rest.bytes().position(|byte| !in_token(byte)).unwrap_or(self.rest.len()));
        self.rest = rest;
        // An equals sign between spaces only changes the context.
        if token.bytes().all(|byte| byte == b'=') && self.context != TokenContext::JwtPart {
            self.context = self.context.assigned();
            self.out.push_str(token);
            return;
        }
        let begins_jwt = is_jwt(token) && rest.starts_with('.');
        if self.context == TokenContext::SecretValue {
            let opening_quote = self.out.chars().next_back().filter(|c| QUOTES.contains(c));
            self.out.push_str(REDACTED);
            self.rest = after_value(rest, opening_quote);
        } else if self.context == TokenContext::JwtPart || begins_jwt || redactor.contains_secret(token) {
            self.out.push_str(REDACTED);
        } else if let Some((name, _)) = assigned_secret(token) {
            self.out.push_str(name);
            self.out.push_str(REDACTED);
            self.rest = after_value(rest, None);
        } else {
            self.out.push_str(token);
        }
        self.context = self.context.after(token);
    }
}

/// Whether the character can occur in base64 (both alphabets), hex, a part of a JWT, or URL-encoded text.
fn in_token(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"+/=_-%".contains(&byte)
}

/// All forms in which a secret may appear. They encode the secret itself, the bytes inside PEM, and the base64 words inside YAML.
fn forms(secret: &str) -> Vec<Vec<u8>> {
    let mut raw: Vec<Vec<u8>> = vec![secret.as_bytes().to_vec()];
    let body: String = secret.lines().filter(|line| !line.contains("-----")).map(str::trim).collect();
    if secret.contains("-----BEGIN") {
        raw.push(body.clone().into_bytes());
        raw.extend(STANDARD.decode(&body).ok());
    } else {
        // A long word of a kubeconfig or an encryption configuration may be a key in base64, even one in PEM.
        for word in secret.split(|c: char| !(c.is_ascii() && in_token(c as u8))).filter(|word| word.len() >= MIN_MATCH_LEN) {
            if let Ok(inner) = STANDARD.decode(word) {
                let text = String::from_utf8_lossy(&inner).into_owned();
                if text.contains("PRIVATE KEY") {
                    raw.extend(forms(&text));
                }
                raw.push(inner);
            }
        }
    }
    let encoded: Vec<String> = raw.iter().flat_map(|bytes| encodings(bytes)).collect();
    raw.into_iter().chain(encoded.into_iter().map(String::into_bytes)).collect()
}

/// Redacts all private keys in PEM format. A key without an end marker takes the rest of the text with it.
fn without_pem(text: &str) -> String {
    const BEGIN: &str = "-----BEGIN ";
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(begin) = rest.find(BEGIN) {
        let (before, block) = rest.split_at(begin);
        let Some(label_length) = block[BEGIN.len()..].find("-----") else { break };
        let (header, after_label) = block.split_at(BEGIN.len() + label_length);
        out.push_str(before);
        // Only a key's end is searched for. Otherwise the time would be quadratic for a text with many `BEGIN` lines.
        if header.contains("PRIVATE KEY") {
            out.push_str(REDACTED);
            rest = after_end_marker(block).unwrap_or_default();
        } else {
            out.push_str(header);
            rest = after_label;
        }
    }
    out.push_str(rest);
    out
}

/// The text after the first `-----END LABEL-----`.
fn after_end_marker(text: &str) -> Option<&str> {
    let (_, label_and_rest) = text.split_once("-----END ")?;
    label_and_rest.split_once("-----").map(|(_, rest)| rest)
}

/// Whether the character is white space within a line.
fn in_line(c: char) -> bool {
    c == ' ' || c == '\t'
}

/// The first part of a signed token, `eyJ….eyJ….…`, is JSON in base64.
fn is_jwt(token: &str) -> bool {
    token.starts_with("eyJ") && token.len() > MIN_MATCH_LEN
}

/// The schemes of the `Authorization` header.
const SCHEMES: [&str; 4] = ["basic", "bearer", "digest", "token"];

const QUOTES: [char; 2] = ['"', '\''];

/// Whether the word is a name such as `token`, `access_token`, `MYSQL_PASSWORD` or `clientSecret`.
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

/// Splits `--token=abc` into `--token=` and `abc`.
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

    /// The context after `token`, which was read in this context.
    fn after(self, token: &str) -> TokenContext {
        let value = match self {
            TokenContext::JwtPart => return TokenContext::Jwt,
            TokenContext::SecretValue => Some(token),
            _ => assigned_secret(token).map(|(_, value)| value),
        };
        // The actual secret comes after `Basic` or `Bearer`.
        let is_scheme = value.is_some_and(|value| SCHEMES.iter().any(|scheme| scheme.eq_ignore_ascii_case(value)));
        if is_scheme { TokenContext::SecretKeyword } else { TokenContext::word(token) }
    }

    /// The context after a separate equals sign.
    fn assigned(self) -> TokenContext {
        if self == TokenContext::SecretKeyword { TokenContext::SecretValue } else { self }
    }

    /// The context after the gap `between` two tokens.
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
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;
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
            ("in a URL", body.replace('+', "%2B").replace('/', "%2F")),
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
            ("\"mirror\": \"https://me:hunter2@mirror/debian\"", "\"mirror\": \"https://<redacted>@mirror/debian\""),
            ("HTTP_PROXY=socks5://me:h%40x@proxy:1080 next", "HTTP_PROXY=socks5://<redacted>@proxy:1080 next"),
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
