//! Changes that stay open in the journal until `up` has finished them on every node: new nodes, sizes, settings and certificates.

use ktcw_model::plan::Plan;
use ktcw_model::spec::NodeName;
use ktcw_model::step::{ClusterStep, NodeStep, StepId};
use ktcw_state::journal::{Entry, History, Journal, JournalError};

/// Whether renewed certificates may be missing on some nodes.
pub fn certificates_pending(history: &History) -> bool {
    is_pending(history, ClusterStep::RenewCertificates)
}

/// Handles VMs that continue from a snapshot `taken` at some time in `history`. If they lack certificates that were renewed
/// later, it reopens the renewal in `journal`, so that the next `up` installs them. Returns a message for the user in that case.
///
/// # Errors
/// The journal cannot be written. The next `up` may then not know that the VMs have old certificates.
pub fn reopen_later_renewal(
    history: &History,
    taken: jiff::Timestamp,
    journal: &Journal,
    cluster: &str,
) -> Result<Option<String>, JournalError> {
    let mut later = history.records.iter().filter(|record| record.at > taken);
    let was_renewed =
        later.any(|record| matches!(&record.entry, Entry::Step { step, .. } if *step == ClusterStep::RenewCertificates));
    if !certificates_pending(history) && !was_renewed {
        return Ok(None);
    }
    journal.begin(ClusterStep::RenewCertificates, None)?;
    Ok(Some(format!(
        "the VMs have the certificates from before the last renewal; to install the new ones: ktcw-vm up -c {cluster}"
    )))
}

/// Whether some nodes may still have files of earlier settings.
pub(crate) fn settings_pending(history: &History) -> bool {
    is_pending(history, ClusterStep::ChangeSettings)
}

fn is_pending(history: &History, wanted: ClusterStep) -> bool {
    history.pending().iter().any(|record| matches!(&record.entry, Entry::Step { step, .. } if *step == wanted))
}

/// Nodes whose addition was begun but not completed.
pub fn nodes_being_added(history: &History) -> Vec<NodeName> {
    nodes_in(history, NodeStep::Add)
}

/// Nodes whose VM still has to be resized.
pub(crate) fn nodes_being_resized(history: &History) -> Vec<NodeName> {
    nodes_in(history, NodeStep::Resize)
}

/// Nodes with a step that was begun but not completed.
fn nodes_in(history: &History, wanted: NodeStep) -> Vec<NodeName> {
    let open = history.pending().into_iter().filter_map(|record| match &record.entry {
        Entry::Step { step: StepId::Node(step, node), .. } if *step == wanted => Some(node.clone()),
        _ => None,
    });
    open.collect()
}

/// Records new nodes in the journal before they are created, so that a repeated `node add` after a crash finishes them instead of
/// adding more.
///
/// # Errors
/// The journal cannot be written. Only some nodes may be recorded, so the caller must not create any.
pub fn journal_new_nodes(journal: &Journal, history: &History, old: &Plan, new: &Plan) -> Result<(), JournalError> {
    let open = nodes_being_added(history);
    for node in new.nodes.iter().filter(|node| old.node(&node.name).is_none() && !open.contains(&node.name)) {
        journal.begin(NodeStep::Add.of(&node.name), Some(&node.name))?;
    }
    Ok(())
}

/// Records that the addition of all nodes is completed.
///
/// # Errors
/// The journal cannot be written. The remaining nodes still count as being added.
pub fn mark_nodes_added(journal: &Journal, history: &History) -> Result<(), JournalError> {
    for node in nodes_being_added(history) {
        journal.done(NodeStep::Add.of(&node), Some(&node))?;
    }
    Ok(())
}
