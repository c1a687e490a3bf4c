//! What a follower deletes, refuses and reports, one accident at a time.

use std::{sync::Arc, time::Duration};

use object_store::ObjectStoreExt as _;
use replicator_node::backup_stores::FaultKind::{Behind, Foreign, Keep, Loss, Prune, Verify};
use tokio::time::sleep;

use super::{
    restore,
    world::{Server, World, settings},
};
use crate::{Catalog, Goal, Outline, Settings, names::ObjectName, verify};

/// Backs up a server for about five minutes, with a base after each of the entries 0 to 3.
async fn backed_up(keep: &str) -> (World, Server) {
    let world = World::new(1);
    let mut server = world.new_server().await;
    refollow(&world, &mut server, settings(keep)).await;
    for _ in 0..3 {
        server.erase().await;
        world.settle().await;
    }
    assert_eq!(server.faults(), []);
    (world, server)
}

async fn refollow(world: &World, server: &mut Server, settings: Settings) {
    server.unfollow();
    server.follow(settings);
    world.settle().await;
}

async fn catalog(world: &World, server: &Server) -> Catalog {
    Catalog::read(&world.store, server.history().unwrap()).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn bare_m_prunes_nothing_and_a_much_shorter_keep_waits_for_the_operator() {
    let (world, mut server) = backed_up("14d").await;
    for keep in ["1m", "1 m 1s", "1min"] {
        server.accept();
        server.write().await;
        refollow(&world, &mut server, settings(keep)).await;
        assert_eq!((server.faults(), catalog(&world, &server).await.first_index()), (vec![Keep], 0), "{keep}");
        assert!(server.is_restorable().await);
    }
    server.accept();
    world.settle().await;
    assert_eq!((server.faults(), catalog(&world, &server).await.first_index()), (vec![], 3));
}

#[tokio::test(start_paused = true)]
async fn slightly_shorter_keep_needs_no_consent_and_a_failing_prune_is_a_fault() {
    let (world, mut server) = backed_up("14d").await;
    world.bucket.0.lock().unwrap().refuses_deletes = true;
    refollow(&world, &mut server, settings("4min")).await;
    assert_eq!(server.faults(), [Prune]);
    world.bucket.0.lock().unwrap().refuses_deletes = false;
    world.settle().await;
    assert_eq!((server.faults(), catalog(&world, &server).await.first_index()), (vec![], 2));
}

#[tokio::test(start_paused = true)]
async fn expired_beginning_is_a_fault_unless_keep_allows_it() {
    let (world, mut server) = backed_up("").await;
    world.bucket.delete(&world.bucket.paths().await[0]).await.unwrap();
    world.settle().await;
    assert_eq!(server.faults(), [Loss]);
    refollow(&world, &mut server, Settings { prunes: false, ..settings("3min") }).await;
    assert_eq!((server.faults(), catalog(&world, &server).await.first_index()), (vec![], 1));
}

#[tokio::test(start_paused = true)]
async fn restore_takes_the_younger_history_and_keep_deletes_the_older_one() {
    let (world, server) = backed_up("6min").await;
    let (old, disk) = (server.history().unwrap(), server.disk().clone());
    drop(server);
    sleep(Duration::from_hours(1)).await;
    let mut restored = world.restore(&disk, 1, old).await;
    assert_eq!(restored.faults(), [Behind]);
    refollow(&world, &mut restored, settings("6min")).await;
    assert_eq!((restored.faults(), world.choose(Goal::Newest).await), (vec![], restored.history()));
    assert_eq!(world.choose(Goal::Time(disk.log[3].entry.time_us)).await, Some(old));
    sleep(Duration::from_mins(7)).await;
    assert_eq!(world.store.histories().await.unwrap(), [restored.history().unwrap()]);
}

#[tokio::test(start_paused = true)]
async fn short_keep_spares_the_histories_of_an_idle_original_and_of_a_stranger() {
    let (world, original) = backed_up("14d").await;
    let disk = original.disk().clone();
    let (mut stranger, mut drill) =
        (world.new_server().await, world.restore(&disk, 3, original.history().unwrap()).await);
    refollow(&world, &mut stranger, settings("1min")).await;
    stranger.unfollow();
    refollow(&world, &mut drill, settings("1min")).await;
    assert_eq!((original.faults(), drill.faults()), (vec![Foreign], vec![Foreign, Keep]));
    drill.accept();
    sleep(Duration::from_mins(10)).await;
    assert_eq!((drill.faults(), catalog(&world, &original).await.first_index()), (vec![], 0));
    assert!(original.is_restorable().await && stranger.is_restorable().await);
}

#[tokio::test(start_paused = true)]
async fn clone_that_writes_first_does_not_spoil_the_backup_of_its_idle_original() {
    let (world, mut original) = backed_up("").await;
    let mut clone = world.boot(original.disk().clone());
    clone.write().await;
    clone.follow(settings(""));
    sleep(Duration::from_secs(1)).await;
    original.write().await;
    world.settle().await;
    assert!(original.is_restorable().await && clone.is_restorable().await);
    assert_eq!(
        (original.faults(), clone.faults(), world.choose(Goal::Newest).await),
        (vec![Foreign], vec![Foreign], None)
    );
}

#[tokio::test(start_paused = true)]
async fn interval_limits_the_number_of_pieces() {
    let (world, mut server) = backed_up("").await;
    refollow(&world, &mut server, Settings { interval: Duration::from_mins(1), ..settings("") }).await;
    for _ in 0..100 {
        server.write().await;
        sleep(Duration::from_secs(1)).await;
    }
    world.settle().await;
    assert_eq!(catalog(&world, &server).await.pieces_within(3, u64::MAX).count(), 3);
    assert!(server.is_restorable().await);
}

#[tokio::test(start_paused = true)]
async fn patient_restore_outlasts_ten_minutes_of_failures() {
    let (world, mut server) = backed_up("").await;
    server.unfollow();
    world.bucket.0.lock().unwrap().failures = 600;
    assert!(!server.is_restorable().await);
    let patient = world.store.clone().patient(Arc::new(|_| {}));
    assert_eq!(restore(&patient, server.history().unwrap(), Goal::Newest).await.unwrap().0, 3);
}

#[tokio::test(start_paused = true)]
async fn emptied_piece_is_stored_again() {
    let (world, mut server) = backed_up("").await;
    for _ in 0..2 {
        server.write().await;
        world.settle().await;
    }
    let paths = world.bucket.paths().await;
    world.bucket.put(&paths[paths.len() - 2], "".into()).await.unwrap();
    assert!(!server.is_restorable().await);
    world.settle().await;
    assert!(server.is_restorable().await);
}

#[tokio::test(start_paused = true)]
async fn backup_that_began_in_the_mount_point_neither_continues_nor_prunes_the_returning_history() {
    let (world, mut server) = backed_up("").await;
    let (old, disk) = (server.history().unwrap(), std::mem::take(&mut *world.bucket.0.lock().unwrap()));
    refollow(&world, &mut server, settings("30s")).await;
    server.accept();
    server.write().await;
    world.settle().await;
    *world.bucket.0.lock().unwrap() = disk;
    server.write().await;
    world.settle().await;
    assert_eq!((server.faults(), restore(&world.store, old, Goal::Newest).await.unwrap().0), (vec![Loss], 3));
    server.accept();
    world.settle().await;
    let spans = Catalog::read(&world.store, old).await.unwrap().spans();
    assert_eq!((server.faults(), spans[0].first.log_index, spans[0].last.log_index), (vec![Keep], 0, 3));
    assert!(server.is_restorable().await && world.choose(Goal::Newest).await == server.history());
}

#[tokio::test(start_paused = true)]
async fn restored_copy_with_a_shorter_keep_does_not_delete_its_parent_unasked() {
    let (world, mut original) = backed_up("14d").await;
    original.unfollow();
    let (old, disk) = (original.history().unwrap(), original.disk().clone());
    let mut copy = world.restore(&disk, 3, old).await;
    copy.follow(settings("5min"));
    sleep(Duration::from_mins(8)).await;
    assert_eq!((copy.faults(), original.is_restorable().await), (vec![Keep], true));
    world.store.delete(copy.history().unwrap(), "base", |_| true).await.unwrap();
    assert_eq!(world.choose(Goal::Newest).await, None, "the parent is taken in place of a lost history");
}

#[tokio::test(start_paused = true)]
async fn verification_is_expected_from_the_first_report_on() {
    let (world, mut server) = backed_up("").await;
    let due_us = |server: &Server| server.disk().stores.expected().next()?.verification.as_ref()?.due_us();
    let first = due_us(&server);
    refollow(&world, &mut server, settings("")).await;
    assert!(first.is_some() && due_us(&server) == first, "a restart has put the verification off");
}

#[tokio::test(start_paused = true)]
async fn idle_cluster_gets_a_new_base_by_the_clock() {
    let (world, mut server) = backed_up("1h").await;
    refollow(&world, &mut server, Settings { prunes: false, ..settings("1h") }).await;
    let old = world.bucket.paths().await.into_iter().filter(|path| path.as_ref().contains("/base/"));
    world.bucket.0.lock().unwrap().archived.extend(old);
    assert!(!server.is_restorable().await);
    sleep(Duration::from_hours(1)).await;
    assert_eq!((server.faults(), server.is_restorable().await), (vec![], true));

    let bases = catalog(&world, &server).await.complete_bases();
    let uploaded_us = catalog(&world, &server).await.bases[&bases[bases.len() - 1]].uploaded_us;
    refollow(&world, &mut server, Settings { prunes: false, ..settings("1h") }).await;
    let restarted = catalog(&world, &server).await;
    assert!(restarted.bases.values().all(|base| base.uploaded_us <= uploaded_us), "a restart has stored a base");

    let outline = Outline::of(&world.store, &restarted).await.unwrap();
    let written_us = restarted.last_moment().unwrap().time_us;
    assert!(!outline.is_expired(written_us + 1_800_000_000), "the idle history has expired with its last write");
    assert!(outline.is_expired(written_us + 7_200_000_000));
}

#[tokio::test(start_paused = true)]
async fn store_shows_a_lost_first_base_within_keep_until_that_is_accepted() {
    let (world, server) = backed_up("14d").await;
    assert_eq!(catalog(&world, &server).await.missing_beginning(0), None);
    world.bucket.delete(&world.bucket.paths().await[0]).await.unwrap();
    world.settle().await;
    let damaged = catalog(&world, &server).await;
    assert!(damaged.missing_beginning(0).is_some());
    assert_eq!(damaged.missing_beginning(damaged.complete_bases()[0].time_us), None);
    server.accept();
    world.settle().await;
    let accepted = catalog(&world, &server).await;
    assert_eq!((server.faults(), accepted.missing_beginning(0), accepted.missing()), (vec![], None, vec![]));
}

#[tokio::test(start_paused = true)]
async fn accepted_hole_passes_verify_and_earlier_times_are_still_watched() {
    let (world, mut server) = backed_up("").await;
    server.write().await;
    world.settle().await;
    server.erase().await;
    world.settle().await;
    // The piece of entry 2 ends at a base, so only the times before that base are lost with it.
    for lost in [2, 4] {
        let piece = catalog(&world, &server).await.last_piece_after(lost - 1, lost).unwrap();
        let piece = ObjectName::Piece(piece).to_string();
        world.store.delete(server.history().unwrap(), "log", move |name| name == piece).await.unwrap();
        world.settle().await;
        assert_eq!(server.faults(), [Loss]);
        server.accept();
        world.settle().await;
    }
    let verdict = verify(&world.store, &catalog(&world, &server).await, i64::MIN, &|_, _| {}).await.unwrap();
    assert_eq!((server.faults(), verdict.faults.len(), verdict.spans.len()), (vec![], 0, 3));
    world.bucket.delete(&world.bucket.paths().await[0]).await.unwrap();
    world.settle().await;
    assert_eq!(server.faults(), [Loss]);
}

#[tokio::test(start_paused = true)]
async fn cluster_that_is_set_back_beneath_its_follower_begins_a_history_although_its_log_is_purged() {
    let (world, mut server) = backed_up("").await;
    let (old, mut copy) = (server.history(), world.boot(server.disk().clone()));
    server.write().await;
    world.settle().await;
    for _ in 0..3 {
        copy.write().await;
    }
    copy.disk().purge();
    server.set_back(copy.disk().clone());
    world.settle().await;
    assert!(server.history() != old && server.is_restorable().await);
}

#[tokio::test(start_paused = true)]
async fn second_restore_does_not_delay_the_deletion_of_the_first_history() {
    let (world, mut server) = backed_up("6min").await;
    let first = server.history().unwrap();
    for _ in 0..2 {
        let (old, disk) = (server.history().unwrap(), server.disk().clone());
        server = world.restore(&disk, disk.last_index(), old).await;
        refollow(&world, &mut server, settings("6min")).await;
        server.erase().await;
        world.settle().await;
    }
    sleep(Duration::from_mins(2)).await;
    let histories = world.store.histories().await.unwrap();
    assert_eq!((server.faults(), histories.len(), histories.contains(&first)), (vec![], 2, false));
}

#[tokio::test(start_paused = true)]
async fn each_failed_verification_gets_a_base_and_outlasts_forget() {
    let (world, mut server) = backed_up("").await;
    for forgets in [false, false, true] {
        for _ in 0..2 {
            server.write().await;
            world.settle().await;
        }
        let paths = world.bucket.paths().await;
        world.bucket.put(&paths[paths.len() - 2], "changed".into()).await.unwrap();
        assert!(!server.is_restorable().await);
        server.fail_verification();
        if forgets {
            server.disk().stores.forget(None);
        }
        world.settle().await;
        assert_eq!((server.faults(), server.is_restorable().await), (vec![Verify], true));
    }
}

#[tokio::test(start_paused = true)]
async fn two_followers_begin_one_history_after_forget() {
    let (world, mut server) = backed_up("").await;
    server.unfollow();
    server.disk().stores.forget(None);
    (0..2).for_each(|_| server.follow(settings("")));
    world.settle().await;
    assert_eq!((server.faults(), world.store.histories().await.unwrap().len()), (vec![], 2));
    assert_eq!(world.choose(Goal::Newest).await, server.history());
}

#[tokio::test(start_paused = true)]
async fn first_base_of_a_slower_follower_leaves_no_hole() {
    for (is_killed, is_purged) in [(false, false), (true, false), (false, true), (true, true)] {
        let world = World::new(1);
        let mut server = world.new_server().await;
        world.bucket.0.lock().unwrap().next_base_takes = Some(Duration::from_secs(15));
        for _ in 0..2 {
            if is_killed {
                server.unfollow();
            }
            server.follow(settings(""));
            for _ in 0..3 {
                sleep(Duration::from_secs(1)).await;
                server.write().await;
            }
        }
        sleep(Duration::from_secs(2)).await;
        if is_purged {
            server.disk().purge();
        }
        world.settle().await;
        let verdict = verify(&world.store, &catalog(&world, &server).await, i64::MIN, &|_, _| {}).await.unwrap();
        let found = (server.faults(), verdict.faults.len(), verdict.spans[0].first.log_index, verdict.spans.len());
        assert_eq!(found, (vec![], 0, 0, 1 + usize::from(is_purged)), "killed: {is_killed}, purged: {is_purged}");
    }
}
