//! What the pages show, in parts. Each is serialized once for all pages, and a page gets only those that have changed.

use futures::Stream;
use serde::Serialize;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;

/// `page/types.d.ts` describes each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Part {
    Status,
    Control,
    Workers,
    /// It changes every second, so a page that does not get it knows that it is outdated.
    Drawing,
    Events,
    Trace,
    Lab,
    Catalogue,
    Jobs,
}

type Texts = BTreeMap<Part, Arc<str>>;

#[derive(Clone, Default)]
pub(crate) struct Parts(watch::Sender<Texts>);

impl Parts {
    pub(crate) fn publish(&self, part: Part, value: &impl Serialize) {
        // None of our types can fail to serialize.
        let json = serde_json::to_string(value).unwrap_or_default();
        self.0.send_if_modified(|texts| {
            let is_new = texts.get(&part).is_none_or(|old| **old != json);
            if is_new {
                texts.insert(part, json.into());
            }
            is_new
        });
    }

    /// Lines of JSON: first all parts, and then those that have changed. A slow reader skips versions, so nothing queues up.
    pub(crate) fn lines(&self) -> impl Stream<Item = String> + use<> {
        let mut receiver = self.0.subscribe();
        receiver.mark_changed();
        futures::stream::unfold((receiver, Texts::new()), async |(mut receiver, sent)| {
            receiver.changed().await.ok()?;
            let texts = receiver.borrow_and_update().clone();
            Some((line(&sent, &texts), (receiver, texts)))
        })
    }
}

fn line(sent: &Texts, texts: &Texts) -> String {
    let changed = texts.iter().filter(|(part, text)| sent.get(part).is_none_or(|old| !Arc::ptr_eq(old, text)));
    let fields: Vec<String> = changed.map(|(part, text)| format!("{}:{text}", serde_json::json!(part))).collect();
    format!("{{{}}}\n", fields.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::StreamExt as _;

    #[tokio::test]
    async fn a_page_gets_everything_and_then_the_latest_version_of_what_has_changed() {
        let parts = Parts::default();
        parts.publish(Part::Lab, &"a\nb");
        parts.publish(Part::Jobs, &1);
        let mut lines = Box::pin(parts.lines());
        assert_eq!(lines.next().await.unwrap(), "{\"lab\":\"a\\nb\",\"jobs\":1}\n");
        parts.publish(Part::Lab, &"a\nb");
        parts.publish(Part::Jobs, &2);
        parts.publish(Part::Jobs, &3);
        assert_eq!(lines.next().await.unwrap(), "{\"jobs\":3}\n");
    }
}
