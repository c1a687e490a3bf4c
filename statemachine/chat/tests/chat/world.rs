//! A chat server for tests, and helpers for its clients.

use chat_module::Chat;
use ed25519_dalek::{Signer, SigningKey};
use prost::Message as _;
use replicator_proto::chat::v1::{
    ChangeSettings, ChatErrorCode, ChatPush, ChatQuery, ChatRequest, ChatResponse, Conversation, CreateGroup, Edit,
    ListConversations, ListHistory, ListMessages, Login, Message, Messages, Post, React, ReadNext, Register, Send,
    Sent, SetRecoveryKey, Setting, chat_push::Event, chat_query, chat_request::Action, chat_response::Result as Answer,
};
use statemachine::{
    SessionId, StateMachine,
    testing::{Harness, Outcome},
};

pub(crate) struct World<M = Chat> {
    pub(crate) harness: Harness<M>,
}

pub(crate) fn key(name: &str) -> SigningKey {
    let mut bytes = [1; 32];
    bytes[..name.len().min(32)].copy_from_slice(&name.as_bytes()[..name.len().min(32)]);
    SigningKey::from_bytes(&bytes)
}

pub(crate) fn register(name: &str) -> Action {
    let public_key = key(name).verifying_key().to_bytes().to_vec();
    Action::Register(Register { account: name.to_owned(), public_key })
}

/// Creates a request that logs `session` in as `account`, signed with the key of `signer`.
pub(crate) fn login(session: SessionId, account: &str, signer: &str) -> Action {
    let message = [b"chat.v1 login\0", &session.0[..], account.as_bytes()].concat();
    Action::Login(Login { account: account.to_owned(), signature: key(signer).sign(&message).to_bytes().to_vec() })
}

/// Creates a request that gives `account` a recovery code, signed by the caller `own`. Without `account`, the code is for
/// the caller.
pub(crate) fn recovery_code(session: SessionId, own: &str, account: &str) -> Action {
    let public_key = key("code").verifying_key().to_bytes().to_vec();
    let whose = if account.is_empty() { own } else { account };
    let message = [b"chat.v1 recovery\0", &session.0[..], &public_key, whose.as_bytes()].concat();
    let signature = key(own).sign(&message).to_bytes().to_vec();
    Action::SetRecoveryKey(SetRecoveryKey { public_key, signature, account: account.to_owned() })
}

pub(crate) fn send(to: &str, text: &str) -> Action {
    Action::Send(Send { to: to.to_owned(), text: text.to_owned() })
}

pub(crate) fn react(message_id: u64, reaction: &str) -> Action {
    Action::React(React { message_id, reaction: reaction.to_owned() })
}

pub(crate) fn edit(to: &str, message_id: u64, text: &str) -> Action {
    Action::Edit(Edit { to: to.to_owned(), message_id, text: text.to_owned() })
}

/// Creates a request that sends a message to a conversation, as a reply if `reply_to` isn't 0.
pub(crate) fn post(conversation: u64, text: &str, reply_to: u64) -> Action {
    Action::Post(Post { conversation, text: text.to_owned(), reply_to, ..Post::default() })
}

/// Returns the id of the message that a request has sent, and to how many sessions it was pushed.
#[track_caller]
pub(crate) fn sent(outcome: &Outcome) -> (u64, u32) {
    match read(outcome) {
        Answer::Sent(Sent { message_id, pushed_to, .. }) => (message_id, pushed_to),
        answer => panic!("{answer:?}"),
    }
}

/// Returns the events that a request has pushed to a topic.
pub(crate) fn topic_events(outcome: &Outcome, topic: &str) -> Vec<Event> {
    let pushes = outcome.pushes.iter().filter(|push| push.is_to_topic(topic));
    pushes.map(|push| event(&push.payload)).collect()
}

/// Returns the events that a request has pushed to a session.
pub(crate) fn events(outcome: &Outcome, session: SessionId) -> Vec<Event> {
    outcome.pushed_to(session).map(event).collect()
}

fn event(payload: &[u8]) -> Event {
    ChatPush::decode(payload).expect("a push is a ChatPush").event.expect("a push has an event")
}

impl World {
    pub(crate) fn new() -> Self {
        Self::with_config("")
    }

    pub(crate) fn with_config(config: &str) -> Self {
        Self { harness: Harness::new(config.as_bytes()).expect("the configuration is right") }
    }

    /// Changes settings as an operator of the cluster, and returns all settings, or why that was refused.
    pub(crate) fn set(&mut self, settings: &[(&str, &str)]) -> Result<Vec<Setting>, String> {
        let operator = self.connect();
        self.harness.set_user(operator, Some("operator"));
        let settings = settings.iter().map(|(key, value)| Setting {
            key: (*key).to_owned(),
            value: (*value).to_owned(),
            used: None,
        });
        let change = ChangeSettings { settings: settings.collect() };
        let answer = self.answer(operator, Action::ChangeSettings(change));
        let _ = self.harness.disconnect(operator);
        match answer {
            Answer::Settings(now) => Ok(now.settings),
            Answer::Error(error) => Err(error.message),
            answer => panic!("{answer:?}"),
        }
    }

    /// Creates a server with an account for each name, and a session that is logged in to it.
    pub(crate) fn of<const N: usize>(names: [&str; N]) -> (Self, [SessionId; N]) {
        Self::running(names)
    }
}

impl<M: StateMachine> World<M> {
    /// Like [`World::of`], but for any version of the module.
    pub(crate) fn running<const N: usize>(names: [&str; N]) -> (Self, [SessionId; N]) {
        let mut world = Self { harness: Harness::new(b"").expect("no configuration is a right one") };
        let sessions = names.map(|name| world.newcomer(name));
        (world, sessions)
    }

    /// Replaces the module with another version.
    pub(crate) fn swap<N: StateMachine>(self) -> World<N> {
        World { harness: self.harness.swap(b"").expect("the other version reads this one's snapshot") }
    }

    /// Opens a session of a caller with a client certificate, who needs no invitation by default.
    pub(crate) fn connect(&mut self) -> SessionId {
        let session = self.harness.connect().session;
        self.harness.set_user(session, Some("certificate:team#laptop"));
        session
    }

    /// Registers an account, and logs a new session in.
    pub(crate) fn newcomer(&mut self, name: &str) -> SessionId {
        let session = self.connect();
        self.ask(session, register(name));
        self.ask(session, login(session, name, name));
        session
    }

    /// Logs another session in to an account.
    pub(crate) fn another_session(&mut self, name: &str) -> SessionId {
        let session = self.connect();
        self.ask(session, login(session, name, name));
        session
    }

    pub(crate) fn outcome(&mut self, session: SessionId, action: Action) -> Outcome {
        self.harness.request(session, &ChatRequest { action: Some(action) }.encode_to_vec())
    }

    pub(crate) fn answer(&mut self, session: SessionId, action: Action) -> Answer {
        read(&self.outcome(session, action))
    }

    /// Sends a request that must succeed.
    #[track_caller]
    pub(crate) fn ask(&mut self, session: SessionId, action: Action) -> Answer {
        match self.answer(session, action) {
            Answer::Error(error) => panic!("refused: {}", error.message),
            answer => answer,
        }
    }

    /// Sends a request that must be refused without any effect. Returns the reason.
    #[track_caller]
    pub(crate) fn refused(&mut self, session: SessionId, action: Action) -> ChatErrorCode {
        let before = self.harness.snapshot();
        let outcome = self.outcome(session, action);
        assert_eq!(outcome.pushes, [], "a refused request pushes nothing");
        assert_eq!(self.harness.snapshot(), before, "a refused request changes nothing");
        match read(&outcome) {
            Answer::Error(error) => {
                assert!(!error.message.is_empty());
                error.code()
            }
            answer => panic!("taken: {answer:?}"),
        }
    }

    pub(crate) fn query(&mut self, session: SessionId, action: chat_query::Action) -> Answer {
        read(&self.harness.query(session, &ChatQuery { action: Some(action) }.encode_to_vec()))
    }

    /// Sends a message, and returns its id.
    #[track_caller]
    pub(crate) fn send(&mut self, session: SessionId, to: &str, text: &str) -> u64 {
        match self.ask(session, send(to, text)) {
            Answer::Sent(Sent { message_id, .. }) => message_id,
            answer => panic!("{answer:?}"),
        }
    }

    /// Creates a group called `us`, and returns it.
    #[track_caller]
    pub(crate) fn group(&mut self, session: SessionId, members: &[&str]) -> Conversation {
        let members = members.iter().map(|name| (*name).to_owned()).collect();
        match self.ask(session, Action::CreateGroup(CreateGroup { name: "us".to_owned(), members })) {
            Answer::Conversation(conversation) => conversation,
            answer => panic!("{answer:?}"),
        }
    }

    #[track_caller]
    pub(crate) fn conversations(&mut self, session: SessionId) -> Vec<Conversation> {
        match self.query(session, chat_query::Action::ListConversations(ListConversations::default())) {
            Answer::Conversations(list) => list.conversations,
            answer => panic!("{answer:?}"),
        }
    }

    /// Returns the newest messages of a conversation.
    #[track_caller]
    pub(crate) fn history(&mut self, session: SessionId, conversation: u64) -> Vec<Message> {
        let list = ListHistory { conversation, ..ListHistory::default() };
        messages(self.query(session, chat_query::Action::ListHistory(list))).messages
    }

    #[track_caller]
    pub(crate) fn mailbox(&mut self, session: SessionId) -> Vec<Message> {
        messages(self.query(session, chat_query::Action::ListMessages(ListMessages::default()))).messages
    }

    #[track_caller]
    pub(crate) fn read_next(&mut self, session: SessionId, limit: u32) -> Messages {
        messages(self.ask(session, Action::ReadNext(ReadNext { limit })))
    }
}

pub(crate) fn read(outcome: &Outcome) -> Answer {
    let response = ChatResponse::decode(outcome.reply()).expect("a reply is a ChatResponse");
    response.result.expect("a response has a result")
}

#[track_caller]
pub(crate) fn messages(answer: Answer) -> Messages {
    match answer {
        Answer::Messages(messages) => messages,
        answer => panic!("{answer:?}"),
    }
}

pub(crate) fn texts(messages: &[Message]) -> Vec<&str> {
    messages.iter().map(|message| message.text.as_str()).collect()
}
