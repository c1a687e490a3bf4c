//! Tests changes of the password, recovery codes, and logins with a device's key.

use std::time::Duration;

use ed25519_dalek::Signer as _;
use replicator_proto::chat::v1::{
    AccountDetails, AddDevice, ChangePassword, ChatErrorCode as Code, ConversationChanged, DeleteAccount, DeviceLogin,
    EndLogin, GetAccount, LoggedOut, MarkRead, Mute, ReadNext, ReadUpTo, SetRecoveryKey, chat_push::Event, chat_query,
    chat_request::Action, chat_response::Result as Answer,
};
use statemachine::SessionId;

use crate::world::{World, events, key, login, post, recovery_code, send, topic_events};

const DAY: Duration = Duration::from_secs(24 * 3_600);

fn public_key(name: &str) -> Vec<u8> {
    key(name).verifying_key().to_bytes().to_vec()
}

fn add_device(name: &str) -> Action {
    Action::AddDevice(AddDevice { public_key: public_key(name), name: name.to_owned() })
}

fn device_login(session: SessionId, login_id: u64, signer: &str) -> Action {
    let Action::Login(signed) = login(session, "ada", signer) else { unreachable!() };
    Action::DeviceLogin(DeviceLogin { account: signed.account, login_id, signature: signed.signature })
}

/// Creates a request that changes ada's password to `new`, signed with the key of `signer`.
fn change_password(session: SessionId, new: &str, signer: &str) -> Action {
    let message = [b"chat.v1 password\0", &session.0[..], &public_key(new), b"ada"].concat();
    let signature = key(signer).sign(&message).to_bytes().to_vec();
    Action::ChangePassword(ChangePassword { account: "ada".to_owned(), public_key: public_key(new), signature })
}

fn account(world: &mut World, session: SessionId) -> AccountDetails {
    match world.query(session, chat_query::Action::GetAccount(GetAccount {})) {
        Answer::AccountDetails(details) => details,
        answer => panic!("{answer:?}"),
    }
}

/// Logs ada in with a new session and adds a device key. Returns the session and the login's id.
fn device(world: &mut World, name: &str) -> (SessionId, u64) {
    let session = world.another_session("ada");
    match world.ask(session, add_device(name)) {
        Answer::DeviceAdded(added) => (session, added.login_id),
        answer => panic!("{answer:?}"),
    }
}

#[test]
fn device_logs_in_without_the_password_until_its_login_ends() {
    let (mut world, [ada]) = World::of(["ada"]);
    let (phone, id) = device(&mut world, "phone");
    assert_eq!(world.refused(phone, add_device("again")), Code::Invalid);
    let _ = world.harness.disconnect(phone);
    let phone = world.connect();
    assert_eq!(world.refused(phone, device_login(phone, id, "ada")), Code::WrongPassword);
    assert_eq!(world.refused(phone, device_login(phone, id + 9, "phone")), Code::WrongPassword);
    world.ask(phone, device_login(phone, id, "phone"));

    let logins = account(&mut world, phone).logins;
    let shown: Vec<_> = logins.iter().map(|login| (login.device.as_str(), login.sessions, login.is_this)).collect();
    assert_eq!(shown, [("phone", 1, true), ("", 1, false)]);

    let outcome = world.outcome(ada, Action::EndLogin(EndLogin { login_id: id }));
    assert_eq!(events(&outcome, phone), [Event::LoggedOut(LoggedOut {})]);
    assert_eq!(world.refused(phone, device_login(phone, id, "phone")), Code::WrongPassword);
    world.ask(ada, Action::EndLogin(EndLogin { login_id: logins[1].id }));
    assert_eq!(world.refused(ada, send("ada", "hi")), Code::NotLoggedIn, "a session without a key can be ended, too");
}

#[test]
fn device_key_expires_when_it_was_unused_for_a_month() {
    let (mut world, [_]) = World::of(["ada"]);
    let (mut phone, id) = device(&mut world, "phone");
    for (days, expected) in [(29, true), (29, true), (31, false)] {
        let _ = world.harness.disconnect(phone);
        world.harness.advance((DAY * days).as_micros() as i64);
        phone = world.connect();
        let answer = world.answer(phone, device_login(phone, id, "phone"));
        assert_eq!(matches!(answer, Answer::LoggedIn(_)), expected, "{answer:?}");
    }
}

#[test]
fn message_read_on_one_device_is_read_on_all() {
    let (mut world, [_, bob]) = World::of(["ada", "bob"]);
    let [(phone, _), (laptop, _)] = ["phone", "laptop"].map(|name| device(&mut world, name));
    let ids: Vec<u64> = (0..4).map(|_| world.send(bob, "ada", "hi")).collect();
    let changed = [Event::ConversationChanged(ConversationChanged { conversation: 2 })];
    let read_up_to = Action::ReadUpTo(ReadUpTo { conversation: 2, message_id: ids[1] });
    // `MarkRead` marks single messages.
    let mark_read = Action::MarkRead(MarkRead { message_ids: vec![ids[2]] });
    for (action, left) in [(read_up_to, 2), (mark_read, 1), (Action::ReadNext(ReadNext { limit: 9 }), 0)] {
        let outcome = world.outcome(phone, action.clone());
        assert_eq!((events(&outcome, phone), events(&outcome, laptop)), (vec![], changed.to_vec()));
        assert_eq!(world.conversations(laptop)[0].unread, left);
        assert_eq!(world.outcome(phone, action).pushes, [], "nothing changes the second time");
    }
}

#[test]
fn muted_conversation_is_muted_on_all_devices() {
    let (mut world, [ada, bob]) = World::of(["ada", "bob"]);
    let (phone, _) = device(&mut world, "phone");
    world.send(bob, "ada", "hi");
    for is_muted in [true, false] {
        let outcome = world.outcome(ada, Action::Mute(Mute { conversation: 2, is_muted }));
        assert_eq!(events(&outcome, phone).len(), 1);
        assert_eq!(world.conversations(phone)[0].is_muted, is_muted);
    }
    assert_eq!(world.refused(ada, Action::Mute(Mute { conversation: 9, is_muted: true })), Code::NoSuchConversation);
}

#[test]
fn operator_issues_a_recovery_code_for_somebody_else() {
    let mut world = World::new();
    let [ada, eve] = ["ada", "eve"].map(|name| world.newcomer(name));
    world.set(&[("operators", "eve")]).unwrap();
    let issue = |session: SessionId, signer: &str| {
        let message = [b"chat.v1 recovery\0", &session.0[..], &public_key("code"), b"ada"].concat();
        let signature = key(signer).sign(&message).to_bytes().to_vec();
        Action::SetRecoveryKey(SetRecoveryKey { public_key: public_key("code"), signature, account: "ada".to_owned() })
    };
    assert_eq!(world.refused(ada, issue(ada, "ada")), Code::Invalid, "ada is no operator");
    assert_eq!(world.refused(eve, issue(eve, "ada")), Code::WrongPassword);
    world.ask(eve, issue(eve, "eve"));
    assert!(account(&mut world, ada).has_recovery_key && !account(&mut world, eve).has_recovery_key);
    let forgetful = world.connect();
    world.ask(forgetful, change_password(forgetful, "new", "code"));
    assert_eq!(world.refused(forgetful, change_password(forgetful, "newer", "code")), Code::WrongPassword, "used up");
}

#[test]
fn password_is_changed_with_the_old_one_or_the_recovery_code() {
    let (mut world, [ada]) = World::of(["ada"]);
    let (_, id) = device(&mut world, "phone");
    let stranger = world.connect();
    assert_eq!(world.refused(ada, change_password(stranger, "new", "ada")), Code::WrongPassword);
    assert_eq!(world.refused(stranger, change_password(stranger, "new", "eve")), Code::WrongPassword);
    world.ask(ada, change_password(ada, "new", "ada"));
    assert_eq!(world.refused(stranger, login(stranger, "ada", "ada")), Code::WrongPassword);
    world.ask(stranger, login(stranger, "ada", "new"));

    let set = |signer: &str| {
        let message = [b"chat.v1 recovery\0", &ada.0[..], &public_key("code"), b"ada"].concat();
        let signature = key(signer).sign(&message).to_bytes().to_vec();
        Action::SetRecoveryKey(SetRecoveryKey { public_key: public_key("code"), signature, account: String::new() })
    };
    assert_eq!(world.refused(ada, set("ada")), Code::WrongPassword);
    world.ask(ada, set("new"));
    assert!(account(&mut world, ada).has_recovery_key);

    let forgetful = world.connect();
    let outcome = world.outcome(forgetful, change_password(forgetful, "newer", "code"));
    assert_eq!(events(&outcome, ada), [Event::LoggedOut(LoggedOut {})]);
    world.ask(forgetful, login(forgetful, "ada", "newer"));
    assert_eq!(account(&mut world, forgetful).logins.len(), 1);
    let session = world.connect();
    assert_eq!(world.refused(session, device_login(session, id, "phone")), Code::WrongPassword);
}

/// Creates ada with a phone, in a group with bob. After `end`, the phone must get nothing by its session, its key or the
/// group's topic.
#[track_caller]
fn assert_shuts_the_phone_out(end: impl FnOnce(&mut World, SessionId, u64)) {
    let (mut world, [ada, bob]) = World::of(["ada", "bob"]);
    let (phone, id) = device(&mut world, "phone");
    let group = world.group(bob, &["ada"]);
    world = world.swap();
    end(&mut world, ada, id);
    let bob = world.another_session("bob");
    assert!(matches!(world.query(phone, chat_query::Action::GetAccount(GetAccount {})), Answer::Error(_)));
    let phone = world.connect();
    assert_eq!(world.refused(phone, device_login(phone, id, "phone")), Code::WrongPassword);
    let outcome = world.outcome(bob, post(group.id, "the new door code", 0));
    assert_eq!(topic_events(&outcome, &group.topic), []);
    assert_eq!(topic_events(&outcome, &world.conversations(bob)[0].topic).len(), 1);
}

#[test]
fn ended_login_gets_no_more_messages() {
    assert_shuts_the_phone_out(|world, ada, login_id| {
        world.ask(ada, Action::EndLogin(EndLogin { login_id }));
        assert_eq!(world.refused(ada, Action::EndLogin(EndLogin { login_id })), Code::NoSuchLogin);
    });
}

#[test]
fn new_password_ends_the_other_logins_and_the_recovery_code() {
    assert_shuts_the_phone_out(|world, ada, _| {
        world.ask(ada, recovery_code(ada, "ada", ""));
        world.ask(ada, change_password(ada, "new", "ada"));
        assert_eq!(world.refused(ada, change_password(ada, "newer", "code")), Code::WrongPassword);
    });
}

#[test]
fn restore_ends_all_logins_and_device_keys() {
    assert_shuts_the_phone_out(|world, _, _| world.harness.recover());
}

#[test]
fn code_of_an_operator_ends_with_the_operators_role_or_password() {
    let ends: [fn(&mut World, SessionId); 4] = [
        |world, _| drop(world.set(&[("operators", "bob")])),
        |world, _| world.operate(crate::admission::block("ada", true)),
        |world, ada| drop(world.ask(ada, Action::DeleteAccount(DeleteAccount {}))),
        |world, ada| drop(world.ask(ada, change_password(ada, "new", "ada"))),
    ];
    for end in ends {
        let (mut world, [ada, bob, eve]) = World::of(["ada", "bob", "eve"]);
        world.set(&[("operators", "ada,bob")]).unwrap();
        world.ask(bob, recovery_code(bob, "bob", ""));
        world.ask(ada, recovery_code(ada, "ada", "eve"));
        let mut world = world.swap();
        assert!(account(&mut world, eve).has_recovery_key);
        end(&mut world, ada);
        assert_eq!([eve, bob].map(|session| account(&mut world, session).has_recovery_key), [false, true]);
    }
}

#[test]
fn blocked_account_cannot_change_its_password() {
    let (mut world, [ada]) = World::of(["ada"]);
    world.operate(crate::admission::block("ada", true));
    assert_eq!(world.refused(ada, change_password(ada, "new", "ada")), Code::Blocked);
}
