//! Cleans untrusted text from nodes, servers and logs before it is shown or stored: removes control characters and limits its
//! length, and hides the logins in URLs. Search for a substring in the original text, not in the shortened one.

/// Stands where [`one_line`] has left out the middle of a text.
pub const OMISSION: &str = " … ";

/// Puts text on one line without control characters. Keeps only the start and the end of long text, because the cause of an error
/// is usually at the end.
pub fn one_line(text: &str) -> String {
    const HEAD: usize = 140;
    const TAIL: usize = 180;
    let clean = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let clean: Vec<char> = clean.chars().filter(|c| !c.is_control()).collect();
    if clean.len() <= HEAD + TAIL {
        return clean.into_iter().collect();
    }
    format!("{}{OMISSION}{}", String::from_iter(&clean[..HEAD]), String::from_iter(&clean[clean.len() - TAIL..]))
}

/// Maximum length of an error message from a node, in bytes.
const MAX_ERROR_LEN: usize = 2 << 10;

/// Limits an error message to 2 KiB. Keeps its line breaks, removes other control characters, and keeps both ends of a longer
/// text.
pub fn bounded(text: &str) -> String {
    const GAP: &str = "\n…\n";
    let clean: String = text.chars().filter(|c| !c.is_control() || *c == '\n').collect();
    if clean.len() <= MAX_ERROR_LEN {
        return clean;
    }
    let half = (MAX_ERROR_LEN - GAP.len()) / 2;
    let head_end = clean.floor_char_boundary(half);
    let tail_start = clean.ceil_char_boundary(clean.len() - half);
    [&clean[..head_end], GAP, &clean[tail_start..]].concat()
}

/// Replaces each control character except tabs with U+FFFD, so that a log line cannot control the terminal.
pub fn visible(text: &str) -> String {
    text.chars().map(|c| if c.is_control() && c != '\t' { '\u{fffd}' } else { c }).collect()
}

/// The text that stands for a secret.
pub const REDACTED: &str = "<redacted>";

/// Hides the login of a value that is meant to be a URL, however malformed it is.
pub fn url_without_login(url: &str) -> String {
    let Some((before, host)) = url.rsplit_once('@') else { return url.to_owned() };
    let scheme = ["http://", "https://"].into_iter().find(|scheme| before.starts_with(scheme)).unwrap_or_default();
    format!("{scheme}{REDACTED}@{host}")
}

/// Hides the login of each URL in a text. JSON stays valid. The name of the user is hidden too, because it may be a token.
pub fn without_logins(text: &str) -> String {
    let mut pieces = text.split("://");
    let mut clean = pieces.next().unwrap_or_default().to_owned();
    for after_scheme in pieces {
        let end_of_login = end_of_login(after_scheme).filter(|end| !is_ssh_user(&clean, &after_scheme[..*end]));
        clean.push_str("://");
        if end_of_login.is_some() {
            clean.push_str(REDACTED);
        }
        clean.push_str(&after_scheme[end_of_login.unwrap_or(0)..]);
    }
    clean
}

/// The position of the `@` after the login of a URL. People do not always encode a `/` or an `@` in a password.
fn end_of_login(after_scheme: &str) -> Option<usize> {
    let url = &after_scheme[..end_of_url(after_scheme)];
    let end = url.split("@sha256:").next()?.rfind('@')?;
    let is_in_path = url[..end].split_once('/').is_some_and(|(authority, _)| !authority.contains([':', '@']));
    (!is_in_path).then_some(end)
}

/// A URL ends at white space or a quotation mark. Inside a string of JSON, a line break is `\n`, and `\"` is not the end.
fn end_of_url(text: &str) -> usize {
    let mut chars = text.char_indices();
    while let Some((position, c)) = chars.next() {
        if c.is_whitespace() || c == '"' || (c == '\\' && matches!(chars.next(), Some((_, 'n')))) {
            return position;
        }
    }
    text.len()
}

/// The user in `qemu+ssh://root@host` is no secret, and explains many errors.
fn is_ssh_user(up_to_scheme: &str, login: &str) -> bool {
    up_to_scheme.ends_with("ssh") && !login.contains(':')
}

/// How many problems of the user's files one error shows. One mistake often causes many of them.
pub const MAX_PROBLEMS: usize = 20;

/// The lines of an error about the user's files: the first [`MAX_PROBLEMS`], [`bounded`] and [`without_logins`].
pub fn first_problems(problems: impl IntoIterator<Item = String>) -> Vec<String> {
    let mut problems = problems.into_iter();
    let mut lines: Vec<String> = problems.by_ref().take(MAX_PROBLEMS).map(|line| bounded(&without_logins(&line))).collect();
    if problems.next().is_some() {
        lines.push(format!("there are more problems; only the first {MAX_PROBLEMS} are shown"));
    }
    lines
}

/// An error and its causes in one line, without repetitions.
pub fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(inner) = cause {
        let inner_text = inner.to_string();
        if !text.contains(&inner_text) {
            text = format!("{text}: {inner_text}");
        }
        cause = inner.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_from_a_node_cannot_break_a_line_or_control_the_terminal() {
        assert_eq!(one_line("a\r\n\tb \u{1b}[31mc"), "a b [31mc");
        let long = one_line(&format!("begin {} connection refused", "x".repeat(5000)));
        assert!(long.starts_with("begin x") && long.ends_with("x connection refused") && long.chars().count() < 330, "{long}");
        assert_eq!(one_line(&"\u{1b}".repeat(4 << 20)), "");
        assert_eq!(visible("ready\u{1b}[31m\tnow\u{9b}1m"), "ready\u{fffd}[31m\tnow\u{fffd}1m");
    }

    #[test]
    fn an_error_keeps_its_line_breaks_and_a_long_one_keeps_both_ends() {
        assert_eq!(bounded("one\n\u{1b}[2Jtwo\r\n"), "one\n[2Jtwo\n");
        // Characters of one, two and three bytes, so that cuts fall on every kind of boundary.
        for filler in ["x", "ä", "…", "\u{1b}"] {
            let text = bounded(&format!("begin {}y refused", filler.repeat(4 << 20)));
            assert!(text.len() <= MAX_ERROR_LEN && text.starts_with("begin ") && text.ends_with("y refused"), "{text}");
            assert!(!text.chars().any(|c| c.is_control() && c != '\n'), "{text:?}");
        }
    }

    #[test]
    fn the_login_of_a_url_is_hidden_and_the_rest_is_kept() {
        for login in ["me:sesame", "sesame", "me:se%40same", "me@corp:se@sa/me", "me:12/sesame", "me:it's#?", r#"me:se\"same"#] {
            let text = format!("at http://a:1/x,https://{login}@mirror:8080/debian and me@home");
            assert_eq!(without_logins(&text), "at http://a:1/x,https://<redacted>@mirror:8080/debian and me@home");
        }
        assert_eq!(without_logins("qemu+ssh://root:sesame@nuc/system"), "qemu+ssh://<redacted>@nuc/system");
        for harmless in [
            "qemu+ssh://root@nuc/system",
            "https://modules.example/k8s.io/api/@v/list",
            "https://registry:5000/v2/app@sha256:12ab",
            r#"{"url":"https://a:1","mail":"me@home"}"#,
            r#""https://a:1\nUser=me@home""#,
        ] {
            assert_eq!(without_logins(harmless), harmless);
        }
    }

    #[test]
    fn the_login_of_a_malformed_url_is_hidden() {
        assert_eq!(url_without_login("https://me:se same@mirror/x"), "https://<redacted>@mirror/x");
        assert_eq!(url_without_login("me:sesame@mirror"), "<redacted>@mirror");
        assert_eq!(url_without_login("mirror/x"), "mirror/x");
    }

    #[test]
    fn only_the_first_problems_are_shown() {
        let problems = |count| first_problems((0..count).map(|number: usize| number.to_string()));
        assert_eq!(problems(MAX_PROBLEMS).last().expect("lines"), "19");
        assert_eq!(problems(usize::MAX)[MAX_PROBLEMS..], ["there are more problems; only the first 20 are shown"]);
    }
}
