//! Group admins: the founder, and the members whom admins have appointed. Only admins can remove members.

use replicator_proto::chat::v1::{GroupChange, RemoveMember, SetAdmin};
use statemachine::{Context, Output, SessionId};

use crate::{Chat, accounts::Identity, message::ConversationId, refusal::Refusal};

/// Number of a group's oldest messages whose authors are candidates when a new admin must be chosen.
const OLDEST_MAX: usize = 100;

impl Chat {
    /// Removes another member from a group.
    pub(crate) fn exclude(
        &mut self,
        context: &Context,
        remove: &RemoveMember,
        output: &mut Output,
    ) -> Result<(), Refusal> {
        let id = remove.conversation;
        let member = self.administered(context.session, id, &remove.account)?;
        self.add_notice(context, id, GroupChange::Removed, vec![member.name.to_string()], output);
        self.remove_member(context, id, member.id, output);
        self.reply_conversation(context.session, id, output)
    }

    /// Appoints or dismisses an admin. Admins can't dismiss themselves, so one always remains.
    pub(crate) fn set_admin(&mut self, context: &Context, set: &SetAdmin, output: &mut Output) -> Result<(), Refusal> {
        let id = set.conversation;
        let member = self.administered(context.session, id, &set.account)?;
        let group = self.groups.get_mut(&id).expect("the group was found");
        let is_changed = if set.is_admin { group.admins.insert(member.id) } else { group.admins.remove(&member.id) };
        if is_changed {
            self.note_group_changed(id, output);
            let change = if set.is_admin { GroupChange::Appointed } else { GroupChange::Dismissed };
            self.add_notice(context, id, change, vec![member.name.to_string()], output);
        }
        self.reply_conversation(context.session, id, output)
    }

    /// Looks up the member `account` for an admin action. Fails unless the caller is an admin, and the member is
    /// somebody else.
    fn administered(&self, session: SessionId, id: ConversationId, account: &str) -> Result<Identity, Refusal> {
        let (group, own) = (self.own_group(session, id)?, self.own(session)?.identity.id);
        if !group.admins.contains(&own) {
            return Err(Refusal::NOT_ADMIN);
        }
        let member = self.accounts.find_typed(account).map(|account| account.identity.clone());
        let member = member.filter(|member| group.members.contains(&member.id) && member.id != own);
        member.ok_or_else(|| Refusal::no_such_member(account))
    }

    /// Appoints an admin in a group that has none: the current member who wrote first among the group's `OLDEST_MAX`
    /// oldest messages, or else the member with the oldest account.
    pub(crate) fn appoint_successor(&mut self, id: ConversationId) {
        let group = self.groups.get_mut(&id).expect("the group has members");
        let oldest = group.messages.after(0).take(OLDEST_MAX).filter_map(|id| self.messages.get(id));
        let first = oldest.map(|message| message.from).find(|from| group.members.contains(from));
        group.admins.extend(first.or(group.members.first().copied()));
    }
}
