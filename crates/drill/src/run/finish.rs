//! The last phase of a run: it ends the workloads, reads the final state, and undoes the preparations.

use crate::run::state::RunState;
use crate::workload::api_load::KubeLoad;
use crate::workload::telemetry::Telemetry;
use crate::workload::{etcd_load, final_state};
use ktcw_fault::etcd::delete_keys;
use ktcw_fault::inject::repair::perform_each;
use ktcw_fault::model::error::FaultError;
use ktcw_judge::history::etcd::LogSource;
use ktcw_judge::history::record::Record;
use std::sync::PoisonError;

/// Whether the end of a run reads the data of etcd and of the application.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FinalReads {
    Perform,
    /// The user has pressed Ctrl-C and is waiting, and the record will be discarded.
    Skip,
}

impl RunState<'_> {
    /// Ends the workloads, does the final reads, and undoes the preparations. Returns the record, and the result of that cleanup.
    pub(super) async fn finish(mut self, final_reads: FinalReads) -> (Record, Result<(), FaultError>) {
        let mut application = self.application.take();
        let cancel = &self.options.cancel;
        if final_reads == FinalReads::Perform
            && let Some(client) = &self.drill.client
            && !application.as_ref().is_some_and(|load| load.history().is_left_without_data())
        {
            let settle = self.in_real_time(client.settle.of(&self.record.environment.timing));
            self.report_progress(&format!("reading the data; missing writes may take up to {settle} to appear (client.settle)"));
        }
        let finish_application = async {
            if final_reads == FinalReads::Perform
                && let Some(load) = &mut application
            {
                cancel.run_until_cancelled(load.conclude()).await;
            }
        };
        tokio::join!(self.finish_etcd(final_reads), finish_application);
        self.record.application = application.map(|load| load.history().clone());

        let cleanup = self.cleanup_acts();
        let cleaned = perform_each(&self.etcd_cluster, self.injector, &cleanup, &|act| self.report_act(act)).await;
        self.record.host = self.host.history().clone();
        self.record.notes = self.notes.into_inner().unwrap_or_else(PoisonError::into_inner);
        (self.record, cleaned.map_err(|failed| failed.first_error))
    }

    /// Ends the load on etcd and on the API, reads their final state, and deletes what the load has written.
    async fn finish_etcd(&mut self, final_reads: FinalReads) {
        if let Some(cluster_load) = self.cluster_load.take() {
            let grace_period = etcd_load::grace_period(self.etcd_cluster.environment.timing.election());
            self.record.ops = cluster_load.etcd.finish(self.clock, grace_period).await;
            if final_reads == FinalReads::Skip {
                // Stop the probes before deleting what they wrote.
                drop((cluster_load.telemetry, cluster_load.api));
            } else {
                self.record_final_state(cluster_load.telemetry, cluster_load.api).await;
            }
            // This comes before the run is cleared from the journal: if this process dies now, the next repair deletes them.
            if self.drill.load.api
                && let Some(kube) = &self.options.kube
                && let Err(why) = kube.forget().await
            {
                self.report_progress(&format!("could not delete the ConfigMaps of the API probes: {why}"));
            }
        }
        // `etcd_load::measure` writes keys before the load starts, so delete them even if the run ended there.
        if self.record.watches_etcd() {
            delete_keys(&self.etcd_cluster, &[self.key_prefix.clone(), self.warm_up_key.clone()]).await;
        }
    }

    /// Records the final state of the cluster, after the load has ended.
    async fn record_final_state(&mut self, telemetry: Telemetry, kube: Option<KubeLoad>) {
        let read = final_state::read_log(&self.etcd_cluster, &self.key_prefix, &self.record, &telemetry).await;
        let (samples, watches) = telemetry.finish().await;
        self.record.samples = samples;
        self.record.watches = watches;
        self.record.after.log = match read.source {
            LogSource::Watches => {
                final_state::surviving_changes(final_state::merge_watches(&self.record.watches), &read.log, read.revision)
            }
            _ => read.log,
        };
        self.record.after.log_source = read.source;
        self.record.after.log_revision = read.revision;
        if let (Some(load), Some(kube)) = (kube, &self.options.kube) {
            self.record.kube = Some(load.finish(kube.as_ref(), self.final_kube_timeout()).await);
        }
        final_state::read_members(&self.etcd_cluster, self.injector, &mut self.record.after).await;
    }
}
