//! Finds the Event in which Kubernetes says why a replica is missing. A history keeps each Event as `OBJECT: REASON: MESSAGE`.

use super::note::Note;
use ktcw_fault::model::clock::At;

/// The reasons with which Kubernetes reports that a pod gets no further.
const POD_OBSTACLES: [&str; 5] = ["FailedScheduling", "FailedMount", "FailedAttachVolume", "FailedCreatePodSandBox", "Failed"];

/// The last thing before `until` that has kept `owner` from creating a pod. `owner` is a name such as `Deployment/web`.
pub(super) fn of_owner(events: &[Note], until: At, owner: &str) -> Option<String> {
    let (kind, name) = owner.split_once('/')?;
    last(events, until, |object, reason| {
        // A Deployment creates its pods through a ReplicaSet, whose name ends with a hash.
        let creator =
            if kind == "Deployment" { object.rsplit_once('-').map_or(object, |(deployment, _)| deployment) } else { object };
        reason == "FailedCreate" && is_called(name, creator)
    })
}

/// The last thing before `until` that has kept one of these pods from starting.
pub(super) fn of_pods(events: &[Note], until: At, pods: &[&str]) -> Option<String> {
    last(events, until, |object, reason| POD_OBSTACLES.contains(&reason) && pods.iter().any(|pod| is_called(pod, object)))
}

/// Outside the drill's main namespace, our names end with `.NAMESPACE`. Those in Events do not.
fn is_called(ours: &str, in_event: &str) -> bool {
    ours == in_event || ours.rsplit_once('.').is_some_and(|(name, _)| name == in_event)
}

fn last(events: &[Note], until: At, is_wanted: impl Fn(&str, &str) -> bool) -> Option<String> {
    events.iter().rev().filter(|event| event.at <= until).find_map(|event| {
        let (object, said) = event.text.split_once(": ")?;
        is_wanted(object, said.split_once(": ")?.0).then(|| said.to_owned())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_failure_of_the_same_object_is_quoted() {
        let events = [
            "shop-6d4f: FailedCreate: Error creating: failed calling webhook",
            "shop-6d4f: SuccessfulDelete: Deleted pod",
            "shop-db: FailedCreate: exceeded quota",
            "shop-db-0: FailedScheduling: 0/2 nodes are available",
            "web-0: Scheduled: Successfully assigned",
        ];
        let events = events.map(|text| Note { at: At(5), text: text.to_owned() });
        let of = |owner| of_owner(&events[..2], At(9), owner);
        assert_eq!(of("Deployment/shop").as_deref(), Some("FailedCreate: Error creating: failed calling webhook"));
        assert_eq!(
            [of("Deployment/shop.other").is_some(), of("Deployment/web").is_some(), of("StatefulSet/shop").is_some()],
            [true, false, false]
        );
        assert_eq!(of_owner(&events, At(9), "StatefulSet/shop-db").as_deref(), Some("FailedCreate: exceeded quota"));
        assert_eq!(of_pods(&events, At(9), &["shop-db-0"]).as_deref(), Some("FailedScheduling: 0/2 nodes are available"));
        assert_eq!([of_pods(&events, At(9), &["web-0"]), of_pods(&events, At(4), &["shop-db-0"])], [None, None]);
    }
}
