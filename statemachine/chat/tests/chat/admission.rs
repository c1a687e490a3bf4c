//! Tests invitations and blocked accounts.

use chat_module::Chat;
use replicator_proto::chat::v1::{
    AddDevice, Block, ChatErrorCode as Code, ListBlocked, RegisterInvited, SetInvitation, chat_push::Event, chat_query,
    chat_request::Action, chat_response::Result as Answer,
};
use statemachine::SessionId;

use crate::world::{World, events, key, login, post, register, send, texts, topic_events};

const CODE: &str = "01234-56789-ABCDE-FGHJK";

pub(crate) fn invitation(uses: u32, valid_s: u32) -> Action {
    Action::SetInvitation(SetInvitation { code: CODE.to_owned(), uses, valid_s })
}

pub(crate) fn block(account: &str, is_blocked: bool) -> Action {
    Action::Block(Block { account: account.to_owned(), is_blocked })
}

fn invited(name: &str, code: &str) -> Action {
    let Action::Register(register) = register(name) else { unreachable!() };
    Action::RegisterInvited(RegisterInvited { register: Some(register), code: code.to_owned() })
}

impl World {
    fn operator(&mut self) -> SessionId {
        let session = self.connect();
        self.harness.set_user(session, Some("operator"));
        session
    }

    /// Sends a request as an operator of the cluster. It must succeed.
    pub(crate) fn operate(&mut self, action: Action) {
        let operator = self.operator();
        self.ask(operator, action);
    }
}

#[test]
fn only_callers_whom_an_operator_has_admitted_register_by_default() {
    let mut world = World::new();
    let guest = world.connect();
    for stranger in [None, Some("login:operator"), Some("openid:https://id.example#certificate:")] {
        world.harness.set_user(guest, stranger);
        assert_eq!(world.refused(guest, register("mal")), Code::InvitationNeeded);
        assert_eq!(world.refused(guest, invited("mal", CODE)), Code::InvitationNeeded);
    }
    world.operate(invitation(1, 60));
    world.ask(guest, invited("ada", CODE));
    for (name, user) in [("bob", "operator"), ("eve", "certificate:team#eve")] {
        world.harness.set_user(guest, Some(user));
        world.ask(guest, register(name));
    }
}

#[test]
fn invitation_admits_as_many_accounts_as_it_says() {
    let (mut world, [ada]) = World::of(["ada"]);
    world.set(&[("registration", "invited")]).unwrap();
    assert_eq!(world.refused(ada, invitation(2, 60)), Code::Invalid, "ada is no operator of the cluster");
    world.operate(invitation(2, 60));
    let mut world = world.swap::<Chat>();
    let guest = world.connect();
    for uninvited in [register("bob"), invited("bob", ""), invited("bob", &CODE[1..])] {
        assert_eq!(world.refused(guest, uninvited), Code::InvitationNeeded);
    }
    assert_eq!(world.refused(guest, invited("ada", CODE)), Code::AccountExists, "this doesn't use the code up");
    world.ask(guest, invited("bob", CODE));
    world.ask(guest, invited("eve", " ol234 56789 abcde fghjk\n"));
    assert_eq!(world.refused(guest, invited("mal", CODE)), Code::InvitationNeeded);
    world.set(&[("registration", "open")]).unwrap();
    world.harness.set_user(guest, None);
    world.ask(guest, register("mal"));
}

#[test]
fn invitation_expires_and_can_be_withdrawn() {
    let mut world = World::with_config("registration=invited");
    let guest = world.connect();
    world.operate(invitation(5, 60));
    world.harness.advance(60_000_000);
    assert_eq!(world.refused(guest, invited("bob", CODE)), Code::InvitationNeeded);
    world.operate(invitation(5, 60));
    world.operate(invitation(0, 0));
    assert_eq!(world.refused(guest, invited("bob", CODE)), Code::InvitationNeeded);
}

#[test]
fn blocked_account_gets_nothing_until_it_is_unblocked() {
    let (mut world, [ada, mal]) = World::of(["ada", "mal"]);
    let public_key = key("phone").verifying_key().to_bytes().to_vec();
    world.ask(mal, Action::AddDevice(AddDevice { public_key, name: "phone".to_owned() }));
    let group = world.group(ada, &["mal"]);
    assert_eq!(world.refused(mal, block("ada", true)), Code::Invalid);
    let operator = world.operator();
    let outcome = world.outcome(operator, block("Mal", true));
    assert!(matches!(events(&outcome, mal)[..], [Event::LoggedOut(_)]));
    assert_eq!(topic_events(&world.outcome(ada, post(group.id, "now alone", 0)), &group.topic), []);

    let mut world = world.swap::<Chat>();
    assert_eq!(world.refused(mal, send("ada", "spam")), Code::NotLoggedIn);
    assert_eq!(world.refused(mal, login(mal, "mal", "mal")), Code::Blocked);
    assert_eq!(world.refused(mal, login(mal, "mal", "eve")), Code::WrongPassword, "strangers learn nothing");
    let operator = world.operator();
    let [listed, hidden] =
        [operator, ada].map(|session| world.query(session, chat_query::Action::ListBlocked(ListBlocked {})));
    assert!(matches!((&listed, hidden), (Answer::Accounts(list), Answer::Error(_)) if list.accounts == ["mal"]));

    world.operate(block("mal", false));
    world.ask(mal, login(mal, "mal", "mal"));
    assert_eq!(texts(&world.history(mal, group.id)).last(), Some(&"now alone"));
    let details = world.query(mal, chat_query::Action::GetAccount(Default::default()));
    assert!(matches!(&details, Answer::AccountDetails(it) if it.logins.iter().all(|login| login.device.is_empty())));
}

#[test]
fn version_1_keeps_invitations_and_blocks() {
    let (mut world, [mal]) = World::of(["mal"]);
    world.set(&[("registration", "invited")]).unwrap();
    world.operate(block("mal", true));
    let mut world = world.swap::<chat_v1_module::Chat>();
    assert_eq!(world.refused(mal, login(mal, "mal", "mal")), Code::Blocked);
    assert_eq!(world.refused(mal, crate::world::register("bob")), Code::InvitationNeeded);
}
