//! Chooses between KVM and emulation (TCG).

use super::image::{Files, files};
use crate::error::OpError;
use crate::preflight::{Refusal, Subject};
use ktcw_adapters::libvirt::HostFacts;
use ktcw_image::Image;
use ktcw_image::accel::{self, KvmVerdict};
use ktcw_model::event::{Event, Events, Stage};
use ktcw_model::plan::{Accel, CpuModel};
use ktcw_model::spec::{AccelChoice, ClusterSpec};

/// The cluster's kernel, for the KVM probe.
pub(super) fn boot<'a>(spec: &'a ClusterSpec, files: &'a Files) -> accel::Boot<'a> {
    let args = spec.kernel.as_ref().and_then(|kernel| kernel.args.as_deref()).unwrap_or_default();
    accel::Boot { kernel: &files.kernel, initrd: files.initrd.as_deref(), args }
}

/// Chooses KVM if a guest boots under it, otherwise TCG if QEMU is recent enough.
pub(crate) fn accel(spec: &ClusterSpec, facts: &HostFacts, files: &Files, events: &Events) -> Result<Accel, OpError> {
    let accel = match spec.accel {
        AccelChoice::Tcg => Accel::Tcg,
        choice => {
            let verdict = probe_kvm(spec, facts, files, events)?;
            if let Some(text) = accel_note(choice, &verdict) {
                events.note(text);
            }
            choose_accel(choice, &verdict, facts.kvm_listed)
                .map_err(|refusal| OpError::host(format!("--accel kvm: {}", refusal.message)).hint(refusal.hint))?
        }
    };
    if let Err(refusal) = accel::check_qemu(&facts.qemu_version, &accel) {
        return Err(
            OpError::host(refusal).hint("install QEMU 8.2 or later (Debian 12: from bookworm-backports), or use a host with KVM")
        );
    }
    Ok(accel)
}

/// Boots the cluster's kernel under KVM, or returns the cached result of an earlier boot.
///
/// # Errors
/// The test could not be made, for example because the kernel is unreadable (`Kind::Failed`) or a host does not answer
/// (`Reason::Unreachable`). A guest that does not boot is a verdict, not an error.
pub fn probe_kvm(spec: &ClusterSpec, facts: &HostFacts, files: &Files, events: &Events) -> Result<KvmVerdict, OpError> {
    let status = |text: &str| {
        events.send(Event::StepStatus { stage: Stage::Preflight, step: "kvm".to_owned(), node: None, status: text.to_owned() });
    };
    Ok(accel::probe(facts, &boot(spec, files), &ktcw_image::cache_dir(), &status)?)
}

/// The acceleration for the user's choice, given the result of the KVM probe. `listed` says whether libvirt lists KVM.
///
/// # Errors
/// A refusal if the user demands KVM and the probe has found it unusable. `AccelChoice::Auto` falls back to TCG instead.
pub fn choose_accel(choice: AccelChoice, verdict: &KvmVerdict, listed: bool) -> Result<Accel, Refusal> {
    match (choice, verdict) {
        (AccelChoice::Tcg, _) => Ok(Accel::Tcg),
        (_, KvmVerdict::Boots(cpu)) => Ok(Accel::Kvm { cpu: *cpu }),
        (AccelChoice::Kvm, KvmVerdict::Unusable(why)) => Err(Refusal {
            about: Subject::Kvm,
            message: format!("guests do not boot under KVM on this host: {why}"),
            hint: format!("use --accel tcg (slow), or {}", kvm_hint(verdict, listed)),
        }),
        (AccelChoice::Kvm, KvmVerdict::Unverified(_) | KvmVerdict::Forbidden(_)) => {
            Ok(Accel::Kvm { cpu: CpuModel::HostPassthrough })
        }
        (AccelChoice::Auto, _) => Ok(Accel::Tcg),
    }
}

/// How to make KVM available.
pub fn kvm_hint(verdict: &KvmVerdict, listed: bool) -> &'static str {
    match verdict {
        KvmVerdict::Forbidden(_) => "run `ktcw-vm setup`",
        KvmVerdict::Unverified(_) => "run ktcw-vm on that host",
        KvmVerdict::Unusable(_) if !listed => "enable virtualization in the firmware",
        KvmVerdict::Unusable(_) | KvmVerdict::Boots(_) => "try another --kernel",
    }
}

/// Note for the user if guests will not run as requested, or if that is uncertain.
pub(super) fn accel_note(choice: AccelChoice, verdict: &KvmVerdict) -> Option<String> {
    let slow = "KVM is not usable, so the VMs are emulated (TCG)";
    match (choice, verdict) {
        (AccelChoice::Tcg, _) | (_, KvmVerdict::Boots(_)) | (AccelChoice::Kvm, KvmVerdict::Unusable(_)) => None,
        (AccelChoice::Kvm, KvmVerdict::Unverified(why) | KvmVerdict::Forbidden(why)) => {
            Some(format!("could not verify KVM; continuing because of --accel kvm: {why}"))
        }
        (AccelChoice::Auto, KvmVerdict::Forbidden(why)) => {
            let hint = kvm_hint(verdict, true);
            Some(format!("{slow}: {why}; to use KVM, {hint} before you create a cluster: existing clusters keep TCG"))
        }
        (AccelChoice::Auto, KvmVerdict::Unusable(why) | KvmVerdict::Unverified(why)) => Some(format!("{slow}: {why}")),
    }
}

/// Predicts the acceleration from the result of an earlier KVM probe, and adds a note if `up` may decide otherwise.
pub(super) fn estimate_accel(
    spec: &ClusterSpec,
    facts: Option<&HostFacts>,
    image: Option<&Image>,
    notes: &mut Vec<String>,
) -> Accel {
    if spec.accel == AccelChoice::Tcg {
        return Accel::Tcg;
    }
    let (Some(facts), Some(image)) = (facts, image) else { return untested_kvm(spec.accel, notes) };
    let Some(verdict) = accel::cached_verdict(facts, &boot(spec, &files(spec, Some(image))), &ktcw_image::cache_dir()) else {
        return untested_kvm(spec.accel, notes);
    };
    choose_accel(spec.accel, &verdict, facts.kvm_listed).unwrap_or_else(|refusal| {
        notes.push(format!("`up` will refuse --accel kvm: {}", refusal.message));
        Accel::Kvm { cpu: CpuModel::HostPassthrough }
    })
}

/// Assumes that KVM works, and adds a note about what `up` does if it does not.
fn untested_kvm(choice: AccelChoice, notes: &mut Vec<String>) -> Accel {
    let otherwise =
        if choice == AccelChoice::Kvm { "fails if it does not boot" } else { "falls back to TCG if it does not boot" };
    notes.push(format!("KVM is untested on this host: `up` boots a test guest and {otherwise}"));
    Accel::Kvm { cpu: CpuModel::HostPassthrough }
}
