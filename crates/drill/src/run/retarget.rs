//! Checks just before the fault that the target is still the right one, and chooses another if not.
//!
//! On a busy host etcd may elect a new leader at any time; `leader-kill` must still hit the leader.

use crate::judge::figures::silence;
use crate::model::target::choose;
use crate::model::target_recheck::{TargetChange, members_between, target_changed};
use crate::run::options::Stage;
use crate::run::phases::{Phases, names};
use crate::run::precheck::{compile_script, recheck};

/// How many targets to try before the run ends without a fault.
const MAX_CHOICES: u32 = 3;

impl Phases<'_> {
    /// Measures the baseline until the targets match the drill's rule at its end. The error says why no fault was injected.
    pub(super) async fn confirm_target(&mut self) -> Result<(), String> {
        let not_injected = |why: String| format!("no fault was injected: {why}");
        let mut choices = 1;
        loop {
            self.baseline().await?;
            let Some(why) = self.target_changed().await.map_err(not_injected)? else { return Ok(()) };
            // A preparation was made for the first target only. It is undone at the end of the run.
            if choices == MAX_CHOICES || !self.record.script.prepare.is_empty() {
                return Err(not_injected(why.to_string()));
            }
            choices += 1;
            self.choose_new_target(&why).map_err(not_injected)?;
        }
    }

    /// Updates the recorded view of the cluster. Returns why the targets no longer match the drill's rule, if so.
    async fn target_changed(&mut self) -> Result<Option<TargetChange>, String> {
        let running = self.running.as_ref().ok_or("there is no load")?;
        let (clock, heard, before) = (self.clock, silence(&self.record), &self.record.before);
        let members = || {
            let now = clock.now();
            members_between(&before.members, &running.telemetry.recorded(), now.minus(heard), now)
        };
        let seen = recheck(&self.record.drill, &self.etcd_cluster, self.options.kube.as_deref(), before, members).await?;
        self.record.before = seen;
        Ok(target_changed(&self.record.drill.target, &self.record.chosen.nodes, &self.record.before))
    }

    /// Chooses other targets by the same rule and seed, and updates the journal.
    fn choose_new_target(&mut self, why: &TargetChange) -> Result<(), String> {
        let record = &mut self.record;
        let chosen = choose(&record.drill, &record.before, record.seed).map_err(|error| error.to_string())?;
        record.script = compile_script(&record.drill, &record.before, &chosen, &self.etcd_cluster, self.options);
        record.chosen = chosen;
        self.log.record(&self.pending()).map_err(|error| error.to_string())?;
        let chosen = &self.record.chosen;
        let line = format!("{why}; {} now targets {} ({})", self.record.drill.name, names(chosen), chosen.why);
        self.report_stage(Stage::TargetsChanged, &line);
        if let Some(running) = &self.running {
            running.load.prefer_member(self.untargeted_member());
        }
        Ok(())
    }
}
