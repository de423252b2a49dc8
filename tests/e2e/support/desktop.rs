//! An ordinary user's computer, from `tests/desktop/computer.sh`, and a terminal on it.

use super::rig::{Finished, PROGRAM, ROOT, command, mode, step, target};
use ktcw_runner::Mode;
use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

const PASSWORD: &str = "correct-horse";
/// The end of each prompt of sudo.
pub(crate) const PROMPT: &str = "assword for ann: ";
/// For one command. The longest compiles ktcw-vm, and creates an emulated cluster.
const PATIENCE: Duration = Duration::from_mins(45);

/// A computer that runs. Dropping it deletes it.
pub(crate) struct Computer {
    directory: PathBuf,
}

impl Computer {
    /// A new computer. Its `/files` has `image.tar.gz`, this checkout's `ktcw-vm`, and the test kernel if the VMs need it.
    pub(crate) fn new() -> Computer {
        let computer = Computer { directory: target().join("e2e/computer") };
        computer.delete();
        computer.script(&["create"]).exits(0);
        command(PROGRAM, &["image", "export", &computer.file("image.tar.gz")]).exits(0);
        command("install", &["--strip", PROGRAM, &computer.file("ktcw-vm")]).exits(0);
        if mode() == Mode::KvmTestKernel {
            std::fs::copy(std::env::var(Mode::KERNEL_VARIABLE).expect("set by the runner"), computer.file("kernel"))
                .expect("copied");
        }
        command("chmod", &["-R", "a+rX", &computer.file("")]).exits(0);
        computer.script(&["on"]).exits(0);
        computer
    }

    /// The path outside of a file in `/files`.
    pub(crate) fn file(&self, name: &str) -> String {
        self.directory.join("files").join(name).display().to_string()
    }

    pub(crate) fn write(&self, name: &str, text: &str) {
        std::fs::write(self.file(name), text).expect("written");
    }

    fn script(&self, words: &[&str]) -> Finished {
        command(&format!("{ROOT}/tests/desktop/computer.sh"), &[&[&*self.directory.to_string_lossy()], words].concat())
    }

    #[track_caller]
    pub(crate) fn as_root(&self, line: &str) -> String {
        self.script(&["root", line]).exits(0).out.trim().to_owned()
    }

    pub(crate) fn reboot(&self) {
        step("reboot");
        self.script(&["off"]).exits(0);
        self.script(&["on"]).exits(0);
    }

    /// A new login of the user. `$ACCEL` has the options of `up` that select the virtualization.
    pub(crate) fn login(&self) -> Terminal {
        let mut login = Command::new(format!("{ROOT}/tests/desktop/computer.sh"));
        let mut shell =
            login.arg(&self.directory).arg("login").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it starts");
        let (sender, screen) = channel();
        let mut output = shell.stdout.take().expect("a pipe");
        std::thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(length @ 1..) = output.read(&mut buffer) {
                let _ = sender.send(buffer[..length].to_vec());
            }
        });
        let mut terminal = Terminal { shell, screen };
        let options: Vec<String> = mode().up_options(Path::new("/files/kernel")).iter().map(|word| format!("'{word}'")).collect();
        terminal.run(&format!("export TERM=dumb NO_COLOR=1 ACCEL=\"{}\"", options.join(" "))).exits(0);
        terminal
    }

    fn delete(&self) {
        self.script(&["off"]);
        command("rm", &["-rf", "--one-file-system", &self.directory.to_string_lossy()]);
    }
}

impl Drop for Computer {
    /// After a failure, the computer stays for a look inside, until the next test.
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.delete();
        }
    }
}

/// A shell of the user, who answers sudo and nothing else.
pub(crate) struct Terminal {
    shell: Child,
    screen: Receiver<Vec<u8>>,
}

impl Terminal {
    fn type_line(&mut self, line: &str) {
        writeln!(self.shell.stdin.as_mut().expect("a pipe"), "{line}").expect("the shell runs");
    }

    /// Types a command, and waits for its end. The result has all that the screen has shown since.
    pub(crate) fn run(&mut self, line: &str) -> Finished {
        step(&format!("$ {line}"));
        let begin = Instant::now();
        // The echo of this line has neither mark in one piece.
        self.type_line(&format!("echo '<'begin'>'; {line}; echo '<'exit $?'>'"));
        let mut bytes = Vec::new();
        let mut answers = 0;
        loop {
            let screen = String::from_utf8_lossy(&bytes).replace('\r', "");
            let shown = screen.split_once("<begin>\n").unwrap_or_default().1;
            assert!(!shown.contains(PASSWORD), "the screen shows the password:\n{shown}");
            if let Some((out, (code, _))) = shown.split_once("<exit ").and_then(|(out, rest)| Some((out, rest.split_once('>')?)))
            {
                let out = out.to_owned();
                let what = line.to_owned();
                return Finished { code: code.parse().expect("a number"), out, err: String::new(), took: begin.elapsed(), what };
            }
            if shown.matches(PROMPT).count() > answers {
                answers += 1;
                self.type_line(PASSWORD);
            }
            let more = self.screen.recv_timeout(PATIENCE.saturating_sub(begin.elapsed()));
            bytes.extend(more.unwrap_or_else(|error| panic!("{line}: {error}, after:\n{screen}")));
        }
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        let _ = self.shell.stdin.as_mut().map(|input| input.write_all(b"exit\n"));
        let _ = self.shell.kill();
        let _ = self.shell.wait();
    }
}
