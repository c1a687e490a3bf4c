//! Books seats. A seat is held for some minutes, and released if nobody pays for it in that time.
#![forbid(unsafe_code)]

use std::{collections::BTreeMap, time::Duration};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service::{Answer, Context, Request, TimerId, service};

/// The topic to which all events are sent.
const SEATS: &str = "seats";

#[derive(Debug, Serialize, Deserialize)]
pub struct Hall {
    rows: u32,
    hold_seconds: u64,
    seats: BTreeMap<String, Booking>,
    #[serde(default)]
    ticket_url: Option<String>,
    #[serde(default)]
    tickets_sent: u32,
}

/// The hall's configuration.
#[derive(Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Number of rows, each with 10 seats.
    rows: u32,
    /// How long a seat is held, in seconds.
    hold_seconds: u64,
    /// The server that sends a ticket for each seat that was paid for.
    ticket_url: Option<String>,
}

impl Default for Config {
    fn default() -> Self {
        Self { rows: 100, hold_seconds: 900, ticket_url: None }
    }
}

/// The booking of a seat.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Booking {
    /// Who has booked the seat.
    name: String,
    /// The code that is needed to pay for the seat.
    code: String,
    /// When an unpaid seat is released, in milliseconds since 1970. None after payment.
    until_ms: Option<i64>,
    #[serde(default)]
    hold: Option<TimerId>,
}

/// Why a request for a seat was refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Refusal {
    /// The seat is already booked.
    Taken,
    /// There is no such seat.
    Unknown,
    /// No booking with this code exists, or it has been released.
    NotHeld,
}

/// JSON body of a request to the ticket server.
#[derive(Serialize)]
struct Ticket<'a> {
    seat: &'a str,
    name: &'a str,
}

/// An event: a seat was booked or released.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Changed {
    /// The seat's name.
    pub seat: String,
    /// Whether the seat can be booked now.
    pub free: bool,
}

#[service(app = "hall", schema = 1, events(Changed))]
impl Hall {
    #[init]
    fn new(Config { rows, hold_seconds, ticket_url }: Config) -> Self {
        Self { rows, hold_seconds, seats: BTreeMap::new(), ticket_url, tickets_sent: 0 }
    }

    /// Takes changed settings. No row can be removed, as its seats may be booked.
    #[configure]
    fn configure(&mut self, config: Config) -> Result<(), String> {
        if config.rows < self.rows {
            return Err(format!("the hall has {} rows, and can only grow", self.rows));
        }
        (self.rows, self.hold_seconds, self.ticket_url) = (config.rows, config.hold_seconds, config.ticket_url);
        Ok(())
    }

    /// Holds a seat until it is paid for.
    fn book(&mut self, cx: &mut Context, seat: String, name: String) -> Result<Booking, Refusal> {
        // Checked before anything changes: the host undoes changes only if the client gets an `Err`.
        self.check(&seat)?;
        let (hold, code) = (Duration::from_secs(self.hold_seconds), cx.id());
        let timer = cx.after(hold, Timer::Release { seat: seat.clone() });
        let until_ms = cx.now_ms() + hold.as_millis() as i64;
        let booking = Booking { name, code, until_ms: Some(until_ms), hold: Some(timer) };
        self.seats.insert(seat.clone(), booking.clone());
        cx.emit(SEATS, &Changed { seat, free: false });
        Ok(booking)
    }

    /// Books several seats, or none.
    fn book_all(&mut self, cx: &mut Context, seats: Vec<String>, name: String) -> Result<Vec<Booking>, Refusal> {
        // If one booking fails, the client gets an `Err`, and the host undoes the others.
        seats.into_iter().map(|seat| self.book(cx, seat, name.clone())).collect()
    }

    /// Pays for a seat. The holder gets a ticket.
    fn pay(&mut self, cx: &mut Context, seat: String, code: String) -> Result<(), Refusal> {
        let booking = self.seats.get_mut(&seat).filter(|booking| booking.code == code).ok_or(Refusal::NotHeld)?;
        if booking.until_ms.take().is_none() {
            return Ok(()); // The seat is already paid for, and a second payment must not send a second ticket.
        }
        if let Some(timer) = booking.hold.take() {
            cx.cancel(timer);
        }
        if let Some(url) = &self.ticket_url {
            // The server recognises a repeated request by its key, so the cluster may retry.
            let ticket = Request::post(url).header("idempotency-key", &cx.id());
            let ticket = ticket.json(&Ticket { seat: &seat, name: &booking.name });
            // Enable the URL's `{secret:…}` placeholders. That is safe only because the operator, not a user, has
            // supplied the URL.
            let ticket = url.matches("{secret:").fold(ticket, |ticket, _| ticket.secrets_in(":url"));
            cx.fetch(ticket, Timer::Sent { seat });
        }
        Ok(())
    }

    /// All booked seats, with the names of their holders.
    fn seats(&self) -> BTreeMap<&str, &str> {
        self.seats.iter().map(|(seat, booking)| (seat.as_str(), booking.name.as_str())).collect()
    }

    /// The booked places of each row, with the names of their holders.
    fn rows(&self) -> BTreeMap<u32, Vec<(u32, &str)>> {
        let mut rows = BTreeMap::<u32, Vec<(u32, &str)>>::new();
        for (seat, booking) in &self.seats {
            let (row, place) = parts(seat).expect("only known seats are booked");
            rows.entry(row).or_default().push((place, &booking.name));
        }
        rows
    }

    /// How many tickets were sent.
    fn tickets_sent(&self) -> u32 {
        self.tickets_sent
    }

    /// How many seats can be booked.
    fn free(&self) -> u64 {
        u64::from(self.rows) * 10 - self.seats.len() as u64
    }

    #[timer]
    fn sent(&mut self, cx: &mut Context, answer: &Answer, seat: String) {
        match answer.success() {
            Ok(_) => self.tickets_sent += 1,
            Err(why) => cx.log(&format!("the ticket for {seat} wasn't sent: {why}")),
        }
    }

    #[timer]
    fn release(&mut self, cx: &mut Context, seat: String) {
        self.seats.remove(&seat);
        cx.emit(SEATS, &Changed { seat, free: true });
    }

    /// The hall has no private events.
    #[topics]
    fn may_follow(&self, _topic: String) -> bool {
        true
    }
}

impl Hall {
    fn check(&self, seat: &str) -> Result<(), Refusal> {
        let existing = parts(seat).filter(|(row, place)| (1..=self.rows).contains(row) && (1..=10).contains(place));
        // The name is the key in `seats`, so another spelling such as `03-7` would book the seat a second time.
        match existing.filter(|(row, place)| seat == format!("{row}-{place}")) {
            None => Err(Refusal::Unknown),
            Some(_) if self.seats.contains_key(seat) => Err(Refusal::Taken),
            Some(_) => Ok(()),
        }
    }
}

/// Parses a seat name such as `3-7` into `(row, place)`.
fn parts(seat: &str) -> Option<(u32, u32)> {
    let (row, place) = seat.split_once('-')?;
    Some((row.parse().ok()?, place.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use service::testing::{Harness, event};

    use super::*;

    #[test]
    fn unpaid_seat_is_released() {
        let mut hall = Harness::<Hall>::configured(r#"{"rows": 2, "hold_seconds": 60}"#);
        let [paid, held] = ["1-1", "1-2"].map(|seat| hall.book(None, seat, "ann").unwrap());
        assert_eq!(hall.book(None, "1-1", "bob"), Err(Refusal::Taken));
        assert_eq!(hall.state().seats["1-1"], paid, "the refused booking has left nothing");
        for unknown in ["3-1", "01-1", "+1-1", "1-01"] {
            assert_eq!(hall.book(None, unknown, "ann"), Err(Refusal::Unknown), "{unknown}");
        }
        hall.pay(None, "1-1", paid.code).unwrap();
        hall.advance(Duration::from_secs(59));
        assert_eq!(hall.free(None), 18);
        hall.advance(Duration::from_secs(2));
        assert_eq!(hall.rows(None), BTreeMap::from([(1, vec![(1, "ann".to_owned())])]));
        let changes = [("1-1", false), ("1-2", false), ("1-2", true)];
        assert_eq!(hall.events(SEATS), changes.map(|(seat, free)| event(&Changed { seat: seat.to_owned(), free })));
        assert_eq!(hall.pay(None, "1-2", held.code), Err(Refusal::NotHeld));
    }

    #[test]
    fn paid_seat_gets_a_ticket() {
        let mut hall = Harness::<Hall>::configured(r#"{"ticket_url": "https://mail.example/send"}"#);
        for (seat, answer) in [("1-1", Answer::new(200, "")), ("1-2", Answer::failed("no connection"))] {
            let booking = hall.book(None, seat, "ann").unwrap();
            hall.pay(None, seat, booking.code.clone()).unwrap();
            hall.pay(None, seat, booking.code).unwrap();
            assert_eq!(hall.fetches().len(), 1, "a second payment sends no ticket");
            let ticket = hall.fetches().remove(0);
            assert_eq!(ticket.url(), "https://mail.example/send");
            assert_eq!(ticket.body(), format!(r#"{{"seat":"{seat}","name":"ann"}}"#).as_bytes());
            hall.answer(&ticket, &answer);
        }
        assert_eq!((hall.tickets_sent(None), hall.fetches().len()), (1, 0));
    }

    #[test]
    fn several_seats_are_booked_together_or_not_at_all() {
        let mut hall = Harness::<Hall>::configured("");
        hall.book(None, "1-3", "ann").unwrap();
        let seats = ["1-1", "1-2", "1-3"].map(str::to_owned).to_vec();
        assert_eq!(hall.book_all(None, seats, "bob"), Err(Refusal::Taken));
        assert_eq!(hall.state().seats.len(), 1);
        hall.advance(Duration::from_secs(901));
        assert_eq!(hall.state().seats.len(), 0, "no timer of the refused request was left");
        let mut hall = hall.swap::<Hall>("").unwrap();
        assert_eq!(hall.free(None), 1_000);
    }

    #[test]
    fn invalid_calls_get_helpful_errors() {
        let mut hall = Harness::<Hall>::configured("");
        let ann = hall.connect();
        for (request, why) in [
            (r#"{"bok": {}}"#, "no method \"bok\", but book, book_all, pay, seats, rows, tickets_sent, free"),
            (r#"{"book": {"seat": "1-1"}}"#, "missing field `name`"),
            (r#"{"book": {"seat": "1-1", "nam": "ann"}}"#, "unknown field `nam`"),
            (r#"{"book": {"seat": "1-1", "name": "ann"}, "free": {}}"#, "calls one method"),
            (r#"{"book": {"seat": "1-1", "name": "ann"}} x"#, "trailing"),
            ("book", "expected"),
            ("", "EOF"),
        ] {
            let error = hall.call::<()>(ann, request).unwrap_err().to_string();
            assert!(error.replace("\\\"", "\"").contains(why), "{request}: {error}");
            assert_eq!(hall.state().seats.len(), 0, "{request}");
        }
        let error = hall.query::<()>(r#"{"book": {"seat": "1-1", "name": "ann"}}"#).unwrap_err();
        assert!(error.to_string().contains("changes the state"), "{error}");
    }
}
