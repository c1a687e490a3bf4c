//! One round of each of the chat's loads. A round connects its users, warms up, measures, and disconnects them, so that
//! a system has no connections while another system is measured.

use std::time::Duration;

use anyhow::{Context as _, Result};
use chat::headless::MARK_INTERVAL;
use futures::future::try_join_all;
use replicator_bench::usage::{cpu_seconds, usage};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, sleep_until, timeout},
};

use super::{
    audience::{Audience, Behaviour},
    system::{DEADLINE, Recipient, System, User},
    texts,
};
use crate::bench::comparison::{Figures, RATE, quantile_ms};

/// The time that subscriptions get to reach all servers, that pairs warm up, and that a repeated message gets to arrive.
const SETTLING: Duration = Duration::from_millis(200);
/// The pause after each message of a lone pair, in which the servers become idle.
const LONE_PAUSE: Duration = Duration::from_millis(5);
/// Minimum interval of lone messages to a group, for each member. A node pauses a group's events for 40 µs per
/// subscriber after a message, and that pause would add to the next message's latency.
const GROUP_PAUSE_PER_MEMBER: Duration = Duration::from_micros(60);
/// Messages per second to a busy group.
pub(super) const BUSY_RATE: u32 = 100;
/// The longest time over which idle users arrive, so that their heartbeats don't share the servers' wake-ups.
const IDLE_ARRIVAL_MAX: Duration = Duration::from_secs(3);

/// Returns how many of a busy group's `members` send. The others listen.
pub(super) const fn busy_senders(members: usize) -> usize {
    members.div_ceil(20)
}

/// Each of `count` senders writes to their own recipient, and sends the next message when the last is marked as read.
pub(super) async fn pairs(system: &impl System, count: usize, duration: Duration) -> Result<Figures> {
    let (messages, used, latencies) = run_pairs(system, count, duration, Duration::ZERO).await?;
    let rate = (String::new(), RATE, messages / used.seconds);
    Ok([vec![rate, latency("p50", latencies, 0.5)], used.figures("us each", 1e6 / messages)].concat())
}

/// Like [`pairs`], for one pair that pauses after each message.
pub(super) async fn one_pair(system: &impl System, duration: Duration) -> Result<Figures> {
    let (_, _, latencies) = run_pairs(system, 1, duration, LONE_PAUSE).await?;
    Ok(vec![latency("p50", latencies.clone(), 0.5), latency("p99", latencies, 0.99)])
}

/// Returns the number of messages after the warm-up, with their CPU time and their latencies.
async fn run_pairs(
    system: &impl System,
    count: usize,
    duration: Duration,
    pause: Duration,
) -> Result<(f64, Used, Vec<Duration>)> {
    let behaviour = Behaviour { is_group: false, mark_interval: Some(Duration::ZERO), arrival: Duration::ZERO };
    let pairs = try_join_all((0..count).map(async |number| {
        let recipient = count + number;
        let audience = Audience::gather(system, recipient..recipient + 1, behaviour).await?;
        anyhow::Ok((Sender::connect(system, number, Recipient::User(recipient)).await?, audience))
    }));
    let pairs = exchange(pairs.await?, SETTLING, pause).await?;
    let take_latencies =
        |pairs: &[(_, Audience)]| Vec::from_iter(pairs.iter().flat_map(|pair| pair.1.take_latencies()));
    take_latencies(&pairs);
    let meter = Meter::start(system)?;
    let pairs = exchange(pairs, duration, pause).await?;
    let (used, latencies) = (meter.stop()?, take_latencies(&pairs));
    sleep(SETTLING).await;
    for (sender, audience) in pairs {
        audience.dismiss(sender.sent).await?;
    }
    Ok((latencies.len() as f64, used, latencies))
}

/// Lets all `pairs` exchange messages for `duration`, and at least one each.
async fn exchange<U: User>(
    pairs: Vec<(Sender<U>, Audience)>,
    duration: Duration,
    pause: Duration,
) -> Result<Vec<(Sender<U>, Audience)>> {
    let end = Instant::now() + duration;
    let tasks = pairs.into_iter().map(|(mut sender, audience)| async move {
        loop {
            sender.send().await?;
            audience.wait_for(sender.sent).await?;
            if Instant::now() >= end {
                return Ok((sender, audience));
            }
            if !pause.is_zero() {
                sleep(pause).await;
            }
        }
    });
    JoinSet::from_iter(tasks).join_all().await.into_iter().collect()
}

/// One of a group's `members` sends, each time after all others have received the last message. Nobody marks.
pub(super) async fn group(system: &impl System, members: usize, duration: Duration) -> Result<Figures> {
    let (mut senders, audience) = join_group(system, 1, members, None).await?;
    let (sender, listeners) = (&mut senders[0], members as u64 - 1);
    let (meter, mut times) = (Meter::start(system)?, Vec::new());
    while times.is_empty() || meter.began.elapsed() < duration {
        let began = Instant::now();
        sender.send().await?;
        audience.wait_for(sender.sent * listeners).await?;
        times.push(began.elapsed());
        sleep_until(began + GROUP_PAUSE_PER_MEMBER * members as u32).await;
    }
    let cpu = meter.stop()?.figures("ms each", 1e3 / times.len() as f64);
    sleep(SETTLING).await;
    audience.dismiss(sender.sent * listeners).await?;
    Ok([cpu, vec![(": until all have it".to_owned(), "ms", quantile_ms(times, 0.5))]].concat())
}

/// Some of a group's `members` take turns to send at [`BUSY_RATE`]. The others listen, and mark as `chat listen` does.
pub(super) async fn busy_group(system: &impl System, members: usize, duration: Duration) -> Result<Figures> {
    let count = busy_senders(members);
    let (senders, audience) = join_group(system, count, members, Some(MARK_INTERVAL)).await?;
    let messages = (duration.as_secs_f64() * f64::from(BUSY_RATE)).ceil() as u32;
    let meter = Meter::start(system)?;
    let began = meter.began;
    let tasks = (0..).zip(senders).map(|(first, mut sender)| async move {
        for turn in (first..messages).step_by(count) {
            sleep_until(began + Duration::from_secs(1) * turn / BUSY_RATE).await;
            sender.send().await?;
        }
        Ok(sender)
    });
    // The senders stay connected until the measurement ends.
    let senders = JoinSet::from_iter(tasks).join_all().await.into_iter().collect::<Result<Vec<_>>>()?;
    let deliveries = senders.iter().map(|sender| sender.sent).sum::<u64>() * (members - count) as u64;
    audience.wait_for(deliveries).await?;
    let cpu = meter.stop()?.figures("ms each", 1e3 / f64::from(messages));
    let p50_ms = quantile_ms(audience.take_latencies(), 0.5);
    sleep(SETTLING).await;
    audience.dismiss(deliveries).await?;
    Ok([cpu, vec![(": p50".to_owned(), "ms", p50_ms)]].concat())
}

/// Connects a group's `members`, of whom the first `senders` send and the others listen. Delivers a message as warm-up.
async fn join_group<S: System>(
    system: &S,
    senders: usize,
    members: usize,
    mark_interval: Option<Duration>,
) -> Result<(Vec<Sender<S::User>>, Audience)> {
    let behaviour = Behaviour { is_group: true, mark_interval, arrival: Duration::ZERO };
    let audience = Audience::gather(system, senders..members, behaviour).await?;
    let mut senders =
        try_join_all((0..senders).map(|number| Sender::connect(system, number, Recipient::Group))).await?;
    sleep(SETTLING).await;
    senders[0].send().await?;
    audience.wait_for((members - senders.len()) as u64).await?;
    audience.take_latencies();
    sleep(SETTLING).await;
    Ok((senders, audience))
}

/// `count` users listen, and get nothing. Afterwards, a further user sends one of them a message, which must arrive.
pub(super) async fn idle(system: &impl System, count: usize, duration: Duration) -> Result<Figures> {
    let behaviour = Behaviour { is_group: false, mark_interval: None, arrival: duration.min(IDLE_ARRIVAL_MAX) };
    let audience = Audience::gather(system, 0..count, behaviour).await?;
    sleep(SETTLING).await;
    let meter = Meter::start(system)?;
    sleep(duration).await;
    let used = meter.stop()?;
    let memory = (": memory of the servers".to_owned(), "MB", usage(&system.pids()).resident_bytes as f64 / 1e6);
    Sender::connect(system, count, Recipient::User(0)).await?.send().await?;
    audience.dismiss(1).await?;
    Ok([used.figures("ms a second", 1e3 / used.seconds), vec![memory]].concat())
}

fn latency(name: &str, latencies: Vec<Duration>, quantile: f64) -> (String, &'static str, f64) {
    (format!(": {name}"), "us", quantile_ms(latencies, quantile) * 1e3)
}

/// A user who sends numbered messages to one recipient.
struct Sender<U> {
    user: U,
    number: usize,
    to: Recipient,
    sent: u64,
}

impl<U: User> Sender<U> {
    async fn connect(system: &impl System<User = U>, number: usize, to: Recipient) -> Result<Self> {
        Ok(Self { user: system.connect(number).await?, number, to, sent: 0 })
    }

    async fn send(&mut self) -> Result<()> {
        let sending = self.user.send(self.to, texts::compose(self.number, self.sent));
        timeout(DEADLINE, sending).await.context("a message wasn't acknowledged")??;
        self.sent += 1;
        Ok(())
    }
}

/// Measures the CPU time of a system's servers, and of this process, which runs the clients.
struct Meter {
    pids: Vec<u32>,
    began: Instant,
    /// The result of [`Meter::read`] at `began`.
    before: [f64; 2],
}

/// The duration of a measurement, and the CPU seconds used in it.
struct Used {
    seconds: f64,
    servers: f64,
    clients: f64,
}

impl Meter {
    fn start(system: &impl System) -> Result<Self> {
        let pids = system.pids();
        Ok(Self { before: Self::read(&pids)?, began: Instant::now(), pids })
    }

    fn stop(self) -> Result<Used> {
        let (seconds, [servers, clients]) = (self.began.elapsed().as_secs_f64(), Self::read(&self.pids)?);
        Ok(Used { seconds, servers: servers - self.before[0], clients: clients - self.before[1] })
    }

    /// Returns the CPU seconds of the servers and of this process since their starts.
    fn read(pids: &[u32]) -> Result<[f64; 2]> {
        let both = cpu_seconds(pids).zip(cpu_seconds(&[std::process::id()]));
        both.map(<[f64; 2]>::from).context("can't read the CPU time of the servers")
    }
}

impl Used {
    /// Returns the CPU seconds multiplied by `factor`, which converts them to `unit`.
    fn figures(&self, unit: &'static str, factor: f64) -> Figures {
        let figure = |(whose, seconds): (&str, f64)| (format!(": CPU of the {whose}"), unit, seconds * factor);
        [("servers", self.servers), ("clients", self.clients)].map(figure).into()
    }
}
