//! Tests which messages are sent to push services, and that only the subscribed browser can read them.

use aes_gcm::{
    Aes128Gcm,
    aead::{Aead as _, KeyInit as _},
};
use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use chat_module::Chat;
use hkdf::Hkdf;
use p256::{PublicKey, SecretKey};
use replicator_proto::chat::v1::{
    AccountDetails, AddDevice, Block, ChatErrorCode as Code, EndLogin, GetAccount, Logout, Mute, ReadUpTo, SetWebPush,
    chat_query, chat_request::Action, chat_response::Result as Answer,
};
use sha2::Sha256;
use statemachine::{SessionId, testing::Fetch};

use crate::world::{World, key, post};

const SECRET: [u8; 16] = [7; 16];
/// Longer than messages wait for somebody to read them.
const LATER_US: i64 = 6_000_000;

fn browser_key() -> SecretKey {
    SecretKey::from_slice(&[5; 32]).expect("these bytes are a key")
}

pub(crate) fn subscription(endpoint: &str) -> Action {
    let public_key = browser_key().public_key().to_sec1_bytes().into();
    Action::SetWebPush(SetWebPush { endpoint: endpoint.to_owned(), public_key, auth_secret: SECRET.to_vec() })
}

/// Decrypts a notification as a browser does (RFC 8291).
fn read(fetch: &Fetch) -> String {
    let head = fetch.request.windows(2).position(|bytes| bytes == b"\n\n").expect("a request has a body");
    let body = &fetch.request[head + 2..];
    let (salt, server, text) = (&body[..16], &body[21..86], &body[86..]);
    let shared = browser_key().diffie_hellman(&PublicKey::from_sec1_bytes(server).expect("the server sends its key"));
    let info = [b"WebPush: info\0", &browser_key().public_key().to_sec1_bytes()[..], server].concat();
    let (mut input, mut key, mut nonce) = ([0; 32], [0; 16], [0; 12]);
    Hkdf::<Sha256>::new(Some(&SECRET), shared.raw_secret_bytes())
        .expand(&info, &mut input)
        .expect("a short key can be derived");
    let keys = Hkdf::<Sha256>::new(Some(salt), &input);
    keys.expand(b"Content-Encoding: aes128gcm\0", &mut key).expect("a short key can be derived");
    keys.expand(b"Content-Encoding: nonce\0", &mut nonce).expect("a short key can be derived");
    let mut text = Aes128Gcm::new(&key.into()).decrypt(&nonce.into(), text).expect("the text is for this browser");
    assert_eq!(text.pop(), Some(2));
    String::from_utf8(text).expect("the text is UTF-8")
}

/// Creates a server that sends notifications, where ada has subscribed a device.
fn notifying() -> (World, [SessionId; 2]) {
    let (mut world, sessions) = World::of(["ada", "bob"]);
    world.set(&[("web_push_contact", "mailto:ops@example.org")]).expect("this is an address");
    let _ = world.harness.tick();
    let public_key = key("phone").verifying_key().to_bytes().to_vec();
    world.ask(sessions[0], Action::AddDevice(AddDevice { public_key, name: "phone".to_owned() }));
    world.ask(sessions[0], subscription("https://push.example/ada"));
    (world, sessions)
}

impl World {
    /// Lets the time pass in which messages could be read, and returns what was sent to push services since.
    fn notified(&mut self) -> Vec<Fetch> {
        self.harness.advance(LATER_US);
        let before = self.harness.fetches().len();
        let _ = self.harness.tick();
        self.harness.fetches()[before..].to_vec()
    }

    fn details(&mut self, session: SessionId) -> AccountDetails {
        match self.query(session, chat_query::Action::GetAccount(GetAccount {})) {
            Answer::AccountDetails(details) => details,
            answer => panic!("{answer:?}"),
        }
    }
}

#[test]
fn unread_messages_are_told_once_to_each_device() {
    let (mut world, [ada, bob]) = notifying();
    world.send(bob, "ada", "one");
    let id = world.send(bob, "ada", "two");
    let _ = world.harness.tick();
    assert_eq!(world.harness.fetches(), [], "ada may be reading them");
    let sent = world.notified();
    assert_eq!(sent.iter().map(read).collect::<Vec<_>>(), [format!("2\n{id}\nbob\ntwo")]);
    let head = String::from_utf8_lossy(&sent[0].request).into_owned();
    assert!(head.contains(":url: https://push.example/ada\nauthorization: vapid t="), "{head}");
    assert_eq!(world.notified(), []);

    let id = world.send(bob, "ada", "three");
    world.ask(ada, Action::ReadUpTo(ReadUpTo { conversation: 2, message_id: id }));
    world.send(ada, "bob", "I have read them");
    assert_eq!(world.notified(), []);
}

#[test]
fn muted_group_notifies_only_of_mentions() {
    let (mut world, [ada, bob]) = notifying();
    let group = world.group(bob, &["ada"]).id;
    assert_eq!(world.notified().len(), 1, "ada was added to the group");
    world.ask(ada, Action::Mute(Mute { conversation: group, is_muted: true }));
    world.ask(bob, post(group, "hello", 0));
    assert_eq!(world.notified(), []);
    world.ask(bob, post(group, "hello @ada", 0));
    world.ask(bob, post(group, "and the others", 0));
    let told = world.notified();
    assert!(read(&told[0]).ends_with("\nbob mentions you in us\nhello @ada"), "{}", read(&told[0]));
}

#[test]
fn subscription_ends_when_the_push_service_says_so_or_never_answers() {
    for (answer, notifications) in [(":status: 201\n\n", 6), (":status: 410\n\n", 1), (":error: no answer\n\n", 5)] {
        let (mut world, [ada, bob]) = notifying();
        for _ in 0..6 {
            world.send(bob, "ada", "hi");
            for fetch in world.notified() {
                let logs = world.harness.answer(fetch.id, answer.as_bytes()).logs;
                assert_eq!(logs.len(), usize::from(answer.starts_with(":error")));
            }
        }
        let endpoint = if notifications == 6 { "https://push.example/ada" } else { "" };
        assert_eq!(world.details(ada).web_push_endpoint, endpoint, "{answer}");
    }
}

#[test]
fn device_gets_no_notification_after_its_login_has_ended() {
    type End<'a> = &'a dyn Fn(&mut World, SessionId);
    let block = |is_blocked| Action::Block(Block { account: "ada".to_owned(), is_blocked });
    let ends: [(&str, End<'_>); 4] = [
        ("ended login", &|world, ada| {
            let login_id = world.details(ada).logins[0].id;
            let laptop = world.another_session("ada");
            world.ask(laptop, Action::EndLogin(EndLogin { login_id }));
        }),
        ("block", &|world, _| world.operate(block(true))),
        ("lifted block", &|world, _| [true, false].into_iter().for_each(|is_blocked| world.operate(block(is_blocked)))),
        ("expired key", &|world, ada| {
            world.ask(ada, Action::Logout(Logout {}));
            world.harness.advance(31 * 24 * 3_600 * 1_000_000);
        }),
    ];
    for (name, end) in ends {
        let (mut world, [ada, bob]) = notifying();
        world.send(bob, "ada", "before");
        assert_eq!(world.notified().len(), 1, "{name}");
        world.send(bob, "ada", "its notification is queued");
        end(&mut world, ada);
        assert_eq!(world.notified(), [], "{name}");
        world.send(bob, "ada", "after");
        assert_eq!(world.notified(), [], "{name}");
    }
}

#[test]
fn waiting_notification_survives_the_next_version() {
    let (mut world, [ada, bob]) = notifying();
    world.send(bob, "ada", "hi");
    let details = world.details(ada);
    assert_eq!((details.web_push_key.len(), &*details.web_push_endpoint), (65, "https://push.example/ada"));
    world.harness = world.harness.swap::<Chat>(b"").unwrap();
    assert_eq!(world.details(ada), details);
    assert!(read(&world.notified()[0]).ends_with("\nbob\nhi"));
}

#[test]
fn subscription_needs_a_device_and_an_ordinary_address() {
    let (mut world, [ada, bob]) = notifying();
    assert_eq!(world.refused(bob, subscription("https://push.example/bob")), Code::Invalid);
    for endpoint in
        ["push.example", "https://push.example/{secret:mail}", "https://push.example/\n:method: GET", "file:///"]
    {
        assert_eq!(world.refused(ada, subscription(endpoint)), Code::Invalid, "{endpoint}");
    }
    world.ask(ada, subscription(""));
    world.send(bob, "ada", "hi");
    assert_eq!(world.notified(), []);
}

#[test]
fn topic_of_a_notification_is_base64url() {
    let (mut world, [_ada, bob]) = notifying();
    world.send(bob, "ada", "hi");
    let request = String::from_utf8_lossy(&world.notified()[0].request).into_owned();
    let topic = request.lines().find_map(|line| line.strip_prefix("topic: ")).unwrap();
    assert_eq!(BASE64_URL_SAFE_NO_PAD.decode(topic).unwrap(), 2_u64.to_be_bytes());
}
