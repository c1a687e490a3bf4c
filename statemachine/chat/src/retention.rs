//! Deletes old messages, only if an operator has set `retention_days` or `max_conversation_messages`.

use crate::{Chat, accounts::AccountId, cleaning::Budget, config::NO_LIMIT, message::ConversationId};

const DAY_US: i64 = 24 * 3_600 * 1_000_000;

impl Chat {
    /// Deletes the oldest messages that are older than `retention_days`, with their files, as far as a [`Budget`] allows.
    pub(crate) fn delete_expired(&mut self, now_us: i64) {
        if self.config.retention_days == NO_LIMIT {
            return;
        }
        let kept_from_us = now_us - self.config.retention_days as i64 * DAY_US;
        let (mut budget, mut next_id) = (Budget::default(), 0);
        while !budget.is_spent() {
            let Some((id, message)) = self.messages.since(next_id).next() else { return };
            // Times ascend with the ids, except for messages that were stamped by a clock that was set back later.
            if (kept_from_us..=now_us).contains(&message.time_us) {
                return;
            }
            budget.charge_visit(&message);
            if message.time_us < kept_from_us {
                budget.charge_bytes(self.messages.segment_bytes(id));
                self.remove_message(id);
            }
            next_id = id + 1;
        }
    }

    /// Returns the oldest message in the conversation `id` of `member`, if a new message would exceed
    /// `max_conversation_messages`.
    pub(crate) fn message_to_evict(&self, member: AccountId, id: ConversationId) -> Option<u64> {
        if self.config.conversation_messages_max == NO_LIMIT {
            return None;
        }
        let thread = self.thread(self.accounts.get(member)?, id).ok()?;
        thread.first().filter(|_| thread.len() as u64 >= self.config.conversation_messages_max)
    }
}
