//! Runs every line of the documentation that starts with `$`. Each must succeed.

use crate::support::body::{self, Cause};
use crate::support::lan::{Lan, host_command};
use crate::support::rig::{PROGRAM, Rig, command, command_with, host_seconds, image_programs, step};
use crate::support::shop;
use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Child, Command, Stdio};

/// The pages, each with a command that prepares for it. They run in this order, so each can use what earlier pages left.
const GUIDE: [(&str, &str); 9] = [
    ("drills.md", "true"),
    ("troubleshooting.md", "true"),
    ("addons.md", "true"),
    ("addons/storage.md", "true"),
    ("getting-started.md", "ktcw-vm image load hello.tar"),
    ("snapshots.md", "ktcw-vm snapshot restore golden"),
    ("labs.md", "true"),
    ("settings.md", "ktcw-vm lab reset --yes"),
    ("using.md", "true"),
];

/// Pages that need nothing from the others.
const STANDALONE: [(&str, &str); 3] = [("formats.md", "true"), ("forks.md", "true"), ("upgrades.md", "ktcw-vm down")];

/// The page that needs simulated hosts.
const HOSTS: &str = "hosts.md";

/// The page that `clients` runs, because it needs the image of Prometheus.
const PROMETHEUS: &str = "prometheus.md";

/// The page that `tools` runs, because its commands need one shell.
const LOOK_INSIDE: &str = "look-inside.md";

const DOCS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/");

/// Where the test differs from the text.
const REPLACEMENTS: [(&str, &str); 15] = [
    // Each drill has a test of its own.
    ("drill run all", "drill run bridge"),
    ("--repeat 5", "--repeat 1"),
    // `bench::from_memory` runs ten clusters.
    ("--count 10", "--count 2"),
    // There is no internet, and no second computer.
    ("--image nginx:1.29", "--image hello:1"),
    ("web --type NodePort --port 80", "web --type NodePort --port 80 --target-port 8080"),
    ("--server https://lab.example:6443", "--server https://127.0.0.1:6443 --tls-server-name lab.example"),
    // There is no terminal.
    ("ktcw-vm down", "ktcw-vm down --yes"),
    ("--back", "--back --yes"),
    ("node remove", "node remove --yes"),
    ("lab.backup", "lab.backup --passphrase-file passphrase"),
    // New clusters need the test's accelerator and kernel.
    ("up -c small", "up -c small \"$@\""),
    ("up -c old", "up -c old \"$@\""),
    ("up --config lab.toml", "up --config lab.toml \"$@\""),
    ("snapshot import", "snapshot import \"$@\""),
    ("bin/ktcw-vm", "ktcw-vm"),
];

/// Creates the reader's files: the image `hello:1` as an archive, a fake `docker` that prints it, and a passphrase.
const READER_FILES: &str = r#"skopeo copy --quiet "docker-archive:$ARCHIVE" docker-archive:hello.tar:hello:1
printf '#!/bin/sh\n[ "$*" = "image save hello:1" ] && cat hello.tar\n' >docker && chmod +x docker
echo sesame >passphrase"#;

/// Writes the code blocks whose first line is a comment with a file name.
pub(crate) fn write_files(page: &str, place: &Path) {
    for block in page.split("```").skip(1).step_by(2) {
        let Some((_language, content)) = block.split_once('\n') else { continue };
        if let Some(name) = content.lines().next().and_then(|line| line.strip_prefix("# ")) {
            std::fs::write(place.join(name), content).expect("written");
        }
    }
}

/// A command that runs until Ctrl-C, which the reader starts in another terminal.
struct Background(Child);

impl Drop for Background {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub(crate) fn every_page_with_commands_is_tested() {
    let found = command("grep", &["-rl", "--include=*.md", r"^\$ ", DOCS]).exits(0).out;
    let with_commands: BTreeSet<&str> = found.lines().map(|page| page.strip_prefix(DOCS).expect("a page")).collect();
    let tested: BTreeSet<&str> =
        GUIDE.iter().chain(&STANDALONE).map(|(name, _)| *name).chain([HOSTS, PROMETHEUS, LOOK_INSIDE]).collect();
    assert_eq!(with_commands, tested);
}

pub(crate) fn the_commands_of_the_guide_succeed() {
    run_on_this_computer(&["--etcd", "3", "--workers", "2"], &GUIDE);
}

pub(crate) fn the_commands_of_standalone_pages_succeed() {
    run_on_this_computer(&["--etcd", "1", "--workers", "0"], &STANDALONE);
}

pub(crate) fn the_commands_for_several_hosts_succeed() {
    let lan = Lan::of(4);
    // The reader adds them.
    lan.hosts.iter().for_each(|host| drop(host_command(&["remove", host]).exits(0)));
    let plug = format!("cat >plug <<'END'\n{}\nEND\nchmod +x plug", lan.plug_script());
    run_pages(&Rig::native("ktcw"), &[(HOSTS, &plug)], |line| on_simulated_hosts(&lan, line));
}

/// The commands to run for a line of hosts.md. They include what the page tells the reader to do by hand.
fn on_simulated_hosts(lan: &Lan, line: String) -> Vec<String> {
    let add = |host: &str| format!("ktcw-vm host add {host} '{}' --yes", lan.uri(host));
    let lines = |lines: &[&str]| lines.iter().map(|line| (*line).to_owned()).collect();
    match line.split(' ').skip(1).collect::<Vec<_>>()[..] {
        ["host", "add", host, uri] if uri.starts_with("qemu+ssh:") => vec![add(host)],
        ["host", "add", "nuc1", "--power-off", ..] => ["nuc1", "nuc2", "nuc3"].map(|host| line.replace("nuc1", host)).into(),
        // Add-ons would only keep the processors busy.
        ["plan" | "up", "--hosts", ..] => vec![format!("{line} --addons none \"$@\"")],
        ["up", .., "whole"] => vec![format!("{line} --etcd 1 --workers 0 \"$@\"")],
        ["drill", "run", "host-power-off"] => {
            let wait = format!("timeout {} sh -c 'until ktcw-vm kubectl get nodes; do sleep 5; done'", host_seconds(120));
            lines(&[&line, "plug nuc3 off", &wait])
        }
        ["start"] => lines(&["plug nuc3 on", &line]),
        // The page has removed nuc2 by now, so nuc2 replaces another host. Then the reader loses the computer.
        ["host", "remove", "nuc2", "--lost", ..] => lines(&[
            "plug nuc3 off",
            &add("nuc2"),
            &format!("{} --yes", line.replace("nuc2", "nuc3").replace("nuc4", "nuc2")),
            "cp $XDG_STATE_HOME/ktcw-vm/recovery.key . && mv $XDG_STATE_HOME/ktcw-vm old-state",
        ]),
        ["host", "drain" | "remove", ..] | ["drill", .., "--for-real"] => vec![format!("{line} --yes")],
        _ => vec![line],
    }
}

/// `size`: the options of the default cluster.
fn run_on_this_computer(size: &[&str], pages: &[(&str, &str)]) {
    let rig = &Rig::native("ktcw");
    rig.up_with_golden(size).exits(0);
    run_pages(rig, pages, |line| vec![REPLACEMENTS.iter().fold(line, |line, (old, new)| line.replace(old, new))]);
}

/// `adapt` returns the commands to run for a line of a page. In them, `"$@"` is the accelerator and kernel of `rig`.
fn run_pages(rig: &Rig, pages: &[(&str, &str)], adapt: impl Fn(String) -> Vec<String>) {
    let directory = tempfile::tempdir().expect("a directory");
    let place = directory.path().display();
    let program = Path::new(PROGRAM);
    let inherited = std::env::var("PATH").expect("set by setup/env.sh");
    let path = format!("{place}:{}:{}:{inherited}", program.with_file_name("").display(), image_programs());
    let environment = [("PATH", path), ("KUBECONFIG", format!("{place}/config")), ("ARCHIVE", shop::archive())];
    let shell = |line: &str| {
        let limit = host_seconds(1200).to_string();
        let script = format!("set -eo pipefail; cd {place}; {line}");
        let words = [limit.as_str(), "bash", "-c", &script, "bash"].into_iter().chain(rig.accel().iter().map(String::as_str));
        command_with("timeout", &words.collect::<Vec<_>>(), &environment)
    };
    shell(READER_FILES).exits(0);

    let mut failed = Vec::new();
    for (name, preparation) in pages.iter().copied() {
        let page = std::fs::read_to_string(format!("{DOCS}{name}")).expect("a page");
        write_files(&page, directory.path());
        let mut background = Vec::new();
        let lines = [preparation].into_iter().chain(page.lines().filter_map(|line| line.strip_prefix("$ ")));
        for mut line in lines.flat_map(|line| adapt(line.split("  #").next().unwrap_or(line).trim().to_owned())) {
            if line.starts_with("ktcw-vm proxy") {
                let proxy =
                    Command::new(program).args(line.split(' ').skip(1)).stdin(Stdio::null()).stdout(Stdio::null()).spawn();
                background.push(Background(proxy.expect("the proxy starts")));
                line = "curl --silent --insecure --retry 10 --retry-connrefused https://127.0.0.1:6443/readyz".to_owned();
            }
            let ran = shell(&line);
            step(&format!("{name}: {line}: exit {} after {:.0} s", ran.code, ran.took.as_secs_f64()));
            if ran.code != 0 {
                step(&format!("{}{}", ran.out, ran.err));
                body::note_cause(Cause::of_exit(&line, 0, ran.code));
                failed.push(line);
            }
        }
    }
    assert_eq!(failed, Vec::<String>::new());
}
