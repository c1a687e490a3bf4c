//! Takes a machine through all commands, with limits at their boundaries, and restores its image after each step.

use bytes::Bytes;
use proptest::{prelude::*, sample::Index, test_runner::RngSeed};
use replicator_machine::{Command, Limits, LogOut, Machine, Outcome, engine_fingerprint, limits::Limit};
use replicator_types::{FEATURE_LEVEL, FetchId, Lineage, LoginHash, ModuleHash, Sequence, SessionId, User};

use crate::harness::*;

#[derive(Debug, Clone)]
enum Step {
    Open {
        is_shared: bool,
    },
    Close(Index),
    KeepAlive(Index),
    /// Sends a request that the module answers according to `op`, with a payload of `bytes` bytes.
    Send {
        client: Index,
        op: u8,
        bytes: usize,
        acknowledges: bool,
        has_user: bool,
    },
    Tick {
        after_us: i64,
    },
    SetBack,
    Recover,
    Activate,
    RaiseLevel,
    /// Sets a limit to its use plus `offset`, or to one end of its range.
    SetLimit {
        limit: Limit,
        offset: i64,
        end: Option<bool>,
    },
    LogIn(u8),
    LogOut(u8),
    AnswerFetch {
        fetch: Index,
        bytes: usize,
    },
}

fn step() -> impl Strategy<Value = Step> {
    let bytes = || prop::sample::select(&[0, 0, 0, 0, 1, 64, 100, 100, 4_096, 30_000][..]);
    let op = prop::sample::select(&b"eeeeeeeePPfffpmg"[..]);
    // These limits bound something that the state has, so they are changed most often.
    let of_state =
        &[Limit::OutputBytes, Limit::OutputBytes, Limit::SessionWindow, Limit::Sessions, Limit::KeptReplyBytes][..];
    let limit = prop_oneof![prop::sample::select(&Limit::ALL[..]), prop::sample::select(of_state)];
    prop_oneof![
        2 => any::<bool>().prop_map(|is_shared| Step::Open { is_shared }),
        1 => any::<Index>().prop_map(Step::Close),
        1 => any::<Index>().prop_map(Step::KeepAlive),
        16 => (any::<Index>(), op, bytes(), prop::bool::weighted(0.2), any::<bool>())
            .prop_map(|(client, op, bytes, acknowledges, has_user)| Step::Send { client, op, bytes, acknowledges, has_user }),
        2 => (0..3 * TICK_US).prop_map(|after_us| Step::Tick { after_us }),
        1 => prop::sample::select(vec![Step::SetBack, Step::Recover, Step::Activate, Step::RaiseLevel]),
        12 => (limit, prop::sample::select(&[-1, 0, 0, 0, 1][..]), prop::option::weighted(0.3, any::<bool>()))
            .prop_map(|(limit, offset, end)| Step::SetLimit { limit, offset, end }),
        1 => (0..3_u8).prop_map(Step::LogIn),
        1 => (0..3_u8).prop_map(Step::LogOut),
        1 => (any::<Index>(), bytes()).prop_map(|(fetch, bytes)| Step::AnswerFetch { fetch, bytes }),
    ]
}

struct RandomHistory {
    node: Node,
    /// Two versions of the module.
    modules: [ModuleHash; 2],
    /// The clients of the open sessions, with their last executed numbers.
    clients: Vec<Client>,
}

impl RandomHistory {
    fn new(level: u8, has_fetches: bool) -> Self {
        let text = if has_fetches { include_str!("timers.wat") } else { include_str!("guest.wat") };
        let [first, second] = ["version=1", "version=2"]
            .map(|version| wat::parse_str(text.replace("version=1", version)).expect("it is valid"));
        let mut node = Node::with(&first, Limits { sessions: 3, ..limits() });
        let modules = [hash(&first), node.modules.add(&second)];
        node.apply(Command::RaiseLevel { level });
        let clients = vec![node.open()];
        Self { node, modules, clients }
    }

    fn command(&mut self, step: &Step) -> Command {
        let machine = &self.node.machine;
        let user = User::try_from("ann".to_owned()).expect("it is short");
        match *step {
            Step::Open { is_shared: true } => Command::OpenSharedSession,
            Step::Open { is_shared: false } => Command::OpenSession { ttl_us: 0 },
            Step::Close(client) => Command::CloseSession { session: client.get(&self.clients).session },
            Step::KeepAlive(client) => Command::KeepAlive { session: client.get(&self.clients).session },
            Step::Send { client, op, bytes, acknowledges, has_user } => {
                let Client { session, sequence } = *client.get(&self.clients);
                let (sequence, acked_below) =
                    (Sequence(sequence + 1), Sequence(if acknowledges { sequence + 1 } else { 0 }));
                let request = [vec![op], vec![7; bytes]].concat().into();
                match has_user {
                    true => Command::UserRequest { user, session, sequence, acked_below, request },
                    false => Command::Request { session, sequence, acked_below, request },
                }
            }
            Step::Tick { after_us } => {
                self.node.time_us += after_us;
                Command::Tick
            }
            Step::SetBack => {
                self.node.time_us -= TICK_US;
                Command::SetBack { from_us: self.node.time_us + TICK_US }
            }
            Step::Recover => {
                let replaces = *machine.lineages().last().expect("it has begun");
                Command::Recover { replaces, lineage: Lineage(replaces.0 + 1) }
            }
            Step::Activate => {
                let expected = machine.active_module().expect("it has begun");
                Command::Activate { module: self.modules[usize::from(expected == self.modules[0])], expected }
            }
            Step::RaiseLevel => Command::RaiseLevel { level: FEATURE_LEVEL },
            Step::SetLimit { limit, offset, end } => {
                let used =
                    machine.limits_in_use().into_iter().find(|used| used.limit == limit).expect("all are listed");
                let value = used.used.unwrap_or(used.value).saturating_add_signed(offset);
                let value = end.map_or(value, |is_upper| range_end(machine, limit, is_upper));
                Command::SetLimits { changes: vec![(limit, value)] }
            }
            // Nodes propose logins only from level 3 on, as older images have no place for them.
            Step::LogIn(_) if machine.level() < Some(3) => Command::RaiseLevel { level: 3 },
            Step::LogIn(login) => Command::LogIn { login: LoginHash([login; 32]), user, lasts_us: 2 * TICK_US as u64 },
            Step::LogOut(0) => Command::LogOut { which: LogOut::AllOf(user) },
            Step::LogOut(login) => Command::LogOut { which: LogOut::Login(LoginHash([login; 32])) },
            Step::AnswerFetch { fetch, bytes } => {
                let mut pending: Vec<FetchId> = machine.pending_fetches().iter().map(|(id, _)| *id).collect();
                pending.push(FetchId([0; 16]));
                Command::AnswerFetch { fetch: *fetch.get(&pending), answer: Bytes::from(vec![7; bytes]) }
            }
        }
    }

    /// Applies a command to the machine, and to one that is restored from its image first. Both must stay equal.
    fn apply(&mut self, command: Command) {
        let image = self.checked_image();
        let mut restored = Machine::from_image(&mut &image[..], self.node.modules.clone()).expect("it reads its image");
        let (position, entry) = self.node.entry(command.clone());
        let applied = self.node.apply(command.clone());
        assert_eq!(restored.apply(position, &entry).expect("it goes on"), applied);
        assert_eq!(restored.state_parts(), self.node.machine.state_parts());
        match (applied.outcome, command) {
            (Outcome::SessionOpened { session, .. }, _) => self.clients.push(Client { session, sequence: 0 }),
            (Outcome::Executed { .. }, Command::Request { session, .. } | Command::UserRequest { session, .. }) => {
                self.client(session).sequence += 1;
            }
            _ => {}
        }
        self.clients.retain(|client| self.node.machine.has_session(&client.session));
        if self.clients.is_empty() && self.node.machine.awaits_engine().is_none() {
            self.clients.push(self.node.open());
        }
    }

    fn client(&mut self, session: SessionId) -> &mut Client {
        self.clients.iter_mut().find(|client| client.session == session).expect("it was opened")
    }

    fn checked_image(&mut self) -> Vec<u8> {
        let (image, mut bytes) = (self.node.machine.image().expect("no other one"), Vec::new());
        let checker = image.checker();
        image.write_to(&mut bytes).expect("a vector takes it");
        checker.check(&mut &bytes[..]).expect("it accepts its image");
        bytes
    }
}

/// Returns the least value of a limit, or else the greatest one.
fn range_end(machine: &Machine, limit: Limit, is_upper: bool) -> u64 {
    let range = machine.genesis().expect("it has begun").limits.range(limit);
    match limit {
        // The module grows its memory up to the limit, and each step reads all of it.
        Limit::MemoryPages if is_upper => 16,
        _ if is_upper => *range.end(),
        _ => *range.start(),
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn every_state_can_be_restored_from_its_image(
        level in 1..=FEATURE_LEVEL + 2,
        has_fetches in prop::bool::weighted(0.3),
        steps in prop::collection::vec(step(), 40),
    ) {
        let mut history = RandomHistory::new(level.min(FEATURE_LEVEL), has_fetches);
        for step in &steps {
            let command = history.command(step);
            history.apply(command);
        }
        history.apply(Command::Upgrade { from: engine_fingerprint(), to: "the next engine".to_owned() });
        history.checked_image();
    }
}

#[test]
fn image_is_readable_after_the_output_limit_was_lowered_to_the_stored_replies() {
    let mut history = RandomHistory::new(FEATURE_LEVEL, false);
    let client = history.clients[0].clone();
    history.node.send_as(&client, 1, 0, &[b'e'; 101]);
    history.node.send_as(&client, 2, 0, b"e");
    let lowered = history.node.apply(Command::SetLimits { changes: vec![(Limit::OutputBytes, 100)] });
    assert_eq!(lowered.outcome, Outcome::LimitsSet);
    history.apply(Command::Tick);
}
