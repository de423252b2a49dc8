//! Masks secrets in other people's text, such as logs, events and errors.

pub(crate) mod values_file;

use aho_corasick::{AhoCorasick, AhoCorasickKind};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ktcw_judge::file::client_url::passwords_in;
use ktcw_judge::file::drill::Drill;
use ktcw_judge::file::passwords::{self, MIN_LEN, is_keyword};
use ktcw_judge::file::references::{Reference, SecretData, SecretKey, expand_in_url};
use ktcw_judge::file::steps::Chart;
use ktcw_model::sanitize::OMISSION;
use ktcw_model::secret::encodings::encodings;
use percent_encoding::percent_decode_str;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::OnceLock;

/// Of a longer line, or of a longer value in an encoding, only this much is looked for. The rest of such a line is masked too.
const MAX_LEN: usize = 4096;
/// Of a value in base64 with several lines, only this many bytes are looked for. That covers a kubeconfig, but not the archive of
/// a Helm release.
const MAX_WRAPPED_LEN: usize = 4 * MAX_LEN;
/// The line lengths of base64: that of PEM and openssl (RFC 7468), and that of MIME and coreutils (RFC 2045).
const BASE64_COLUMNS: [usize; 2] = [64, 76];

/// What the ready-made clients call their tables, lists, queues and topics.
const CLIENT_DATA_NAMES: [&str; 4] = ["ktcw_values", "ktcw:values", "ktcw.values", "ktcw-values"];

/// The texts that no report may show.
#[derive(Clone, Default)]
pub struct Secrets {
    texts: BTreeSet<String>,
    /// The keys of Secrets that the drill's references name.
    referenced_keys: BTreeSet<SecretKey>,
    /// The texts that the drill uses to log in. They are masked even where they look like a public word.
    logins: BTreeSet<String>,
    /// Names and ports that anyone can see. Operators keep them in Secrets too, beside the password.
    public_words: BTreeSet<String>,
    /// Whether a file with passwords could not be read, so that any text may have one.
    is_incomplete: bool,
    /// The automaton that finds `texts`, built at its first use. It is `None` if it could not be built.
    matcher: OnceLock<Option<AhoCorasick>>,
}

impl Secrets {
    /// Collects what the probes, the client and the charts send that may be a password, because servers repeat it in their logs
    /// and redirects. Reads the environment variables of this process, and the files with the charts' values.
    pub fn of(drill: &Drill) -> Secrets {
        let requests = drill
            .probes
            .iter()
            .filter_map(|probe| probe.request(&|reference: Reference| reference.resolve_before_setup()).ok()?);
        let mut encoded = Vec::new();
        let chart_values = drill.charts().flat_map(Chart::assignments).map(String::as_str);
        for text in drill.client_url().into_iter().chain(chart_values) {
            // A variable that is not set has stopped the drill before.
            let _ = expand_in_url(text, &|reference| reference.resolve_before_setup(), &mut encoded);
        }
        let mut values: Vec<Vec<u8>> = encoded.iter().map(|value| percent_decode_str(value).collect()).collect();
        values.retain(|value| !is_keyword(&String::from_utf8_lossy(value)));
        values.extend(drill.charts().flat_map(passwords_in_set));
        let in_files = values_file::passwords_in_values_files(drill);
        let is_incomplete = in_files.is_err();
        values.extend(in_files.unwrap_or_default());
        let secrets = Secrets::default().and(requests.flat_map(|request| request.secrets)).and_values(&values);
        Secrets { logins: secrets.texts.clone(), referenced_keys: drill.secret_keys(), is_incomplete, ..secrets }
            .except(CLIENT_DATA_NAMES.map(str::to_owned))
    }

    /// Adds the words of the drill's commands, because programs often quote their own arguments.
    pub fn and_words_of(self, drill: &Drill) -> Secrets {
        let commands = drill.commands();
        let harmless = harmless_words(drill);
        let words = commands.iter().flat_map(|command| words_of(command)).filter(|word| !harmless.contains(*word));
        self.and(words.flat_map(possible_passwords).map(str::to_owned))
    }

    /// Adds the values of Kubernetes Secrets, with the usual encodings of each.
    pub(crate) fn and_data(mut self, secrets: &SecretData) -> Secrets {
        let referenced: Vec<Vec<u8>> = self.referenced_keys.iter().filter_map(|key| key.value_in(secrets).cloned()).collect();
        self.logins.extend(Secrets::default().and_values(&referenced).texts);
        self.and_values(&Vec::from_iter(secrets.values().flat_map(|values| values.values().cloned())))
    }

    /// Leaves these words readable, unless a reference of the drill has the same value.
    pub(crate) fn except(mut self, public_words: impl IntoIterator<Item = String>) -> Secrets {
        self.public_words.extend(public_words);
        self
    }

    /// Adds these values in their usual encodings, and also each of their lines, because logs are masked line by line. The
    /// password in a URL counts as a value of its own, because a driver sends only that.
    pub fn and_values(self, values: &[Vec<u8>]) -> Secrets {
        let mut texts = Vec::new();
        let passwords: Vec<Vec<u8>> =
            values.iter().flat_map(|value| passwords_in(&String::from_utf8_lossy(searched_part(value)))).collect();
        for value in values.iter().chain(&passwords) {
            // `kubectl create secret --from-file` keeps the line break, and most programs drop it.
            for variant in [value, value.trim_ascii()].into_iter().filter(|variant| variant.len() >= MIN_LEN) {
                texts.extend(encodings(searched_part(variant)));
                texts.extend(wrapped_lines(variant));
            }
            let lines = value.split(|byte| *byte == b'\n').map(|line| searched_part(line.trim_ascii()));
            texts.extend(lines.map(|line| String::from_utf8_lossy(line).into_owned()));
        }
        self.and(texts.into_iter())
    }

    fn and(mut self, texts: impl Iterator<Item = String>) -> Secrets {
        let known = self.texts.len();
        self.texts.extend(texts.filter(|text| text.len() >= MIN_LEN));
        if self.texts.len() > known {
            self.matcher = OnceLock::new();
        }
        self
    }

    /// Replaces each secret with `***`. Secrets that overlap become one. If they cannot be searched for, masks the whole text.
    pub fn mask(&self, text: &str) -> String {
        let Some(found) = self.find_in(text).filter(|_| !self.is_incomplete) else { return "***".to_owned() };
        let mut masked = String::new();
        // The text up to this offset has been copied or masked.
        let mut done = 0;
        for range in found {
            if range.start >= done {
                masked += &text[done..range.start];
                masked += "***";
            }
            // Only the start of a long secret was searched for, so it may go on.
            let end = if range.len() >= MAX_LEN { end_of_line(text, range.end) } else { range.end };
            done = done.max(end);
        }
        masked + &text[done..]
    }

    /// Returns the ranges of the secrets in a text, in the order of their starts, or `None` if the matcher cannot be built.
    fn find_in(&self, text: &str) -> Option<Vec<Range<usize>>> {
        let matcher = self.matcher.get_or_init(|| {
            // This kind is the quickest to build, and most texts are short.
            AhoCorasick::builder().kind(Some(AhoCorasickKind::NoncontiguousNFA)).build(&self.texts).ok()
        });
        let mut found: Vec<Range<usize>> = matcher.as_ref()?.find_overlapping_iter(text).map(|found| found.range()).collect();
        found.retain(|range| !self.is_public(text, range));
        found.extend(text.match_indices(OMISSION).flat_map(|(start, _)| self.remnants(text, start)));
        found.sort_by_key(|range| range.start);
        Some(found)
    }

    /// Whether a secret in this range of the text is just a public word, or a part of one.
    fn is_public(&self, text: &str, range: &Range<usize>) -> bool {
        !self.logins.contains(&text[range.clone()]) && self.public_words.iter().any(|word| is_within_word(text, range, word))
    }

    /// The parts of secrets on both sides of the [`OMISSION`] that begins at `start`. The text was shortened before it came here.
    fn remnants(&self, text: &str, start: usize) -> Vec<Range<usize>> {
        let end = start + OMISSION.len();
        let mut remnants = Vec::new();
        for secret in &self.texts {
            for (cut, _) in secret.char_indices() {
                let (head, tail) = secret.split_at(cut);
                if head.len() >= MIN_LEN && text[..start].ends_with(head) {
                    remnants.push(start - head.len()..start);
                }
                if tail.len() >= MIN_LEN && text[end..].starts_with(tail) {
                    remnants.push(end..end + tail.len());
                }
            }
        }
        remnants
    }
}

/// The passwords among the entries of a chart's `set` and `set_string`.
fn passwords_in_set(chart: &Chart) -> Vec<Vec<u8>> {
    // A variable that is not set has stopped the drill before.
    let arguments = chart.arguments(&|reference| reference.resolve_before_setup()).unwrap_or_default();
    arguments.private.iter().flat_map(|value| passwords::in_text(&value.key, &value.text)).collect()
}

/// Returns the start of a long value, and all of a shorter one.
fn searched_part(value: &[u8]) -> &[u8] {
    &value[..value.len().min(MAX_LEN)]
}

fn end_of_line(text: &str, offset: usize) -> usize {
    text[offset..].find('\n').map_or(text.len(), |rest| offset + rest)
}

/// Whether this range of a text lies within an occurrence of `word`.
fn is_within_word(text: &str, range: &Range<usize>, word: &str) -> bool {
    let possible_starts = word.match_indices(&text[range.clone()]).filter_map(|(offset, _)| range.start.checked_sub(offset));
    possible_starts.filter_map(|start| text.get(start..)).any(|rest| rest.starts_with(word))
}

fn words_of(command: &str) -> impl Iterator<Item = &str> {
    command.split(|c: char| " \t\n'\"=:@/;".contains(c))
}

/// Returns the word, and also the rest of it if it is a short option, which may have a password attached, as in `mysql -pSECRET`.
fn possible_passwords(word: &str) -> Vec<&str> {
    let attached = word.strip_prefix('-').filter(|rest| !rest.starts_with('-')).and_then(|rest| rest.get(1..));
    [word].into_iter().chain(attached).collect()
}

/// The words of a setup's commands that are no passwords: the paths of its inputs, and each program with its subcommand.
fn harmless_words(drill: &Drill) -> BTreeSet<String> {
    let Some(setup) = &drill.setup else { return BTreeSet::new() };
    let commands = setup.commands();
    let is_name = |word: &&str| word.chars().all(|c| c.is_ascii_lowercase());
    let programs = commands.iter().flat_map(|command| command.split_whitespace().take(2).take_while(is_name));
    let inputs = setup.inputs.iter().filter_map(|path| path.to_str()).flat_map(words_of);
    programs.chain(inputs).map(str::to_owned).collect()
}

/// Returns the lines of a value in base64. Leaves out the last character if what follows the value can change it, such as the
/// line break of `echo`.
fn wrapped_lines(value: &[u8]) -> Vec<String> {
    let value = &value[..value.len().min(MAX_WRAPPED_LEN)];
    let encoded = STANDARD.encode(value);
    let lines = BASE64_COLUMNS.into_iter().flat_map(|columns| encoded.as_bytes()[..value.len() * 8 / 6].chunks(columns));
    lines.map(|line| String::from_utf8_lossy(line).into_owned()).collect()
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

    fn drill(rest: &str) -> Drill {
        let client = "client = { command = 'client', url = 'redis://:${secret:db/password}@shop-rw' }";
        ktcw_judge::file::catalogue::parse(&format!("name = 'db'\n{client}\n{rest}")).expect("a valid drill")
    }

    /// For a Secret with these keys and values, beside the Service `shop-rw:6380`.
    fn beside_a_service(values: &[(&str, &str)]) -> Secrets {
        let values = values.iter().map(|(key, value)| ((*key).to_owned(), value.as_bytes().to_vec())).collect();
        Secrets::of(&drill("")).and_data(&[("db".to_owned(), values)].into()).except(["shop-rw", "6380"].map(str::to_owned))
    }

    #[test]
    fn no_name_record_or_log_has_a_secret() {
        for probe in [
            "http = 'http://me:sesame@web/'",
            "http = 'http://web/?mail=a@b&key=sesame'",
            "http = 'http://sesame@web/'",
            "http = 'http://web/', basic_auth = 'me:sesame'",
            "http = 'http://web/', headers.Authorization = 'Bearer sesame'",
        ] {
            let drill = drill(&format!("probe = [{{ {probe} }}]"));
            let recorded = drill.without_secrets();
            let log = Secrets::of(&drill).mask("GET /?key=sesame");
            assert!(!format!("{recorded:?} {log}").contains("sesame"), "{probe}");
            assert_eq!(drill.probes[0].label(0), recorded.probes[0].label(0));
        }
    }

    #[test]
    fn a_public_name_stays_readable_although_a_secret_has_it_too() {
        let secrets = beside_a_service(&[("host", "shop-rw"), ("port", "6380"), ("user", "shop"), ("admin", "sesame")]);
        assert_eq!(secrets.mask("Services: [shop-rw:6380]; shop, sesame"), "Services: [shop-rw:6380]; ***, ***");
    }

    #[test]
    fn a_secret_that_only_begins_with_a_public_name_is_masked() {
        assert_eq!(beside_a_service(&[("admin", "shop-rw-sesame")]).mask("login shop-rw-sesame"), "login ***");
    }

    #[test]
    fn a_referenced_password_is_masked_even_if_it_is_a_public_name() {
        assert_eq!(beside_a_service(&[("password", "shop-rw")]).mask("AUTH shop-rw"), "AUTH ***");
    }

    #[test]
    fn the_program_and_the_inputs_of_a_setup_stay_readable() {
        let command = "helm install orders ./chart --values values.yaml --timeout 1h --set password=sesame";
        let drill = drill(&format!("setup = {{ command = '{command}', inputs = ['./chart', 'values.yaml'] }}"));
        let secrets = Secrets::of(&drill).except(["orders".to_owned()]).and_words_of(&drill);
        let error = "timeout: no values in ktcw_values of orders after the install of the chart, with";
        assert_eq!(secrets.mask(&format!("{error} sesame")), format!("{error} ***"));
    }

    #[test]
    fn nothing_is_left_of_a_secret_in_a_text_that_was_shortened() {
        let secrets = Secrets::default().and_values(&[b"open-sesame-now".to_vec()]);
        let text = format!("{} open-sesame-now {} open-sesame-now {}", "a".repeat(130), "b".repeat(99), "c".repeat(170));
        let masked = secrets.mask(&ktcw_model::sanitize::one_line(&text));
        assert_eq!(masked, format!("{} *** … *** {}", "a".repeat(130), "c".repeat(170)));
    }

    #[test]
    fn the_password_in_a_url_is_masked_by_itself() {
        for url in ["postgresql://app:open%20sesame@shop-rw/app", "jdbc:postgresql://shop-rw/app?password=open%20sesame&user=app"]
        {
            let masked = beside_a_service(&[("uri", url)]).mask("open sesame, open%20sesame at shop-rw");
            assert_eq!(masked, "***, *** at shop-rw", "{url}");
        }
    }

    #[test]
    fn a_literal_password_among_the_values_of_a_chart_is_masked() {
        let set =
            r"['auth.password=hunter22,image.tag=stable', 'secrets.admin=open\,sesame', 'usePassword=true,existingSecret=mine']";
        let chart = format!("[[setup.install]]\nchart = '.'\nrelease = 'db'\nset = {set}\nset_string = ['API_KEY=12345']");
        let secrets = Secrets::of(&drill(&chart));
        assert_eq!(secrets.mask("hunter22 open,sesame 12345 stable true mine"), "*** *** *** stable true mine");
    }

    #[test]
    fn a_password_in_a_file_with_values_is_masked_although_no_secret_has_it() {
        let directory = tempfile::tempdir().expect("a directory");
        std::fs::write(directory.path().join("mine.yaml"), "auth: {password: shop-rw}\nimage: {tag: stable}").expect("written");
        std::fs::write(directory.path().join("values.yaml"), "adminToken: sesame").expect("written");
        let secrets_with = |file: &str| {
            let drill = drill(&format!("[[setup.install]]\nchart = '.'\nrelease = 'db'\nvalues = ['{file}']"));
            Secrets::of(&Drill { directory: Some(directory.path().to_owned()), ..drill }).except(["shop-rw".to_owned()])
        };
        assert_eq!(secrets_with("mine.yaml").mask("shop-rw sesame stable"), "*** *** stable");
        assert_eq!(secrets_with("deleted.yaml").mask("shop-rw sesame stable"), "***");
    }
}
