//! Books 200 seats while nodes are killed. Checks that the event for each seat arrives once and in order, and that the
//! watched number of free seats never goes back in time.

use hall_client::{Cluster, Error, Event, Hall, Refusal};

fn main() {
    let endpoints = std::env::args().nth(1).expect("endpoints");
    let hall = Hall(Cluster::new(endpoints.split(',')));
    let seats: Vec<String> = (0..200).map(|at| format!("{}-{}", at / 10 + 1, at % 10 + 1)).collect();
    let mut events = hall.0.subscribe("seats", None).expect("a subscription");
    hall.0.subscribe("row 1? ü#/%", None).expect("a topic of any text");
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for seat in &seats {
                assert_eq!(hall.book(seat.clone(), "ann".into()).expect("a booking").name, "ann");
                println!("{seat}");
            }
        });
        let watching = scope.spawn(|| {
            let mut free = vec![1001];
            for left in hall.watch_free() {
                free.push(left.expect("a result"));
                if free.ends_with(&[800]) {
                    break;
                }
            }
            free
        });
        for seat in &seats {
            let Event::Changed(changed) = events.next().expect("an event");
            assert_eq!(changed.seat, *seat, "events came otherwise");
        }
        let free = watching.join().expect("results");
        assert!(free.is_sorted_by(|earlier, later| earlier > later), "it went back in time: {free:?}");
    });
    assert_eq!(hall.seats().expect("an answer").len(), seats.len());
    assert!(hall.rows().expect("an answer")[&20].contains(&(10, "ann".to_owned())));
    let refused = hall.book("1-1".into(), "bob".into());
    assert!(matches!(refused, Err(Error::Refused(Refusal::Taken))), "{refused:?}");
    println!("all is well");
}
