//! Decides which new messages a client may take from their events. `ChatPush.previous_id` in chat.proto has the rule.
//!
//! A feed's position is the [`ListChanges`] with which it continues. Its cursor moves only with the module's pages. A
//! message from an event moves only the position of its own conversation, as events of others may have been missed.

use replicator_proto::chat::v1::{ChangeCursor, ChangeKind, Changes, ListChanges, Received};

use crate::account::PAGE;

/// Maximum number of conversations whose positions are ahead of the cursor. Each query names them.
const RECEIVED_MAX: usize = 100;

/// How the event of a new message relates to the messages that a feed has delivered.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Fit {
    Delivered,
    /// The message is the next of its conversation, and the position now includes it.
    Taken,
    /// Only a query can deliver the message in order.
    Gap,
}

/// Whether a feed at `position` has passed the message `id` of `conversation`.
pub(crate) fn has_delivered(position: &ListChanges, conversation: u64, id: u64) -> bool {
    let is_received = |last: &Received| last.conversation == conversation && id <= last.message_id;
    position.after.is_some_and(|after| id <= after.message_id) || position.received.iter().any(is_received)
}

/// Advances `position` past the message `id`, if it has passed the conversation's previous message.
pub(super) fn take(position: &mut ListChanges, conversation: u64, id: u64, previous_id: u64) -> Fit {
    if has_delivered(position, conversation, id) {
        return Fit::Delivered;
    }
    if !has_delivered(position, conversation, previous_id) {
        return Fit::Gap;
    }
    let received = &mut position.received;
    match received.iter().position(|last| last.conversation == conversation) {
        Some(at) => received[at].message_id = id,
        None if received.len() < RECEIVED_MAX => received.push(Received { conversation, message_id: id }),
        None => return Fit::Gap,
    }
    Fit::Taken
}

/// Removes the new messages that events have already delivered from `page`. Returns the query for the changes after `next`.
pub(super) fn pass(position: &ListChanges, page: &mut Changes, next: ChangeCursor) -> ListChanges {
    page.changes.retain(|change| {
        change.kind() != ChangeKind::New || !has_delivered(position, change.conversation, change.message_id)
    });
    let received = position.received.iter().filter(|last| last.message_id > next.message_id).copied().collect();
    ListChanges { after: Some(next), page_size: PAGE, unread_only: false, received }
}

#[cfg(test)]
mod tests {
    use replicator_proto::chat::v1::Change;

    use super::*;
    use crate::feed::unread_after;

    #[test]
    fn only_the_next_message_of_a_conversation_is_taken() {
        let mut position = unread_after(10, None);
        let fits = [(1, 9, 3), (1, 14, 12), (1, 12, 9), (1, 12, 9), (1, 14, 12), (2, 15, 13), (2, 13, 4)]
            .map(|(conversation, id, previous_id)| take(&mut position, conversation, id, previous_id));
        use Fit::{Delivered, Gap, Taken};
        assert_eq!(fits, [Delivered, Gap, Taken, Delivered, Taken, Gap, Taken]);
        assert!(!has_delivered(&position, 3, 11), "the event of another conversation may have been lost");
    }

    #[test]
    fn pages_repeat_no_message_that_was_taken() {
        let mut position = unread_after(10, None);
        assert_eq!([take(&mut position, 1, 12, 9), take(&mut position, 1, 14, 12)], [Fit::Taken, Fit::Taken]);
        let mut read = |changes: &[(ChangeKind, u64, u64)], message_id| {
            let change = |&(kind, conversation, message_id): &(ChangeKind, u64, u64)| Change {
                kind: kind.into(),
                conversation,
                message_id,
                ..Change::default()
            };
            let mut page = Changes { changes: changes.iter().map(change).collect(), ..Changes::default() };
            position = pass(&position, &mut page, ChangeCursor { message_id, ..ChangeCursor::default() });
            (Vec::from_iter(page.changes.iter().map(|change| change.message_id)), position.received.len())
        };
        assert_eq!(read(&[(ChangeKind::New, 3, 11), (ChangeKind::New, 1, 12)], 12), (vec![11], 1));
        let rest = [(ChangeKind::Edited, 1, 12), (ChangeKind::New, 1, 14), (ChangeKind::New, 1, 15)];
        assert_eq!(read(&rest, 15), (vec![12, 15], 0));
    }

    #[test]
    fn position_names_a_limited_number_of_conversations() {
        let mut position = unread_after(10, None);
        let taken =
            (1..1_000).filter(|&conversation| take(&mut position, conversation, 10 + conversation, 1) == Fit::Taken);
        assert_eq!(taken.count(), RECEIVED_MAX);
    }
}
