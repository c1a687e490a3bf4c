//! Tests logins with the whole machine. The table of logins has its own tests.

use replicator_machine::{Command, Entry, LogOut, Machine, Outcome};
use replicator_types::{FEATURE_LEVEL, Lineage, LoginHash, User, codec};

use crate::harness::*;

fn ann() -> User {
    User::of_openid("https://id.example", "ann").expect("it is short")
}

impl Node {
    fn log_in(&mut self, number: u8, lasts_us: u64) {
        let command = Command::LogIn { login: LoginHash([number; 32]), user: ann(), lasts_us };
        assert_eq!(self.apply(command).outcome, Outcome::LoggedIn);
    }

    fn log_out(&mut self, which: LogOut) -> Outcome {
        self.apply(Command::LogOut { which }).outcome
    }

    fn logged_in(&self) -> Vec<u8> {
        let (logins, now_us) = (self.machine.logins(), self.machine.time().expect("it has begun").now_us);
        let user = |number| logins.get(&LoginHash([number; 32])).and_then(|login| login.user_at(now_us).cloned());
        (0..=u8::MAX).filter(|&number| user(number) == Some(ann())).collect()
    }
}

fn raised() -> Node {
    let mut node = Node::new();
    node.apply(Command::RaiseLevel { level: FEATURE_LEVEL });
    node
}

#[test]
fn logins_are_replicated_and_outlast_images_and_replays() {
    let mut node = raised();
    for number in 1..=4 {
        node.log_in(number, u64::from(number) * 2 * TICK_US as u64);
    }
    assert_eq!(node.log_out(LogOut::Login(LoginHash([3; 32]))), Outcome::LoggedOut { ended: 1 });
    node.time_us += 2 * TICK_US;
    node.tick();
    assert_eq!(node.logged_in(), [2, 4]);

    let mut image = Vec::new();
    node.machine.image().expect("no other one").write_to(&mut image).expect("a vector takes it");
    let mut restored = Machine::from_image(&mut &image[..], node.modules.clone()).expect("it is whole");
    let mut replayed = node.replayed_with(node.modules.clone()).machine;
    let (position, entry) = node.entry(Command::LogOut { which: LogOut::AllOf(ann()) });
    for machine in [&mut node.machine, &mut restored, &mut replayed] {
        let state_hash = machine.state_hash();
        assert_eq!(machine.apply(position, &entry).expect("it goes on").outcome, Outcome::LoggedOut { ended: 2 });
        assert_ne!(machine.state_hash(), state_hash);
    }
    for machine in [&mut restored, &mut replayed] {
        assert_eq!(machine.state_parts(), node.machine.state_parts());
        assert_eq!(machine.checkpoint().expect("it goes on"), node.machine.checkpoint().expect("it goes on"));
    }
}

#[test]
fn replicas_with_different_logins_have_different_checkpoints() {
    let (mut node, mut other) = (raised(), raised());
    node.log_in(1, 1_000_000);
    other.log_in(2, 1_000_000);
    assert_eq!(node.machine.digest(), other.machine.digest());
    assert_ne!(node.machine.state_hash(), other.machine.state_hash());
    let [one, another] = [node, other].map(|mut node| node.machine.checkpoint().expect("it goes on"));
    assert!(one.is_none() || one != another);
}

#[test]
fn recovery_ends_all_logins() {
    let mut node = raised();
    node.log_in(1, 1_000_000);
    let replaces = node.machine.lineages()[0];
    node.apply(Command::Recover { replaces, lineage: Lineage(5) });
    assert_eq!(node.logged_in(), [0u8; 0]);
}

#[test]
fn released_programs_name_the_version_of_login_entries() {
    let mut node = raised();
    node.log_in(1, 1_000_000);
    let (_, logged) = node.log.last().expect("there is an entry");
    let encoded = codec::encode(logged);
    assert_eq!((encoded[0], codec::decode::<Entry>(&encoded).as_ref().ok()), (4, Some(logged)));
}
