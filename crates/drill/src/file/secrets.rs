//! Masks secrets in other people's text, such as logs, events and errors.

use super::drill::Drill;
use super::references::{Reference, SecretData, expand_in_url};
use aho_corasick::{AhoCorasick, AhoCorasickKind};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::OnceLock;

/// Shorter secrets are not masked, because they would match all over a text.
const MIN_LEN: usize = 4;
/// Of a longer line, or of a longer value in an encoding, only this much is looked for. The rest of such a line is masked too.
const MAX_LEN: usize = 4096;
/// The same for base64 in several lines. That covers a kubeconfig, but not the archive of a Helm release.
const MAX_WRAPPED_LEN: usize = 4 * MAX_LEN;
/// The line lengths of base64: that of PEM and openssl (RFC 7468), and that of MIME and coreutils (RFC 2045).
const BASE64_COLUMNS: [usize; 2] = [64, 76];
/// What most encoders of URLs escape (RFC 3986).
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// The texts that no report may show.
#[derive(Clone, Default)]
pub struct Secrets {
    texts: BTreeSet<String>,
    /// `None`: it could not be built.
    matcher: OnceLock<Option<AhoCorasick>>,
}

impl Secrets {
    /// What the probes and the client send that may be a password. Servers repeat it in their logs and redirects. Reads the variables of this process.
    pub fn of(drill: &Drill) -> Secrets {
        let requests = drill.probes.iter().filter_map(|probe| probe.request(&|it: Reference| it.resolve_before_setup()).ok()?);
        let mut encoded = Vec::new();
        // A variable that is not set has stopped the drill before.
        let _ = expand_in_url(drill.client_url().unwrap_or_default(), &|it| it.resolve_before_setup(), &mut encoded);
        let values: Vec<Vec<u8>> = encoded.iter().map(|value| percent_decode_str(value).collect()).collect();
        Secrets::default().and(requests.flat_map(|request| request.secrets)).and_values(&values)
    }

    /// Adds the words of these commands, because programs often quote their own arguments.
    pub(crate) fn and_words_of(self, commands: &[String]) -> Secrets {
        let words = commands.iter().flat_map(|command| command.split(|c: char| " \t\n'\"=:@/;".contains(c)));
        // As in `mysql -pSECRET`.
        let values = words.clone().filter_map(|word| word.strip_prefix('-')?.get(1..));
        self.and(words.chain(values).map(str::to_owned))
    }

    /// Adds the values of Kubernetes Secrets, with the usual encodings of each.
    pub fn and_data(self, secrets: &SecretData) -> Secrets {
        self.and_values(&Vec::from_iter(secrets.values().flat_map(|values| values.values().cloned())))
    }

    pub(crate) fn and_values(self, values: &[Vec<u8>]) -> Secrets {
        // `kubectl create secret --from-file` keeps the line break, and most programs drop it.
        let variants = values.iter().flat_map(|value| [value, value.trim_ascii()]).filter(|value| value.len() >= MIN_LEN);
        let start = |value: &[u8]| value[..value.len().min(MAX_LEN)].to_vec();
        // Logs are masked line by line.
        let lines = values.iter().flat_map(|value| value.split(|byte| *byte == b'\n')).map(|line| start(line.trim_ascii()));
        let lines = lines.map(|line| String::from_utf8_lossy(&line).into_owned());
        self.and(variants.flat_map(|value| [encodings(&start(value)), wrapped_lines(value)].concat()).chain(lines))
    }

    fn and(mut self, texts: impl Iterator<Item = String>) -> Secrets {
        let known = self.texts.len();
        self.texts.extend(texts.filter(|text| text.len() >= MIN_LEN));
        if self.texts.len() > known {
            self.matcher = OnceLock::new();
        }
        self
    }

    /// Replaces each secret with `***`. Secrets that overlap become one.
    pub fn mask(&self, text: &str) -> String {
        // This kind is the quickest to build, and most texts are short.
        let build = || AhoCorasick::builder().kind(Some(AhoCorasickKind::NoncontiguousNFA)).build(&self.texts).ok();
        let Some(matcher) = self.matcher.get_or_init(build) else { return "***".to_owned() };
        let mut found: Vec<Range<usize>> = matcher.find_overlapping_iter(text).map(|it| it.range()).collect();
        found.sort_by_key(|range| range.start);
        let (mut masked, mut done) = (String::new(), 0);
        for range in found {
            if range.start >= done {
                masked += &text[done..range.start];
                masked += "***";
            }
            let end_of_line = || text[range.end..].find('\n').map_or(text.len(), |rest| range.end + rest);
            done = done.max(if range.len() >= MAX_LEN { end_of_line() } else { range.end });
        }
        masked + &text[done..]
    }
}

/// The lines of a value in base64, without the last character if what follows the value can change it, such as the line break of `echo`.
fn wrapped_lines(value: &[u8]) -> Vec<String> {
    let value = &value[..value.len().min(MAX_WRAPPED_LEN)];
    let encoded = STANDARD.encode(value);
    let lines = BASE64_COLUMNS.into_iter().flat_map(|columns| encoded.as_bytes()[..value.len() * 8 / 6].chunks(columns));
    lines.map(|line| String::from_utf8_lossy(line).into_owned()).collect()
}

fn encodings(value: &[u8]) -> Vec<String> {
    let text = String::from_utf8_lossy(value).into_owned();
    let in_json = serde_json::Value::from(text.as_str()).to_string();
    let in_json = in_json[1..in_json.len() - 1].to_owned();
    let hex = ktcw_model::digest::hex(value);
    // Go's JSON also escapes these.
    let mut all = vec![in_json.replace('&', r"\u0026").replace('<', r"\u003c").replace('>', r"\u003e")];
    all.extend([in_json, hex.to_uppercase(), hex, url::form_urlencoded::byte_serialize(value).collect()]);
    all.extend([NON_ALPHANUMERIC, RESERVED].map(|escaped| percent_encode(value, escaped).to_string()));
    for engine in [STANDARD, URL_SAFE] {
        all.push(engine.encode(value));
        // Within longer data, such as `USER:PASSWORD`, a value has one of three alignments. Its ends share a character with their neighbours.
        for offset in 0..3_usize {
            let encoded = engine.encode([&[0; 2][..offset], value].concat());
            all.push(encoded[(offset * 8).div_ceil(6)..(offset + value.len()) * 8 / 6].to_owned());
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_value_of_a_secret_is_masked_in_its_usual_encodings() {
        let password = "p@ss \"w&rd\"?-ä";
        let secrets = Secrets::default().and_values(&[format!("{password}\n").into_bytes()]);
        let encoded = [
            password,
            r#"p@ss \"w&rd\"?-ä"#,
            r#"p@ss \"w\u0026rd\"?-ä"#,
            "p%40ss%20%22w%26rd%22%3F-%C3%A4",
            "p%40ss+%22w%26rd%22%3F-%C3%A4",
        ];
        for text in encoded {
            assert_eq!(secrets.mask(&format!("login={text};")), "login=***;", "{text}");
        }
        for user in ["a", "ab", "abc"] {
            let login = STANDARD.encode(format!("{user}:{password}!"));
            assert!(secrets.mask(&login).len() <= login.len() - 15, "{}", secrets.mask(&login));
        }
    }

    #[test]
    fn a_long_value_is_masked_to_its_end_also_in_several_lines() {
        for length in [64, 2 * MAX_LEN] {
            let value: String =
                (1000..).flat_map(|number: u32| number.to_string().into_bytes()).take(length).map(char::from).collect();
            let secrets = Secrets::default().and_values(&[value.clone().into_bytes()]);
            assert_eq!(secrets.mask(&format!("key={value}\nnext")), "key=***\nnext");
            let encoded = STANDARD.encode(format!("{value}\n"));
            for columns in [64, 76, encoded.len()] {
                let lines = encoded.as_bytes().chunks(columns).map(|line| secrets.mask(&String::from_utf8_lossy(line)));
                let left = lines.collect::<String>().replace("***", "");
                assert!(left.len() <= 4, "{length} bytes in {columns} columns: {left}");
            }
        }
    }

    #[test]
    fn each_line_of_a_key_is_masked_and_overlapping_secrets_leave_nothing() {
        let values = [&b"BEGIN\nc2VjcmV0\nEND"[..], b"abcdef", b"defghi", b"no", &[0xff, 0xfe, 1, 2]].map(<[u8]>::to_vec);
        let secrets = Secrets::default()
            .and_values(&values)
            .and_values(&[format!("{}\nlate line", "chain\n".repeat(MAX_LEN)).into_bytes()]);
        assert_eq!(secrets.mask("late line"), "***");
        assert_eq!(secrets.mask("c2VjcmV0 abcdefghi no FFFE0102"), "*** *** no ***");
    }
}
