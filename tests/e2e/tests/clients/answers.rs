//! Calls a scripted node for several seats, and prints what the client makes of each answer.
//!
//! Arguments: the node, seats to call for at once, seats to call for one after the other, and one for a deadline of a
//! second.

use std::{thread, time::Duration};

use hall_client::{Cluster, Error, Hall};

/// Returns the name of whoever has the seat, or the error.
fn outcome(hall: &Hall, seat: &str) -> String {
    match hall.book(seat.into(), "ann".into()) {
        Ok(booking) => format!("{seat}: {}", booking.name),
        Err(Error::Refused(_)) => format!("{seat}: refused"),
        Err(Error::Unanswered { .. }) => format!("{seat}: unanswered"),
        Err(Error::Invalid(why)) => format!("{seat}: {why}"),
    }
}

fn main() {
    let args: Vec<String> = std::env::args().collect();
    let mut hall = Hall(Cluster::new([&*args[1]]));
    thread::scope(|scope| {
        let hall = &hall;
        let calls: Vec<_> = args[2].split(',').map(|seat| scope.spawn(move || outcome(hall, seat))).collect();
        for call in calls {
            println!("{}", call.join().expect("an outcome"));
        }
    });
    for seat in args[3].split(',') {
        println!("{}", outcome(&hall, seat));
    }
    hall.0.deadline = Duration::from_secs(1);
    println!("{}", outcome(&hall, &args[4]));
}
