//! Groups: named conversations with up to `MEMBERS_MAX` members.
//!
//! An event in a group is pushed only once, to a topic, however many members the group has. Only the members know the
//! topic's name.

use std::collections::BTreeSet;

use replicator_proto::chat::v1::{
    Accounts, ConversationChanged, CreateGroup, Done, GroupChange, GroupNotice, Invite, LeaveGroup, ListMembers,
    RenameGroup, chat_push::Event, chat_response,
};
use statemachine::{Context, Output, SessionId, TopicId};

use crate::{
    Chat,
    accounts::AccountId,
    capacity::ITEM_BYTES,
    conversations::Seat,
    encode::{push, push_to_topic, reply},
    ids::IdSet,
    journal::Stamp,
    message::{ConversationId, StoredMessage},
    names::check_group_name,
    refusal::Refusal,
};

const MEMBERS_MAX: usize = 1_000;
/// Maximum number of accounts that one request can invite.
const INVITED_MAX: usize = 100;
/// Maximum number of groups of one account. Its clients subscribe to a topic for each group, and a subscription has at
/// most 1,000 topics.
const GROUPS_OF_ACCOUNT_MAX: usize = 500;

#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) name: Box<str>,
    pub(crate) topic: Topic,
    /// *Invariant:* these accounts exist, and each has a `Seat` in this group.
    pub(crate) members: BTreeSet<AccountId>,
    /// Members who can remove other members and appoint admins. Never empty.
    pub(crate) admins: BTreeSet<AccountId>,
    pub(crate) messages: IdSet,
    /// The `messages` that are notices of changes to the group.
    pub(crate) notices: IdSet,
    /// The `messages` that mention `@everyone`.
    pub(crate) to_everyone: IdSet,
    /// When the name, the members, the admins or the topic last changed.
    pub(crate) changed: Stamp,
}

impl Group {
    pub(crate) fn new(name: &str, topic: Topic) -> Self {
        Self {
            name: name.into(),
            topic,
            members: BTreeSet::new(),
            admins: BTreeSet::new(),
            messages: IdSet::default(),
            notices: IdSet::default(),
            to_everyone: IdSet::default(),
            changed: Stamp::default(),
        }
    }
}

/// The topic to which a group's events are pushed. Only members learn its name, which contains a secret.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Topic {
    pub(crate) secret: [u8; 16],
    pub(crate) id: TopicId,
}

impl Topic {
    pub(crate) fn new(secret: [u8; 16]) -> Self {
        Self { secret, id: TopicId::of_name(&topic_name(&secret)) }
    }

    /// Creates a topic with a secret name, which doesn't reveal the random seed of the log entry.
    fn random(context: &Context, group: ConversationId) -> Self {
        Self::new(TopicId::of_bytes(&[b"chat.v1 topic\0", &context.seed[..], &group.to_le_bytes()].concat()).0)
    }

    pub(crate) fn name(&self) -> String {
        topic_name(&self.secret)
    }
}

fn topic_name(secret: &[u8; 16]) -> String {
    format!("chat/{}", base16ct::lower::encode_string(secret))
}

impl Chat {
    /// A group of which the session's account is a member.
    pub(crate) fn own_group(&self, session: SessionId, id: ConversationId) -> Result<&Group, Refusal> {
        let own = self.own(session)?.identity.id;
        self.groups.get(&id).filter(|group| group.members.contains(&own)).ok_or(Refusal::NO_SUCH_CONVERSATION)
    }

    /// Records that the group `id` has changed, and notifies its members.
    pub(crate) fn note_group_changed(&mut self, id: ConversationId, output: &mut Output) -> &mut Group {
        let stamp = self.stamp();
        let group = self.groups.get_mut(&id).expect("the group was found");
        group.changed = stamp;
        push_to_topic(output, group.topic.id, Event::ConversationChanged(ConversationChanged { conversation: id }));
        group
    }

    /// Gives the group `id` a new secret topic. Notifies the old topic's subscribers, so that members fetch the new
    /// name.
    pub(crate) fn replace_topic(&mut self, context: &Context, id: ConversationId, output: &mut Output) -> &mut Group {
        let group = self.note_group_changed(id, output);
        group.topic = Topic::random(context, id);
        group
    }

    /// Replaces the topics of all groups of an account after one of its logins was ended, because anybody who knows a
    /// topic's name can subscribe to it.
    pub(crate) fn replace_topics_of(&mut self, context: &Context, member: AccountId, output: &mut Output) {
        let groups: Vec<_> = self.accounts.get(member).expect("the account was found").group_ids().collect();
        for group in groups {
            self.replace_topic(context, group, output);
        }
    }

    pub(crate) fn create_group(
        &mut self,
        context: &Context,
        new: &CreateGroup,
        output: &mut Output,
    ) -> Result<(), Refusal> {
        let own = self.own(context.session)?;
        check_group_name(&new.name)?;
        self.check_groups(own.identity.id)?;
        if self.groups.len() as u64 >= self.config.accounts_max {
            return Err(Refusal::limit_reached(
                "there are as many groups as there may be; leave one that isn't needed",
            ));
        }
        let (own, mut members) = (own.identity.id, self.invited(&new.members, None)?);
        members.remove(&own);
        let accounts = self.names(&members);
        members.insert(own);
        self.check_memory(members.len() as u64 * ITEM_BYTES)?;

        let id = self.accounts.take_id();
        let group = Group { admins: BTreeSet::from([own]), ..Group::new(&new.name, Topic::random(context, id)) };
        self.groups.insert(id, group);
        self.admit(context.session, id, members, output);
        self.add_notice(context, id, GroupChange::Created, accounts, output);
        self.reply_conversation(context.session, id, output)
    }

    pub(crate) fn invite(&mut self, context: &Context, invite: &Invite, output: &mut Output) -> Result<(), Refusal> {
        let session = context.session;
        let group = self.own_group(session, invite.conversation)?;
        let invited = self.invited(&invite.accounts, Some(group))?;
        if group.members.len() + invited.len() > MEMBERS_MAX {
            return Err(Refusal::limit_reached("a group has at most 1000 members"));
        }
        if !invited.is_empty() {
            self.check_memory(invited.len() as u64 * ITEM_BYTES)?;
            self.note_group_changed(invite.conversation, output);
            let accounts = self.names(&invited);
            self.admit(session, invite.conversation, invited, output);
            self.add_notice(context, invite.conversation, GroupChange::Added, accounts, output);
        }
        self.reply_conversation(session, invite.conversation, output)
    }

    /// Returns the named accounts that aren't members of the group yet. Fails if one of them can't become a member.
    fn invited(&self, names: &[String], group: Option<&Group>) -> Result<BTreeSet<AccountId>, Refusal> {
        if names.len() > INVITED_MAX {
            return Err(Refusal::invalid("a request names at most 100 accounts; send several"));
        }
        let mut invited = BTreeSet::new();
        for name in names {
            let account = self.accounts.find_typed(name).ok_or_else(|| Refusal::no_such_account(name))?;
            let id = account.identity.id;
            if group.is_none_or(|group| !group.members.contains(&id)) {
                self.check_groups(id)?;
                invited.insert(id);
            }
        }
        Ok(invited)
    }

    fn check_groups(&self, id: AccountId) -> Result<(), Refusal> {
        let account = self.accounts.get(id).expect("the account was found");
        if account.group_ids().count() >= GROUPS_OF_ACCOUNT_MAX {
            return Err(Refusal::limit_reached("an account is in at most 500 groups; leave one first"));
        }
        Ok(())
    }

    /// Adds members to a group, and notifies their sessions. Earlier messages count as read.
    fn admit(&mut self, session: SessionId, id: ConversationId, members: BTreeSet<AccountId>, output: &mut Output) {
        let (joined_id, changed) = (self.messages.take_id(), self.stamp());
        let group = self.groups.get_mut(&id).expect("the group was found");
        for member in &members {
            group.members.insert(*member);
            let account = self.accounts.get_mut(*member).expect("the account was found");
            account.seats.insert(id, Seat { joined_id, read_id: joined_id, changed, ..Seat::default() });
            let sessions = account.sessions.iter().copied().filter(|other| *other != session);
            push(output, sessions, || Event::ConversationChanged(ConversationChanged { conversation: id }));
        }
    }

    pub(crate) fn names(&self, accounts: &BTreeSet<AccountId>) -> Vec<String> {
        let accounts = accounts.iter().filter_map(|id| self.accounts.get(*id));
        accounts.map(|account| account.identity.name.to_string()).collect()
    }

    /// Posts a system message in group `id` that describes a change made by the caller. If the chat is full, the
    /// notice is skipped, so that the change itself still succeeds.
    pub(crate) fn add_notice(
        &mut self,
        context: &Context,
        id: ConversationId,
        change: GroupChange,
        accounts: Vec<String>,
        output: &mut Output,
    ) {
        let from = self.logins.get(context.session).expect("who changes a group is logged in").clone();
        let name = match change {
            GroupChange::Renamed => self.groups[&id].name.to_string(),
            _ => String::new(),
        };
        let mut message = StoredMessage::new(&from, id, in_words(change, &accounts, &name), context.time_us);
        message.extras.notice = Some(GroupNotice { change: change.into(), accounts, name });
        if let Ok(notice) = self.store(&message) {
            self.push_updated(context.session, notice, &message, output);
        }
    }

    pub(crate) fn rename_group(
        &mut self,
        context: &Context,
        rename: &RenameGroup,
        output: &mut Output,
    ) -> Result<(), Refusal> {
        let session = context.session;
        self.own_group(session, rename.conversation)?;
        check_group_name(&rename.name)?;
        self.note_group_changed(rename.conversation, output).name = rename.name.as_str().into();
        self.add_notice(context, rename.conversation, GroupChange::Renamed, Vec::new(), output);
        self.reply_conversation(session, rename.conversation, output)
    }

    pub(crate) fn leave_group(
        &mut self,
        context: &Context,
        leave: &LeaveGroup,
        output: &mut Output,
    ) -> Result<(), Refusal> {
        let is_last = self.own_group(context.session, leave.conversation)?.members.len() == 1;
        let own = self.own(context.session)?.identity.id;
        if !is_last {
            self.add_notice(context, leave.conversation, GroupChange::Left, Vec::new(), output);
        }
        self.remove_member(context, leave.conversation, own, output);
        reply(output, chat_response::Result::Done(Done {}));
        Ok(())
    }

    /// Removes a member. The group gets a new topic, so that the member's old subscription is useless. A group without
    /// members is deleted.
    pub(crate) fn remove_member(
        &mut self,
        context: &Context,
        id: ConversationId,
        member: AccountId,
        output: &mut Output,
    ) {
        let group = self.replace_topic(context, id, output);
        group.members.remove(&member);
        if group.members.is_empty() {
            self.groups.remove(&id);
            self.cleaner.start(self.messages.next_id, None);
        } else if group.admins.remove(&member) && group.admins.is_empty() {
            self.appoint_successor(id);
        }
        self.remove_seat(member, id);
    }

    pub(crate) fn list_members(
        &self,
        session: SessionId,
        list: &ListMembers,
        output: &mut Output,
    ) -> Result<(), Refusal> {
        let group = self.own_group(session, list.conversation)?;
        let [mut accounts, mut admins] = [&group.members, &group.admins].map(|members| self.names(members));
        accounts.sort_unstable();
        admins.sort_unstable();
        reply(output, chat_response::Result::Accounts(Accounts { accounts, admins, ..Accounts::default() }));
        Ok(())
    }

    pub(crate) fn reply_conversation(
        &self,
        session: SessionId,
        id: ConversationId,
        output: &mut Output,
    ) -> Result<(), Refusal> {
        let conversation = self.conversation(session, id)?;
        reply(output, chat_response::Result::Conversation(conversation));
        Ok(())
    }
}

/// Describes a change in English, for clients that don't know notices.
fn in_words(change: GroupChange, accounts: &[String], name: &str) -> String {
    let accounts = accounts.join(", ");
    match change {
        GroupChange::Created if accounts.is_empty() => "created the group".to_owned(),
        GroupChange::Created => format!("created the group, and added {accounts}"),
        GroupChange::Removed => format!("removed {accounts}"),
        GroupChange::Left => "left the group".to_owned(),
        GroupChange::Renamed => format!("renamed the group to {name}"),
        GroupChange::Appointed => format!("made {accounts} an admin"),
        GroupChange::Dismissed => format!("dismissed {accounts} as an admin"),
        GroupChange::Added | GroupChange::Unspecified => format!("added {accounts}"),
    }
}
