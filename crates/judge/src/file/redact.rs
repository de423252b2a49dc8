//! The parts of a drill that may hold passwords, and the copy of a drill without them.

use super::drill::Drill;
use super::steps::SetupStep;

/// Stands for a command or a login wherever a drill is recorded.
const HIDDEN: &str = "(hidden)";

impl Drill {
    /// Returns all shell commands. They may hold passwords.
    pub fn commands(&self) -> Vec<String> {
        self.clone().commands_mut().into_iter().map(std::mem::take).collect()
    }

    /// Returns the drill as a record has it. Records end up in JUnit files and support bundles, so they have no command, no
    /// login and no value of a chart.
    pub fn without_secrets(&self) -> Drill {
        let mut drill = self.clone();
        drill.commands_mut().into_iter().for_each(hide);
        for step in drill.setup.iter_mut().flat_map(|setup| &mut setup.install) {
            if let SetupStep::Chart(chart) = step {
                chart.set.iter_mut().chain(&mut chart.set_string).for_each(hide);
            }
        }
        drill.client.iter_mut().flat_map(|client| &mut client.url).for_each(hide);
        for (index, probe) in drill.probes.iter_mut().enumerate() {
            // The label depends on the query, so it is fixed before the URL loses that.
            probe.name = Some(probe.label(index));
            probe.http = probe.public_url();
            probe.headers.values_mut().chain(&mut probe.basic_auth).for_each(hide);
        }
        drill
    }

    fn commands_mut(&mut self) -> Vec<&mut String> {
        let mut commands = Vec::new();
        if let Some(setup) = &mut self.setup {
            for step in &mut setup.install {
                if let SetupStep::Command(command) = step {
                    commands.push(command);
                }
            }
            commands.extend(&mut setup.command);
        }
        commands.extend(self.probes.iter_mut().flat_map(|probe| &mut probe.command));
        commands.extend(self.then.iter_mut().flat_map(|then| &mut then.command));
        commands.extend(self.client.iter_mut().flat_map(|client| &mut client.command));
        commands.extend(&mut self.after_restore);
        commands.extend(self.backup.iter_mut().flat_map(|backup| [&mut backup.take, &mut backup.restore]));
        commands.extend(self.check.iter_mut().map(|check| &mut check.command));
        commands.extend(self.search.actions.iter_mut().map(|action| &mut action.command));
        commands
    }
}

fn hide(text: &mut String) {
    HIDDEN.clone_into(text);
}
