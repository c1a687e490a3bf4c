//! Tests the service that the guide's pages on timers, fetches, webhooks, users and live queries quote.
//! `statemachine/typescript/tests/guide` has it in TypeScript.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    time::Duration,
};

use serde::{Deserialize, Serialize};
use serde_json::json;
use service::{Answer, Context, Profile, Request, Response, User, Webhook, service, testing::Harness};

#[derive(Default, Serialize, Deserialize)]
struct Hall {
    holders: BTreeMap<String, User>,
    paid: BTreeSet<String>,
    profiles: BTreeMap<User, Profile>,
    /// Prices, and the seats that cost so much.
    by_price: BTreeSet<(u32, String)>,
}

#[service(app = "hall", schema = 1)]
impl Hall {
    fn offer(&mut self, cx: &mut Context, seat: String, price: u32) -> Result<(), String> {
        self.by_price.insert((price, seat));
        cx.at("02:00 Europe/Berlin", Timer::CleanUp {})?;
        Ok(())
    }

    #[timer]
    fn clean_up(&mut self) {
        self.by_price.clear();
    }

    fn cheapest(&self, after: Option<(u32, String)>, until: Option<(u32, String)>) -> Vec<&(u32, String)> {
        let offers = self.by_price.range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        match until {
            Some(until) => offers.take_while(|offer| **offer <= until).collect(),
            None => offers.take(50).collect(),
        }
    }

    fn book(&mut self, cx: &mut Context, seat: String) -> Result<(), String> {
        let user = cx.user().ok_or("log in first")?;
        self.holders.insert(seat.clone(), user);
        cx.after(Duration::from_mins(15), Timer::Release { seat });
        Ok(())
    }

    #[timer]
    fn release(&mut self, seat: String) {
        if !self.paid.contains(&seat) {
            self.holders.remove(&seat);
        }
    }

    fn pay(&mut self, cx: &mut Context, seat: String, to: String) {
        self.paid.insert(seat.clone());
        let mail = Request::post("https://mail.example/send")
            .header("authorization", "Bearer {secret:mail}")
            .json(&json!({ "to": to, "text": format!("Your seat is {seat}.") }));
        cx.fetch(mail, Timer::Mailed { seat });
    }

    #[timer]
    fn mailed(&mut self, cx: &mut Context, answer: &Answer, seat: String) {
        if let Err(why) = answer.success() {
            cx.log(&format!("no ticket for {seat}: {why}"));
        }
    }

    #[webhook]
    fn slack_command(&mut self, hook: Webhook) -> Result<Response, String> {
        let seat = hook.field("text").filter(|text| !text.is_empty()).ok_or("which seat?")?;
        Ok(Response::json(&json!({ "text": self.status(&seat) })))
    }

    #[webhook(unsigned)]
    fn message(&mut self, hook: Webhook) -> Result<String, Response> {
        if hook.verb() == "GET" {
            return Ok(hook.parameter("hub.challenge").unwrap_or_default());
        }
        if !hook.is_signed() {
            return Err(Response::from("the signature is missing").with_status(401));
        }
        Ok("thanks".to_owned())
    }

    #[logged_in]
    fn welcome(&mut self, cx: &mut Context, profile: Profile) -> Result<(), String> {
        let user = cx.user().ok_or("nobody logs in")?;
        if profile.scopes.is_none() {
            self.profiles.insert(user, profile); // name, email, is_email_verified, groups
        }
        Ok(())
    }

    #[topics]
    fn may_follow(&self, cx: &Context, topic: String) -> bool {
        topic == "seats" || cx.user().is_some_and(|user| topic == format!("messages/{user}"))
    }
}

impl Hall {
    fn status(&self, seat: &str) -> &'static str {
        if self.holders.contains_key(seat) { "taken" } else { "free" }
    }
}

#[test]
fn paid_seat_gets_a_ticket_and_unpaid_seat_is_released() {
    let (mut hall, ann) = (Harness::<Hall>::new(), User::from("openid:https://id.example#7"));
    assert_eq!(hall.book(None, "A1").unwrap_err(), "log in first");
    hall.book(&ann, "A1").unwrap();
    hall.book(&ann, "A2").unwrap();
    hall.pay(&ann, "A1", "ann@example.org");
    let mail = hall.fetches().remove(0);
    assert_eq!(mail.header("authorization"), Some("Bearer {secret:mail}"));
    hall.answer(&mail, &Answer::failed("no answer"));
    hall.advance(Duration::from_mins(16));
    assert_eq!(hall.slack_command(Webhook::post("text=A1")).body(), br#"{"text":"taken"}"#);
    assert_eq!(hall.slack_command(Webhook::post("text=A2")).body(), br#"{"text":"free"}"#);
    assert_eq!(hall.slack_command(Webhook::post("text=")).body(), b"which seat?");
}

#[test]
fn offers_come_in_pages_until_the_night() {
    let mut hall = Harness::<Hall>::new();
    hall.offer(None, "A1", 9).unwrap();
    hall.offer(None, "A2", 5).unwrap();
    assert_eq!(hall.cheapest(None, Some((5, "A2".to_owned())), None), [(9, "A1".to_owned())]);
    hall.advance(Duration::from_hours(25));
    assert!(hall.cheapest(None, None, None).is_empty());
}

#[test]
fn portion_with_both_ends_grows_instead_of_dropping_offers() {
    let mut hall = Harness::<Hall>::new();
    for price in 10..90 {
        hall.offer(None, "A1", price).unwrap();
    }
    let last = hall.cheapest(None, None, None).pop();
    hall.offer(None, "B1", 5).unwrap();
    let portions = [hall.cheapest(None, None, last.clone()), hall.cheapest(None, last, None)];
    assert_eq!(portions[0].len(), 51);
    assert!(portions.iter().flatten().eq(&hall.state().by_price));
}

#[test]
fn only_the_challenge_needs_no_signature() {
    let mut hall = Harness::<Hall>::new();
    assert_eq!(hall.message(Webhook::new("GET", "hub.challenge=7", "").unsigned()).body(), b"7");
    assert_eq!(hall.message(Webhook::post("").unsigned()).status, Some(401));
}

#[test]
fn user_has_a_profile_and_a_private_topic() {
    let (mut hall, ann) = (Harness::<Hall>::new(), User::from("openid:https://id.example#7"));
    hall.welcome(&ann, Profile::default()).unwrap();
    assert!(hall.state().profiles.contains_key(&ann));
    assert!(hall.may_follow(&ann, format!("messages/{ann}")));
    assert!(!hall.may_follow(None, format!("messages/{ann}")));
}
