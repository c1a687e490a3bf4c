//! Tests the feed of changes, and which messages are unread.

use chat_module::Chat;
use prost::Message as _;
use replicator_proto::chat::v1::{
    Change, ChangeCursor, Changes, ChatPush, DeleteMessages, Invite, LeaveGroup, ListChanges, ListConversations,
    Marked, Mute, ReadMany, ReadUpTo, Received, Unsend, WhoAmI, chat_query::Action as Query, chat_request::Action,
    chat_response::Result as Answer,
};
use statemachine::{SessionId, testing::Outcome};

use crate::world::{World, edit, post, react, send, sent};

fn page(world: &mut World, session: SessionId, list: ListChanges) -> Changes {
    match world.query(session, Query::ListChanges(list)) {
        Answer::Changes(changes) => changes,
        answer => panic!("{answer:?}"),
    }
}

fn present(world: &mut World, session: SessionId) -> Option<ChangeCursor> {
    page(world, session, ListChanges::default()).next
}

/// Reads all pages of `list`, and describes each change.
fn described(world: &mut World, session: SessionId, mut list: ListChanges) -> Vec<String> {
    let describe = |change: &Change| {
        let text = change.message.as_ref().map_or("", |message| &message.text);
        format!("{:?} {} {text}{}", change.kind(), change.account, change.reaction).trim().to_owned()
    };
    let mut all = Vec::new();
    loop {
        let changes = page(world, session, list.clone());
        all.extend(changes.changes.iter().map(describe));
        list.after = changes.next;
        if !changes.more {
            assert_eq!(page(world, session, list).changes, [], "each change is listed once");
            return all;
        }
    }
}

fn unread(world: &mut World, session: SessionId) -> Vec<String> {
    described(
        world,
        session,
        ListChanges { after: Some(ChangeCursor::default()), page_size: 2, unread_only: true, received: vec![] },
    )
}

#[test]
fn changes_of_all_conversations_are_listed_in_order_with_any_page_size() {
    let (mut world, [ann, bob, eve]) = World::of(["ann", "bob", "eve"]);
    let group = world.group(ann, &["bob", "eve"]).id;
    let (old, deleted) = (world.send(ann, "bob", "old"), world.send(ann, "bob", "deleted"));
    let after = present(&mut world, bob);
    let (in_group, _) = sent(&world.outcome(ann, post(group, "hi", 0)));
    world.ask(ann, edit("", old, "older"));
    world.send(ann, "eve", "not for bob");
    world.ask(eve, react(in_group, "!"));
    world.ask(ann, Action::Unsend(Unsend { message_id: deleted }));
    world.send(bob, "ann", "own");
    world.ask(eve, Action::LeaveGroup(LeaveGroup { conversation: group }));
    world.ask(bob, Action::DeleteMessages(DeleteMessages { message_ids: vec![deleted] }));
    let expected =
        ["New ann hi", "Edited ann older", "Reacted eve hi!", "Deleted ann", "New bob own", "New eve left the group"];
    for page_size in [1, 2, 1_000] {
        let list = ListChanges { after, page_size, ..ListChanges::default() };
        assert_eq!(described(&mut world, bob, list.clone()), [&expected[..], &["Conversation"]].concat());
    }
    let all = page(&mut world, bob, ListChanges { after, ..ListChanges::default() });
    let mut listed = world.conversations(bob);
    listed.sort_by_key(|conversation| !conversation.is_group);
    assert_eq!((all.conversations, all.has_gap), (listed, false));
    let rest = ListChanges { after: all.changes[3].cursor, ..ListChanges::default() };
    assert_eq!(page(&mut world, bob, rest).changes, all.changes[4..]);
}

#[test]
fn event_of_a_new_message_names_the_previous_message_that_its_reader_has() {
    let (mut world, [ann, bob, eve]) = World::of(["ann", "bob", "eve"]);
    let (phone, group) = (world.another_session("ann"), world.group(ann, &["bob"]));
    let notice = world.history(bob, group.id)[0].id;
    let previous_ids = |outcome: &Outcome| {
        let previous_id = |payload| ChatPush::decode(payload).unwrap().previous_id;
        let to_group =
            outcome.pushes.iter().filter(|push| push.is_to_topic(&group.topic)).map(|push| &push.payload[..]);
        Vec::from_iter(to_group.chain(outcome.pushed_to(bob)).chain(outcome.pushed_to(phone)).map(previous_id))
    };
    let first = world.outcome(ann, send("bob", "one"));
    assert_eq!(previous_ids(&first), [0, 0]);
    let second = world.send(ann, "bob", "two");
    world.send(eve, "bob", "in another conversation");
    world.ask(bob, Action::DeleteMessages(DeleteMessages { message_ids: vec![second] }));
    assert_eq!(previous_ids(&world.outcome(ann, send("bob", "three"))), [sent(&first).0, second]);
    let posted = world.outcome(ann, post(group.id, "four", 0));
    assert_eq!(previous_ids(&posted), [notice]);
    assert_eq!(previous_ids(&world.outcome(ann, edit("", sent(&posted).0, "edited"))), [0]);
}

#[test]
fn only_the_last_of_the_received_messages_is_listed_again() {
    let (mut world, [ann, bob, eve]) = World::of(["ann", "bob", "eve"]);
    let after = present(&mut world, bob);
    world.send(eve, "bob", "missed");
    let [first, message_id, _] = ["one", "two", "three"].map(|text| world.send(ann, "bob", text));
    world.ask(ann, edit("", first, "edited"));
    let received = vec![Received { conversation: world.conversations(bob)[0].id, message_id }];
    let list = ListChanges { after, page_size: 1, unread_only: false, received };
    assert_eq!(
        described(&mut world, bob, list),
        ["New eve missed", "New ann two", "New ann three", "Edited ann edited"]
    );
}

#[test]
fn member_gets_no_changes_from_outside_its_membership() {
    let (mut world, [ann, bob]) = World::of(["ann", "bob"]);
    let conversation = world.group(ann, &[]).id;
    let list = ListChanges { after: present(&mut world, bob), ..ListChanges::default() };
    let (before, _) = sent(&world.outcome(ann, post(conversation, "before", 0)));
    world.ask(ann, edit("", before, "edited before"));
    world.ask(ann, Action::Invite(Invite { conversation, accounts: vec!["bob".to_owned()] }));
    assert_eq!(described(&mut world, bob, list.clone()), ["Conversation", "New ann added bob"]);
    let mut world: World<Chat> = world.swap();
    assert_eq!(described(&mut world, bob, list.clone()), ["New ann added bob"]);
    world.ask(bob, Action::LeaveGroup(LeaveGroup { conversation }));
    world.ask(ann, edit("", before, "edited afterwards"));
    assert_eq!(described(&mut world, bob, list), ["Left bob"]);
}

#[test]
fn read_marks_mutes_and_own_deletions_reach_only_the_account() {
    let (mut world, [ann, bob]) = World::of(["ann", "bob"]);
    let message_id = world.send(ann, "bob", "one");
    let conversation = world.conversations(bob)[0].id;
    let of_ann = ListChanges { after: present(&mut world, ann), ..ListChanges::default() };
    for (action, expected) in [
        (Action::ReadUpTo(ReadUpTo { conversation, message_id }), &["Conversation"][..]),
        (Action::Mute(Mute { conversation, is_muted: true }), &["Conversation"]),
        (Action::DeleteMessages(DeleteMessages { message_ids: vec![message_id] }), &["Left bob", "Deleted bob"]),
    ] {
        let list = ListChanges { after: present(&mut world, bob), ..ListChanges::default() };
        world.ask(bob, action);
        assert_eq!(described(&mut world, bob, list), expected);
    }
    assert_eq!(described(&mut world, ann, of_ann), [""; 0]);
}

#[test]
fn swap_is_reported_as_a_gap_and_loses_no_message() {
    let (mut world, [ann, bob]) = World::of(["ann", "bob"]);
    let old = world.send(ann, "bob", "old");
    let list = ListChanges { after: present(&mut world, bob), ..ListChanges::default() };
    world.ask(ann, edit("", old, "older"));
    world.send(ann, "bob", "before");
    let mut world: World<Chat> = world.swap();
    assert!(page(&mut world, bob, list.clone()).has_gap, "before the first entry after the swap");
    world.ask(ann, edit("", old, "oldest"));
    let changes = page(&mut world, bob, list.clone());
    assert!(changes.has_gap && !page(&mut world, bob, ListChanges { after: changes.next, ..list.clone() }).has_gap);
    assert_eq!(described(&mut world, bob, list), ["New ann before", "Edited ann oldest"]);
}

#[test]
fn one_request_marks_many_conversations_or_all() {
    let (mut world, [ann, bob, eve]) = World::of(["ann", "bob", "eve"]);
    let group = world.group(ann, &["bob"]).id;
    let first = world.send(ann, "bob", "one");
    world.send(ann, "bob", "two");
    let all_up_to = world.send(eve, "bob", "three");
    world.ask(ann, post(group, "four", 0));
    let conversations = [1, group, 99].map(|conversation| ReadUpTo { conversation, message_id: first }).to_vec();
    for (read, count, left) in [
        (ReadMany { conversations, all_up_to: 0 }, 2, &["New ann two", "New eve three", "New ann four"][..]),
        (ReadMany::default(), 0, &["New ann two", "New eve three", "New ann four"]),
        (ReadMany { conversations: Vec::new(), all_up_to }, 2, &["New ann four"]),
    ] {
        assert_eq!(world.ask(bob, Action::ReadMany(read)), Answer::Marked(Marked { count, more: false }));
        assert_eq!(unread(&mut world, bob), left);
    }
}

#[test]
fn message_is_unread_until_it_is_marked_and_all_counts_agree() {
    let (mut world, [ann, bob]) = World::of(["ann", "bob"]);
    let conversation = world.group(ann, &["bob"]).id;
    world.send(ann, "bob", "question");
    let (message_id, _) = sent(&world.outcome(ann, post(conversation, "first", 0)));
    world.send(bob, "ann", "sent without reading");
    for _ in 0..1_001 {
        world.ask(bob, post(conversation, "own", 0));
    }
    world.ask(ann, post(conversation, "last", 0));
    world.send(bob, "bob", "note");
    let created = "New ann created the group, and added bob";
    assert_eq!(unread(&mut world, bob), [created, "New ann question", "New ann first", "New ann last", "New bob note"]);
    world.ask(bob, Action::ReadUpTo(ReadUpTo { conversation, message_id }));
    assert_eq!(unread(&mut world, bob), ["New ann question", "New ann last", "New bob note"]);
    let counts: Vec<_> = world.conversations(bob).iter().map(|conversation| conversation.unread).collect();
    let Answer::LoggedIn(me) = world.query(bob, Query::WhoAmI(WhoAmI {})) else { panic!() };
    assert_eq!((counts, me.unread, me.unread_in_groups), (vec![1, 1, 1], 2, Some(1)));
}

#[test]
fn conversations_are_listed_by_name() {
    let (mut world, [ann, ..]) = World::of(["ann", "Zo\u{eb}", "bob"]);
    world.send(ann, "Zo\u{eb}", "hi");
    world.send(ann, "bob", "hi");
    let list = ListConversations { name: "\u{ff3a}OE\u{308}".to_owned(), ..ListConversations::default() };
    let Answer::Conversations(found) = world.query(ann, Query::ListConversations(list)) else { panic!() };
    assert_eq!(found.conversations.iter().map(|one| &one.name[..]).collect::<Vec<_>>(), ["Zo\u{eb}"]);
}
