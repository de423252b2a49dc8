//! Faulty injectors, whose drills must be judged invalid.

use crate::injector::Native;
use futures::FutureExt;
use futures::future::BoxFuture;
use ktcw_fault::model::act::Act;
use ktcw_fault::model::claim::Claim;
use ktcw_fault::model::error::FaultError;
use ktcw_fault::model::injector::{Injector, Leftover, Proof, RepairScope};
use ktcw_model::spec::NodeName;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// What an injector does wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Flaw {
    /// Skips the fault, but does everything else.
    LeavesOut,
    /// Does nothing, but claims that every fault is active. Only telemetry can reveal this.
    Lies,
    /// Injects the fault, and undoes it after the first check.
    DoesNotLast,
}

pub(crate) struct Flawed {
    pub native: Native,
    pub flaw: Flaw,
    looks: AtomicUsize,
}

impl Flawed {
    pub(crate) fn new(native: Native, flaw: Flaw) -> Flawed {
        Flawed { native, flaw, looks: AtomicUsize::new(0) }
    }

    /// The act that makes a claim false.
    fn undo_act(claim: &Claim) -> Option<Act> {
        match claim {
            Claim::Dropping { node } => Some(Act::Uncut { node: node.clone() }),
            Claim::Paused { node, process } => Some(Act::Continue { node: node.clone(), process: *process }),
            Claim::Down { node, process } => Some(Act::Start { node: node.clone(), process: *process }),
            _ => None,
        }
    }
}

impl Injector for Flawed {
    fn perform<'a>(&'a self, act: &'a Act) -> BoxFuture<'a, Result<(), FaultError>> {
        match self.flaw {
            Flaw::LeavesOut | Flaw::DoesNotLast => self.native.perform(act),
            Flaw::Lies => async { Ok(()) }.boxed(),
        }
    }
    fn skips_injection(&self) -> bool {
        self.flaw == Flaw::LeavesOut
    }
    fn prove<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Proof, FaultError>> {
        async move {
            match self.flaw {
                Flaw::LeavesOut => self.native.prove(claim).await,
                Flaw::Lies => Ok(Proof { held: true, evidence: "false claim".to_owned() }),
                Flaw::DoesNotLast => {
                    let proof = self.native.prove(claim).await?;
                    if proof.held
                        && self.looks.fetch_add(1, Ordering::Relaxed) == 0
                        && let Some(undo) = Flawed::undo_act(claim)
                    {
                        self.native.perform(&undo).await?;
                    }
                    Ok(proof)
                }
            }
        }
        .boxed()
    }
    fn arm<'a>(&'a self, undo: &'a [Act], after: Duration) -> BoxFuture<'a, Result<(), FaultError>> {
        self.native.arm(undo, after)
    }
    fn disarm<'a>(&'a self, scope: &'a RepairScope) -> BoxFuture<'a, Result<(), FaultError>> {
        self.native.disarm(scope)
    }
    fn leftovers<'a>(&'a self, scope: &'a RepairScope) -> BoxFuture<'a, Result<Vec<Leftover>, FaultError>> {
        self.native.leftovers(scope)
    }
    fn alarming_logs(&self) -> BoxFuture<'_, Result<Vec<String>, FaultError>> {
        self.native.alarming_logs()
    }
    fn incarnation<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, Result<String, FaultError>> {
        self.native.incarnation(node)
    }
}
