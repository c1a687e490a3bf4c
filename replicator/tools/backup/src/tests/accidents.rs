//! Takes a store through random clones, restores, prunes, lost objects, and missing disks.
//!
//! After each step, all that `list` offers must restore, and a cluster without a fault must have lost nothing. In the
//! end, an operator must get back to a sound backup. `SEEDS=1..1000` runs other seeds.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use object_store::{ObjectStoreExt as _, path::Path};
use tokio::time::sleep;

use super::{
    bucket::Contents,
    restore,
    world::{Disk, Server, World, settings},
};
use crate::{Catalog, Goal, HistoryId, Span, verify};

const STEPS: usize = 16;
const KEEP_US: i64 = 240_000_000;

struct Trial {
    world: World,
    keep: &'static str,
    servers: Vec<Server>,
    /// The disks of lost servers, and earlier copies of any.
    disks: Vec<Disk>,
    /// The real contents of the store, while an empty one is in its place.
    unmounted: Option<Contents>,
    /// The times that each history has offered while its cluster had no fault, since the last `accept`.
    promised: BTreeMap<HistoryId, BTreeSet<i64>>,
    /// The objects of each history when it was last restored.
    checked: BTreeMap<HistoryId, Vec<Path>>,
}

#[test]
fn store_restores_what_it_offers_and_any_loss_is_a_fault() {
    let seeds = std::env::var("SEEDS").unwrap_or("1..6".to_owned());
    let (first, last) = seeds.split_once("..").unwrap();
    for seed in first.parse().unwrap()..=last.parse().unwrap() {
        println!("to repeat: SEEDS={seed}..{seed}");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        runtime.unwrap().block_on(run(seed));
    }
}

async fn run(seed: u64) {
    let (world, keep) = (World::new(seed), if seed.is_multiple_of(3) { "" } else { "4min" });
    let (first, (servers, disks, promised, checked)) = (world.new_server().await, Default::default());
    let mut trial = Trial { world, keep, servers, disks, unmounted: None, promised, checked };
    trial.add(first);
    for _ in 0..STEPS {
        trial.check().await;
        trial.disturb().await;
        for server in &mut trial.servers {
            for _ in 0..trial.world.below(3) {
                server.write().await;
                sleep(Duration::from_millis(trial.world.below(1_500) as u64)).await;
            }
        }
    }
    trial.check().await;
    trial.disks.extend(trial.servers.drain(1..).map(|server| server.disk().clone()));
    trial.servers[0].follow(settings(keep));
    for _ in 0..4 {
        trial.servers[0].accept();
        trial.promised.clear();
        trial.check().await;
    }
    assert_eq!(trial.servers[0].faults(), [], "the operator can't get a sound backup again");
}

impl Trial {
    fn add(&mut self, mut server: Server) {
        server.follow(settings(self.keep));
        self.servers.push(server);
        if self.servers.len() > 2 || self.servers.len() == 2 && self.world.below(3) == 0 {
            println!("  the first server is lost");
            self.disks.push(self.servers.remove(0).disk().clone());
        }
    }

    async fn disturb(&mut self) {
        let (world, paths) = (&self.world, self.world.bucket.paths().await);
        let number = world.below(self.servers.len());
        let (server, path) = (&mut self.servers[number], paths.get(world.below(paths.len().max(1))));
        self.disks.push(server.disk().clone());
        let copy = self.disks[self.disks.len() - 1 - world.below(self.disks.len().min(4))].clone();
        let accidents = [
            "erase", "erase", "erase", "clone", "clone", "set back", "restore", "lose", "lose", "expire", "mount",
            "stop", "follow", "purge", "accept", "accept",
        ];
        let is_back = self.unmounted.is_some() && world.below(2) == 0;
        let accident = if is_back { "mount" } else { accidents[world.below(accidents.len())] };
        println!("  {accident}: server {number}, {path:?}");
        match (accident, path) {
            ("erase", _) => server.erase().await,
            ("clone", _) => self.add(self.world.boot(copy)),
            ("set back", _) => server.set_back(copy),
            ("restore", _) => {
                let Some(source) = server.history() else { return };
                let Some(span) = Catalog::read(&world.store, source).await.unwrap().spans().pop() else { return };
                let end = [span.first, span.last][world.below(2)];
                let restored = self.world.restore(&self.find_writer(&[span]), end.log_index, source).await;
                self.add(restored);
            }
            ("lose", Some(path)) => world.bucket.delete(path).await.unwrap(),
            ("expire", Some(path)) => {
                for old in paths.iter().filter(|old| old.filename() < path.filename()) {
                    world.bucket.delete(old).await.unwrap();
                }
            }
            ("mount", _) => {
                let mut contents = world.bucket.0.lock().unwrap();
                match self.unmounted.take() {
                    Some(real) => *contents = real,
                    None => self.unmounted = Some(std::mem::take(&mut *contents)),
                }
            }
            ("stop", _) => server.unfollow(),
            ("follow", _) if server.followers.len() < 2 => server.follow(settings(self.keep)),
            ("purge", _) => {
                server.write().await;
                server.disk().purge();
            }
            ("accept", _) => {
                server.accept();
                self.promised.clear();
            }
            _ => {}
        }
    }

    /// Returns the disk of the one cluster that has had all of `spans`.
    fn find_writer(&self, spans: &[Span]) -> Disk {
        let mut disks = self.servers.iter().map(|server| server.disk().clone()).chain(self.disks.iter().cloned());
        let has_all = |disk: &Disk| {
            let mut ends = spans.iter().flat_map(|span| [span.first, span.last]);
            ends.all(|end| disk.log.get(end.log_index as usize).is_some_and(|it| it.entry.time_us == end.time_us))
        };
        disks.find(has_all).unwrap_or_else(|| panic!("a history has the states of two clusters: {spans:?}"))
    }

    async fn check(&mut self) {
        self.world.settle().await;
        let mut offered = BTreeMap::new();
        for history in self.world.store.histories().await.unwrap() {
            offered.insert(history, self.check_history(history).await);
        }
        let now_us = self.world.environment.clock.now_us();
        let mut alive = BTreeSet::new();
        for server in &mut self.servers {
            assert!(server.followers.try_join_next().is_none(), "a follower has ended");
            let Some(history) = server.history().filter(|_| !server.followers.is_empty()) else { continue };
            let is_restorable = server.is_restorable().await;
            alive.extend(is_restorable.then_some(history));
            if server.faults().is_empty() {
                assert!(is_restorable, "{history} lacks the newest writes, and has no fault");
                let promised = self.promised.entry(history).or_default();
                promised.retain(|time_us| self.keep.is_empty() || *time_us >= now_us - KEEP_US);
                assert!(promised.is_subset(&offered[&history]), "{history} has lost times, and has no fault");
                promised.extend(offered[&history].last());
            }
        }
        if alive.len() > 1 {
            assert_eq!(self.world.choose(Goal::Newest).await, None, "two histories are alive");
        }
    }

    /// Checks that `list`, `verify` and `restore` agree about each time of a history. Returns the offered times.
    async fn check_history(&mut self, history: HistoryId) -> BTreeSet<i64> {
        let (store, paths) = (&self.world.store, self.world.bucket.paths().await);
        let catalog = Catalog::read(store, history).await.unwrap();
        let spans = catalog.spans();
        let (log, is_offered) = (self.find_writer(&spans).log, |index| spans.iter().any(|span| span.includes(index)));
        let is_data = |path: &Path| path.as_ref().starts_with(&history.to_string()) && !path.as_ref().contains("label");
        let objects = Vec::from_iter(paths.into_iter().filter(is_data));
        if self.checked.insert(history, objects.clone()) != Some(objects) {
            let verdict = verify(store, &catalog, i64::MIN, &|_, _| {}).await.unwrap();
            assert_eq!((&verdict.spans, verdict.faults), (&spans, catalog.missing().into_iter().collect()));
            for (index, logged) in (0..).zip(&log) {
                let restored = restore(store, history, Goal::Time(logged.entry.time_us)).await;
                let expected = is_offered(index).then_some((index, logged.state));
                assert_eq!(restored.as_ref().ok(), expected.as_ref(), "{history}: {restored:?}, {spans:?}");
            }
        }
        (0..).zip(&log).filter(|(index, _)| is_offered(*index)).map(|(_, logged)| logged.entry.time_us).collect()
    }
}
