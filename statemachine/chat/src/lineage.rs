//! Ends all device keys and topics when the cluster begins a new *lineage*, that is, after an operator's restore or recovery.
//!
//! The restored state may be older than the end of a lost device's login, so no device key can be trusted, and no topic
//! is secret. The host closes the sessions itself.

use statemachine::{Context, Output};

use crate::{Chat, message::ConversationId};

/// Maximum number of topics that one call replaces. Each costs two hashes.
const REPLACED_MAX: usize = 10_000;

#[derive(Debug, Default)]
pub(crate) struct Lineage {
    /// The lineage of the last session that was opened or closed. `None` before the first one.
    pub(crate) id: Option<u32>,
    /// The first group that still has a topic of an earlier lineage, or 0 if there is none.
    pub(crate) stale_from: ConversationId,
}

impl Chat {
    /// Notes the lineage of a session that is opened or closed. If that is a new lineage, removes all device keys and
    /// begins to replace all topics.
    pub(crate) fn note_lineage(&mut self, context: &Context, output: &mut Output) {
        let id = context.session.lineage();
        if self.lineage.id.replace(id).is_some_and(|known| known != id) {
            self.journal.begin_entry(context.index);
            self.accounts.iter_mut().for_each(|account| account.devices.clear());
            self.lineage.stale_from = 1;
            self.replace_stale_topics(context, output);
        }
    }

    /// Replaces the next `REPLACED_MAX` topics of an earlier lineage.
    pub(crate) fn replace_stale_topics(&mut self, context: &Context, output: &mut Output) {
        if self.lineage.stale_from == 0 {
            return;
        }
        let mut stale = self.groups.range(self.lineage.stale_from..).map(|(id, _)| *id);
        let ids: Vec<_> = stale.by_ref().take(REPLACED_MAX).collect();
        self.lineage.stale_from = stale.next().unwrap_or(0);
        for id in ids {
            self.replace_topic(context, id, output);
        }
    }
}
