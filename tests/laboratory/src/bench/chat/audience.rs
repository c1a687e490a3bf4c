//! Runs the listeners of a load, each in its own task, and counts what they have received and marked as read.

use std::{convert::Infallible, mem, ops::Range, time::Duration};

use anyhow::{Context as _, Result, bail, ensure};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, sleep_until, timeout},
};

use super::{
    system::{CONNECTING_MAX, DEADLINE, Recipient, System, User},
    texts::Receipts,
};

/// How the users of an [`Audience`] listen.
#[derive(Clone, Copy)]
pub(super) struct Behaviour {
    /// Whether they listen to the group, and not each to their direct messages.
    pub(super) is_group: bool,
    /// Minimum interval of a listener's read marks. `None` if they mark nothing.
    pub(super) mark_interval: Option<Duration>,
    /// The time over which their subscriptions are spread evenly.
    pub(super) arrival: Duration,
}

/// Listeners, who disconnect when this is dropped.
pub(super) struct Audience {
    listeners: JoinSet<()>,
    progress: watch::Sender<Progress>,
    will_mark: bool,
}

/// Totals of all listeners. A message to a group counts once for each listener.
#[derive(Default)]
struct Progress {
    received: u64,
    marked: u64,
    /// The time from sending to receipt, for each delivery.
    latencies: Vec<Duration>,
    /// The first error of a listener.
    failure: Option<String>,
}

impl Audience {
    /// Connects the `users`, and lets them listen.
    pub(super) async fn gather(system: &impl System, users: Range<usize>, behaviour: Behaviour) -> Result<Self> {
        let Behaviour { is_group, mark_interval, arrival } = behaviour;
        let (began, count, will_mark) = (Instant::now(), users.len() as f64, mark_interval.is_some());
        let subscribe = async |(earlier, number): (usize, usize)| {
            sleep_until(began + arrival.mul_f64(earlier as f64 / count)).await;
            let mut user = system.connect(number).await?;
            user.listen(if is_group { Recipient::Group } else { Recipient::User(number) }, will_mark).await?;
            anyhow::Ok((number, user))
        };
        let mut subscribed = stream::iter(users.enumerate()).map(subscribe).buffer_unordered(CONNECTING_MAX);
        let mut audience = Self { listeners: JoinSet::new(), progress: watch::Sender::default(), will_mark };
        while let Some((number, user)) = subscribed.try_next().await.context("a user can't listen")? {
            let progress = audience.progress.clone();
            audience.listeners.spawn(async move {
                let Err(error) = follow(user, mark_interval, &progress).await;
                progress.send_modify(|all| _ = all.failure.get_or_insert(format!("user {number}: {error:#}")));
            });
        }
        Ok(audience)
    }

    /// Waits for a total of `deliveries`, and for their read marks if the listeners mark.
    pub(super) async fn wait_for(&self, deliveries: u64) -> Result<()> {
        let done = |all: &Progress| if self.will_mark { all.marked } else { all.received };
        let mut changes = self.progress.subscribe();
        let ended = changes.wait_for(|all| all.failure.is_some() || done(all) >= deliveries);
        let _ = timeout(DEADLINE, ended).await; // The checks below say what is missing.
        let all = self.progress.borrow();
        if let Some(failure) = &all.failure {
            bail!("{failure}");
        }
        ensure!(all.received == deliveries, "{} messages have arrived, and not {deliveries}", all.received);
        ensure!(done(&all) == deliveries, "only {} of {deliveries} messages were marked as read", all.marked);
        Ok(())
    }

    /// Returns the latencies of the deliveries since the last call.
    pub(super) fn take_latencies(&self) -> Vec<Duration> {
        let mut latencies = Vec::new();
        self.progress.send_modify(|all| latencies = mem::take(&mut all.latencies));
        latencies
    }

    /// Checks that there were exactly this many `deliveries`, and disconnects the listeners.
    pub(super) async fn dismiss(mut self, deliveries: u64) -> Result<()> {
        self.wait_for(deliveries).await?;
        self.listeners.shutdown().await;
        Ok(())
    }
}

/// Receives and checks messages. Marks them as `chat listen` does: at once, unless the last mark was sent within
/// `mark_interval`, and otherwise at the end of that interval.
async fn follow(
    mut user: impl User,
    mark_interval: Option<Duration>,
    progress: &watch::Sender<Progress>,
) -> Result<Infallible> {
    let (mut receipts, mut unmarked, mut next_mark) = (Receipts::default(), 0, Instant::now());
    loop {
        let texts = user.receive((unmarked > 0).then_some(next_mark)).await?;
        let latencies = texts.iter().map(|text| receipts.accept(text)).collect::<Result<Vec<_>>>()?;
        progress.send_modify(|all| {
            all.received += texts.len() as u64;
            all.latencies.extend(latencies);
        });
        let Some(interval) = mark_interval else { continue };
        unmarked += texts.len() as u64;
        if unmarked > 0 && Instant::now() >= next_mark {
            next_mark = Instant::now() + interval;
            user.mark().await?;
            progress.send_modify(|all| all.marked += mem::take(&mut unmarked));
        }
    }
}
