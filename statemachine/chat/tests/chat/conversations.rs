//! Tests conversations of two accounts: messages of both sides, unread counts, history and search.

use replicator_proto::chat::v1::{
    ChatErrorCode as Code, DeleteAccount, ListHistory, Messages, Quote, ReadUpTo, Unsend, Unsent, chat_push::Event,
    chat_query, chat_request::Action, chat_response::Result as Answer,
};
use statemachine::SessionId;

use crate::world::{World, edit, events, messages, post, react, sent, texts};

fn read_up_to(conversation: u64, message_id: u64) -> Action {
    Action::ReadUpTo(ReadUpTo { conversation, message_id })
}

fn unsend(message_id: u64) -> Action {
    Action::Unsend(Unsend { message_id })
}

fn list(world: &mut World, session: SessionId, list: ListHistory) -> Messages {
    messages(world.query(session, chat_query::Action::ListHistory(list)))
}

/// Returns each conversation's id and number of unread messages, the latest conversation first.
fn unread(world: &mut World, session: SessionId) -> Vec<(u64, u32)> {
    world.conversations(session).iter().map(|conversation| (conversation.id, conversation.unread)).collect()
}

#[test]
fn both_sides_see_all_messages_on_all_devices() {
    let (mut world, [ada, bob]) = World::of(["ada", "bob"]);
    let phone = world.another_session("ada");
    let outcome = world.outcome(ada, post(0, "to nobody", 0));
    assert!(matches!(crate::world::read(&outcome), Answer::Error(error) if error.code() == Code::NoSuchAccount));
    world.send(ada, "bob", "hi");
    let outcome = world.outcome(bob, post(1, "hello", 1));
    assert_eq!(sent(&outcome), (2, 2));
    for (session, peer) in [(ada, 2), (phone, 2), (bob, 1)] {
        let history = world.history(session, peer);
        assert_eq!(texts(&history), ["hi", "hello"]);
        assert!(history.iter().all(|message| message.conversation == peer));
        let quote = Quote { message_id: 1, from: "ada".to_owned(), text: "hi".to_owned() };
        assert_eq!(history[1].reply_to, Some(quote));
    }
    assert_eq!(world.refused(ada, post(9, "hi", 0)), Code::NoSuchConversation);
    assert_eq!(world.refused(ada, post(2, "hi", 9)), Code::NoSuchMessage);
    assert_eq!(texts(&world.mailbox(ada)), ["hello"], "mailboxes have only received messages");
}

#[test]
fn other_sessions_of_the_sender_get_what_it_does() {
    let (mut world, [ada, bob]) = World::of(["ada", "bob"]);
    let phone = world.another_session("ada");
    let outcome = world.outcome(ada, post(0, "", 0));
    assert_eq!(outcome.pushes, []);
    let id = world.send(bob, "ada", "hi");
    for action in [post(2, "hello", 0), react(id, "ok"), edit("", id + 1, "hello!")] {
        let outcome = world.outcome(ada, action);
        assert_eq!(events(&outcome, ada), []);
        let pushed = events(&outcome, phone);
        assert!(matches!(&pushed[..], [Event::Updated(message)] if message.conversation == 2), "{pushed:?}");
    }
}

#[test]
fn sending_marks_no_message_as_read() {
    let (mut world, [ada, bob]) = World::of(["ada", "bob"]);
    for _ in 0..3 {
        world.send(ada, "bob", "hi");
    }
    assert_eq!(unread(&mut world, bob), [(1, 3)]);
    world.ask(bob, post(1, "yes?", 0));
    assert_eq!(unread(&mut world, bob), [(1, 3)]);
    assert_eq!(unread(&mut world, ada), [(2, 1)]);
}

#[test]
fn read_messages_count_down_to_none() {
    let (mut world, [ada, bob]) = World::of(["ada", "bob"]);
    let ids: Vec<u64> = (0..120).map(|i| world.send(ada, "bob", &i.to_string())).collect();
    assert_eq!(unread(&mut world, bob), [(1, 120)]);
    for (up_to, left) in [(ids[29], 90), (ids[0], 90), (ids[118], 1), (u64::MAX, 0)] {
        let Answer::Conversation(conversation) = world.ask(bob, read_up_to(1, up_to)) else {
            panic!("no conversation")
        };
        assert_eq!(conversation.unread, left);
    }
    assert_eq!(world.read_next(bob, 10).messages, [], "they are read in the mailbox, too");
    assert_eq!(world.refused(bob, read_up_to(9, 1)), Code::NoSuchConversation);
}

#[test]
fn conversations_are_listed_by_their_newest_message() {
    let (mut world, [ada, ..]) = World::of(["ada", "bob", "eve"]);
    world.send(ada, "bob", "1");
    world.send(ada, "eve", "2");
    assert_eq!(unread(&mut world, ada), [(3, 0), (2, 0)]);
    world.send(ada, "bob", "3");
    let conversations = world.conversations(ada);
    assert_eq!(conversations.iter().map(|found| found.name.as_str()).collect::<Vec<_>>(), ["bob", "eve"]);
    assert_eq!(conversations[0].last.as_ref().unwrap().text, "3");
}

#[test]
fn history_has_no_gaps_or_repetitions() {
    let (mut world, [ada, bob]) = World::of(["ada", "bob"]);
    let all: Vec<String> = (0..25).map(|i| i.to_string()).collect();
    for (i, text) in all.iter().enumerate() {
        world.send(if i % 3 == 0 { ada } else { bob }, if i % 3 == 0 { "bob" } else { "ada" }, text);
    }
    for page_size in [1, 4, 24, 25, 26] {
        let (mut back, mut before_id) = (Vec::new(), 0);
        loop {
            let page =
                list(&mut world, ada, ListHistory { conversation: 2, before_id, page_size, ..Default::default() });
            back.splice(0..0, page.messages.iter().map(|message| message.text.clone()));
            before_id = page.next_id;
            if !page.more {
                break;
            }
        }
        assert_eq!(back, all);
    }
    let page = list(&mut world, ada, ListHistory { conversation: 2, after_id: 22, page_size: 2, ..Default::default() });
    assert_eq!((texts(&page.messages), page.more, page.next_id), (vec!["22", "23"], true, 24));
    let none = ListHistory { conversation: 2, after_id: 9, before_id: 3, ..Default::default() };
    assert_eq!(list(&mut world, ada, none).messages, []);
}

#[test]
fn search_finds_upper_and_lower_case_page_by_page() {
    let (mut world, [ada, ..]) = World::of(["ada", "bob"]);
    let long = "x".repeat(10_000);
    world.send(ada, "bob", "Grüße aus ÖSTERREICH");
    for _ in 0..40 {
        world.send(ada, "bob", &long);
    }
    let (mut found, mut pages, mut before_id) = (Vec::new(), 0, 0);
    loop {
        let search = "österreich".to_owned();
        let page = list(&mut world, ada, ListHistory { conversation: 2, before_id, search, ..Default::default() });
        found.extend(page.messages);
        pages += 1;
        before_id = page.next_id;
        if !page.more {
            break;
        }
    }
    assert_eq!((texts(&found), pages), (vec!["Grüße aus ÖSTERREICH"], 2));
}

#[test]
fn unsent_message_is_gone_for_both() {
    let (mut world, [ada, bob]) = World::of(["ada", "bob"]);
    let id = world.send(ada, "bob", "oops");
    world.ask(bob, post(1, "what?", id));
    assert_eq!(world.refused(bob, unsend(id)), Code::NoSuchMessage);
    let outcome = world.outcome(ada, unsend(id));
    assert_eq!(events(&outcome, bob), [Event::Unsent(Unsent { conversation: 1, message_id: id })]);
    for (session, peer) in [(ada, 2), (bob, 1)] {
        let history = world.history(session, peer);
        assert_eq!(texts(&history), ["what?"]);
        assert_eq!(history[0].reply_to, Some(Quote { message_id: id, ..Quote::default() }));
    }
    assert_eq!(world.mailbox(bob), []);
}

#[test]
fn conversation_with_a_deleted_account_stays_and_its_name_is_free() {
    let (mut world, [ada, bob]) = World::of(["ada", "bob"]);
    world.send(ada, "bob", "hi");
    world.send(bob, "ada", "bye");
    world.ask(bob, Action::DeleteAccount(DeleteAccount {}));
    world.newcomer("bob");
    let [conversation] = &world.conversations(ada)[..] else { panic!("there is one") };
    assert_eq!((conversation.name.as_str(), conversation.is_deleted), ("bob", true));
    assert_eq!(texts(&world.history(ada, 2)), ["hi", "bye"]);
    assert_eq!(world.refused(ada, post(2, "still there?", 0)), Code::NoSuchAccount);
}

#[test]
fn long_conversation_drops_its_oldest_messages() {
    let mut world = World::with_config("max_conversation_messages=3");
    let (ada, _) = (world.newcomer("ada"), world.newcomer("bob"));
    for text in ["1", "2", "3", "4", "5"] {
        world.send(ada, "bob", text);
    }
    assert_eq!(texts(&world.history(ada, 2)), ["3", "4", "5"]);
}
