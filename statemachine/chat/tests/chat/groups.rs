//! Tests groups: their members, messages and topics, and when they are deleted.

use replicator_proto::chat::v1::{
    ChatErrorCode as Code, ConversationChanged, EraseAccount, GroupChange, GroupNotice, Invite, LeaveGroup,
    ListMembers, ReadUpTo, RemoveMember, RenameGroup, SetAdmin, TypingIn, Unsend, chat_push::Event, chat_query,
    chat_request::Action, chat_response::Result as Answer,
};
use statemachine::SessionId;

use crate::world::{World, edit, events, post, react, sent, texts, topic_events};

fn invite(conversation: u64, accounts: &[&str]) -> Action {
    Action::Invite(Invite { conversation, accounts: accounts.iter().map(|name| (*name).to_owned()).collect() })
}

fn leave(conversation: u64) -> Action {
    Action::LeaveGroup(LeaveGroup { conversation })
}

fn remove(conversation: u64, account: &str) -> Action {
    Action::RemoveMember(RemoveMember { conversation, account: account.to_owned() })
}

fn set_admin(conversation: u64, account: &str, is_admin: bool) -> Action {
    Action::SetAdmin(SetAdmin { conversation, account: account.to_owned(), is_admin })
}

fn admins(world: &mut World, session: SessionId, conversation: u64) -> Vec<String> {
    match world.query(session, chat_query::Action::ListMembers(ListMembers { conversation })) {
        Answer::Accounts(list) => list.admins,
        answer => panic!("{answer:?}"),
    }
}

fn members(world: &mut World, session: SessionId, conversation: u64) -> Vec<String> {
    match world.query(session, chat_query::Action::ListMembers(ListMembers { conversation })) {
        Answer::Accounts(list) => list.accounts,
        answer => panic!("{answer:?}"),
    }
}

#[test]
fn group_message_is_pushed_once_and_counted_for_each_member() {
    let (mut world, [ada, bob, eve]) = World::of(["ada", "bob", "eve"]);
    let group = world.group(ada, &["bob", "eve"]);
    assert_eq!((group.members, group.is_group, group.unread), (3, true, 0));
    let outcome = world.outcome(bob, post(group.id, "hi all", 0));
    let (id, _) = sent(&outcome);
    assert_eq!(outcome.pushes.len(), 1);
    assert!(matches!(&topic_events(&outcome, &group.topic)[..], [Event::Updated(message)] if message.text == "hi all"));
    for (session, unread) in [(ada, 1), (bob, 1), (eve, 2)] {
        assert_eq!(world.conversations(session)[0].unread, unread);
        assert_eq!(texts(&world.history(session, group.id)), ["created the group, and added bob, eve", "hi all"]);
        assert_eq!(world.mailbox(session), [], "the mailbox has direct messages only");
    }
    for session in [ada, eve] {
        world.ask(session, react(id, "ok"));
    }
    let reactions = &world.history(bob, group.id)[1].reactions;
    assert_eq!(reactions.iter().map(|reaction| reaction.from.as_str()).collect::<Vec<_>>(), ["ada", "eve"]);
    assert_eq!(world.refused(bob, react(id, "ok")), Code::NoSuchMessage, "it is bob's own");
}

#[test]
fn invited_accounts_see_earlier_messages_as_read() {
    let (mut world, [ada, bob, eve]) = World::of(["ada", "bob", "eve"]);
    let group = world.group(ada, &[]);
    world.ask(ada, post(group.id, "before", 0));
    assert_eq!(world.refused(eve, invite(group.id, &["eve"])), Code::NoSuchConversation);
    assert_eq!(world.refused(ada, invite(group.id, &["bob", "nobody"])), Code::NoSuchAccount);
    let outcome = world.outcome(ada, invite(group.id, &["bob", "ada"]));
    let changed = Event::ConversationChanged(ConversationChanged { conversation: group.id });
    assert_eq!(events(&outcome, bob), std::slice::from_ref(&changed));
    let told = topic_events(&outcome, &group.topic);
    assert!(matches!(&told[..], [first, Event::Updated(_)] if *first == changed), "{told:?}");
    let conversation = &world.conversations(bob)[0];
    assert_eq!((conversation.unread, conversation.last.as_ref().unwrap().text.as_str()), (1, "added bob"));
    assert_eq!(members(&mut world, bob, group.id), ["ada", "bob"]);
}

#[test]
fn changes_of_a_group_are_messages_that_count_only_for_new_members() {
    let (mut world, [ada, bob, eve]) = World::of(["ada", "bob", "eve"]);
    let id = world.group(ada, &["BOB"]).id;
    world.ask(bob, post(id, "hi", 0));
    world.ask(bob, invite(id, &["Eve"]));
    world.ask(ada, Action::RenameGroup(RenameGroup { conversation: id, name: "all".to_owned() }));
    assert_eq!(world.refused(ada, remove(id, "ada")), Code::NoSuchAccount, "who wants to go leaves");
    let unread = [ada, bob, eve].map(|session| world.conversations(session)[0].unread);
    assert_eq!(unread, [1, 1, 1]);
    world.ask(ada, set_admin(id, "Eve", true));
    world.ask(eve, remove(id, "bob"));
    assert_eq!((world.conversations(bob), world.refused(eve, remove(id, "bob"))), (vec![], Code::NoSuchAccount));
    world.ask(ada, set_admin(id, "eve", false));
    world.ask(ada, set_admin(id, "eve", false));
    world.ask(eve, leave(id));

    let history = world.history(ada, id);
    let notices = history.iter().filter_map(|message| Some((&message.from[..], message.notice.clone()?)));
    let notice = |change: GroupChange, accounts: &[&str], name: &str| GroupNotice {
        change: change.into(),
        accounts: accounts.iter().map(|account| (*account).to_owned()).collect(),
        name: name.to_owned(),
    };
    let expected = [
        ("ada", notice(GroupChange::Created, &["bob"], "")),
        ("bob", notice(GroupChange::Added, &["eve"], "")),
        ("ada", notice(GroupChange::Renamed, &[], "all")),
        ("ada", notice(GroupChange::Appointed, &["eve"], "")),
        ("eve", notice(GroupChange::Removed, &["bob"], "")),
        ("ada", notice(GroupChange::Dismissed, &["eve"], "")),
        ("eve", notice(GroupChange::Left, &[], "")),
    ];
    assert_eq!(notices.collect::<Vec<_>>(), expected);
    assert_eq!(world.refused(ada, edit("", history[0].id, "forged")), Code::NoSuchMessage);
    let unsend = Action::Unsend(Unsend { message_id: history[0].id });
    assert_eq!(world.refused(ada, unsend), Code::NoSuchMessage);
}

#[test]
fn only_admins_remove_members() {
    let (mut world, [ada, bob, _eve]) = World::of(["ada", "bob", "eve"]);
    let id = world.group(ada, &["bob", "eve"]).id;
    for action in [remove(id, "eve"), set_admin(id, "eve", true), set_admin(id, "ada", false)] {
        assert_eq!(world.refused(bob, action), Code::NotAdmin);
    }
    assert_eq!(world.refused(ada, set_admin(id, "ada", false)), Code::NoSuchAccount, "one admin always remains");
    world.ask(ada, set_admin(id, "bob", true));
    assert_eq!(admins(&mut world, bob, id), ["ada", "bob"]);
    world.ask(bob, set_admin(id, "ada", false));
    assert_eq!(world.refused(ada, remove(id, "eve")), Code::NotAdmin);
    world.ask(bob, remove(id, "eve"));
}

#[test]
fn first_writer_succeeds_the_last_admin() {
    let (mut world, [ada, _bob, eve]) = World::of(["ada", "bob", "eve"]);
    let [written, silent] = [(); 2].map(|()| world.group(ada, &["bob", "eve"]).id);
    world.ask(eve, post(written, "hi", 0));
    for id in [written, silent] {
        world.ask(ada, leave(id));
    }
    assert_eq!(admins(&mut world, eve, written), ["eve"]);
    assert_eq!(admins(&mut world, eve, silent), ["bob"], "nobody has written, and bob's account is the oldest");
}

#[test]
fn mentions_are_found_counted_and_read() {
    let (mut world, [ada, bob, eve]) = World::of(["ada", "bob", "eve"]);
    let id = world.group(ada, &["bob"]).id;
    for text in ["@Bob's turn, @bob", "ada@bob is an address, and @eve isn't here", "@everyone: lunch!"] {
        world.ask(ada, post(id, text, 0));
    }
    let mentions: Vec<_> = world.history(bob, id).into_iter().skip(1).map(|message| message.mentions).collect();
    assert_eq!(mentions, [vec!["bob"], vec![], vec!["everyone"]]);
    let counted = |world: &mut World, session| world.conversations(session)[0].mentions;
    assert_eq!((counted(&mut world, bob), counted(&mut world, ada)), (2, 0));
    let first = world.history(bob, id)[1].id;
    world.ask(ada, edit("", first, "eve's turn"));
    assert_eq!(counted(&mut world, bob), 1);
    world.ask(bob, Action::ReadUpTo(ReadUpTo { conversation: id, message_id: u64::MAX }));
    assert_eq!(counted(&mut world, bob), 0);
    world.send(eve, "bob", "@bob");
    assert!(world.history(bob, 3)[0].mentions.is_empty(), "it isn't a group");
}

#[test]
fn who_leaves_sees_nothing_more() {
    let (mut world, [ada, bob]) = World::of(["ada", "bob"]);
    let group = world.group(ada, &["bob"]);
    world.ask(bob, leave(group.id));
    assert_eq!(world.conversations(bob), []);
    assert_eq!(world.refused(bob, post(group.id, "still here", 0)), Code::NoSuchConversation);
    let outcome = world.outcome(ada, post(group.id, "bob has left", 0));
    assert_eq!(topic_events(&outcome, &group.topic), [], "the topic that bob knows is no longer used");
    assert_eq!(members(&mut world, ada, group.id), ["ada"]);
}

#[test]
fn messages_of_an_empty_group_are_deleted_at_ticks() {
    let mut world = World::with_config("max_stored_bytes=65536");
    let ada = world.newcomer("ada");
    let group = world.group(ada, &[]).id;
    for _ in 0..4 {
        world.ask(ada, post(group, &"x".repeat(16_000), 0));
    }
    world.ask(ada, leave(group));
    assert_eq!(world.refused(ada, crate::world::send("ada", &"x".repeat(16_000))), Code::LimitReached);
    let _ = world.harness.tick();
    world.send(ada, "ada", &"x".repeat(16_000));
}

#[test]
fn group_is_renamed_by_its_members() {
    let (mut world, [ada, bob]) = World::of(["ada", "bob"]);
    let group = world.group(ada, &[]).id;
    let rename = |name: &str| Action::RenameGroup(RenameGroup { conversation: group, name: name.to_owned() });
    assert_eq!(world.refused(bob, rename("mine")), Code::NoSuchConversation);
    assert_eq!(world.refused(ada, rename(" ")), Code::Invalid);
    world.ask(ada, rename("Release \u{1f680}"));
    assert_eq!(world.conversations(ada)[0].name, "Release \u{1f680}");
}

#[test]
fn typing_in_a_group_is_pushed_to_its_topic() {
    let (mut world, [ada, bob]) = World::of(["ada", "bob"]);
    let group = world.group(ada, &[]);
    let typing = replicator_proto::chat::v1::ChatQuery {
        action: Some(chat_query::Action::TypingIn(TypingIn { conversation: group.id })),
    };
    let typing = prost::Message::encode_to_vec(&typing);
    let outcome = world.harness.query(ada, &typing);
    assert!(matches!(&topic_events(&outcome, &group.topic)[..], [Event::Typing(notice)] if notice.from == "ada"));
    assert_eq!(world.harness.query(bob, &typing).pushes, []);
}

#[test]
fn erased_account_takes_its_messages_from_all_conversations() {
    let (mut world, [ada, bob]) = World::of(["ada", "bob"]);
    let group = world.group(ada, &["bob"]);
    world.ask(bob, post(group.id, "in the group", 0));
    world.ask(ada, post(group.id, "ada's", 0));
    world.send(bob, "ada", "to ada");
    world.ask(bob, Action::EraseAccount(EraseAccount {}));
    let _ = world.harness.tick();
    assert_eq!(texts(&world.history(ada, group.id)), ["created the group, and added bob", "ada's"]);
    assert_eq!(world.conversations(ada).len(), 1);
    assert_eq!(world.mailbox(ada), []);
}
