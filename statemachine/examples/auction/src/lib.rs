//! An auction: people sign up, offer things, and bid for them until a timer ends the sale.
#![forbid(unsafe_code)]

use std::{collections::BTreeMap, time::Duration};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service::{Accounts, Answer, Context, Request, User, service};

#[derive(Default, Serialize, Deserialize)]
pub struct Auction {
    accounts: Accounts,
    lots: Vec<Lot>,
    /// The e-mail addresses of the users who have given one.
    #[serde(default)]
    addresses: BTreeMap<User, String>,
    #[serde(default)]
    config: Config,
}

/// The auction's configuration.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// The server that sends e-mails.
    mail_url: String,
}

/// JSON body of a request to the mail server.
#[derive(Serialize)]
struct Mail<'a> {
    to: &'a str,
    text: &'a str,
}

/// Something that is or was for sale.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct Lot {
    number: u32,
    title: String,
    /// The highest bid, and who made it.
    price: u32,
    bidder: Option<User>,
    /// When the sale ends, in milliseconds since 1970.
    ends_ms: i64,
    is_over: bool,
}

#[service(app = "auction", schema = 1, accounts = accounts, web = "web")]
impl Auction {
    #[configure]
    fn configure(&mut self, config: Config) {
        self.config = config;
    }

    /// Sets the caller's e-mail address.
    fn set_address(&mut self, cx: &mut Context, address: String) -> Result<(), String> {
        let user = cx.user().ok_or("log in first")?;
        self.accounts.revoke_codes(&user); // They went to the old address.
        self.addresses.insert(user, address);
        Ok(())
    }

    /// Mails a code to somebody who has forgotten the password.
    fn forgot_password(&mut self, cx: &mut Context, name: String) -> Result<(), String> {
        let user = self.accounts.find(&name).ok_or("there is no such account")?;
        let code = self.accounts.password_code(cx, &user, Duration::from_hours(1))?;
        self.mail(cx, &user, &format!("Set a new password with this code: {code}"))
    }

    /// Offers something for sale.
    fn offer(&mut self, cx: &mut Context, title: String, seconds: u32) -> Result<(), String> {
        cx.user().ok_or("log in first")?;
        if title.is_empty() || title.chars().count() > 100 {
            return Err("a title has 1 to 100 letters".to_owned());
        }
        let (number, time) = (self.lots.len() as u32, Duration::from_secs(seconds.into()));
        let ends_ms = cx.now_ms() + time.as_millis() as i64;
        self.lots.push(Lot { number, title, price: 0, bidder: None, ends_ms, is_over: false });
        cx.after(time, Timer::End { lot: number });
        Ok(())
    }

    /// Bids for a lot.
    fn bid(&mut self, cx: &mut Context, lot: u32, amount: u32) -> Result<(), String> {
        let user = cx.user().ok_or("log in first")?;
        let lot = self.lots.get_mut(lot as usize).ok_or("there is no such lot")?;
        if lot.is_over {
            return Err(format!("the sale of {} is over", lot.title));
        }
        if amount <= lot.price {
            return Err(format!("bid more than {}", lot.price));
        }
        (lot.price, lot.bidder) = (amount, Some(user));
        Ok(())
    }

    /// Mails the caller a minute before a sale ends.
    fn remind_me(&mut self, cx: &mut Context, lot: u32) -> Result<(), String> {
        let user = cx.user().ok_or("log in first")?;
        let ends_ms = self.lots.get(lot as usize).ok_or("there is no such lot")?.ends_ms;
        let wait_ms = (ends_ms - cx.now_ms() - 60_000).max(0).unsigned_abs();
        cx.after(Duration::from_millis(wait_ms), Timer::Remind { lot, user });
        Ok(())
    }

    /// The newest lots.
    fn lots(&self) -> Vec<&Lot> {
        self.lots.iter().rev().take(50).collect()
    }

    #[timer]
    fn end(&mut self, lot: u32) {
        self.lots[lot as usize].is_over = true;
    }

    #[timer]
    fn remind(&mut self, cx: &mut Context, lot: u32, user: User) -> Result<(), String> {
        self.mail(cx, &user, &format!("The sale of {} ends in a minute.", self.lots[lot as usize].title))
    }

    #[timer]
    fn mailed(&mut self, cx: &mut Context, answer: &Answer) {
        if let Err(why) = answer.success() {
            cx.log(&format!("an e-mail wasn't sent: {why}"));
        }
    }
}

impl Auction {
    fn mail(&self, cx: &mut Context, user: &User, text: &str) -> Result<(), String> {
        let to = self.addresses.get(user).ok_or("this account has no e-mail address")?;
        // Enable the URL's `{secret:…}` placeholders. That is safe only because the operator, not a user, has supplied
        // the URL.
        let url = &self.config.mail_url;
        let mail = url.matches("{secret:").fold(Request::post(url), |mail, _| mail.secrets_in(":url"));
        cx.fetch(mail.json(&Mail { to, text }), Timer::Mailed {});
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use service::testing::Harness;

    use super::*;

    #[test]
    fn highest_bid_wins_when_the_time_is_up() {
        let mut auction = Harness::<Auction>::new();
        let [ann, bob] = ["ann", "bob"].map(User::account);
        auction.offer(&ann, "a lamp", 60).unwrap();
        auction.bid(&ann, 0, 5).unwrap();
        assert_eq!(auction.bid(&bob, 0, 5).unwrap_err(), "bid more than 5");
        auction.bid(&bob, 0, 6).unwrap();
        auction.advance(Duration::from_secs(61));
        assert_eq!(auction.bid(&ann, 0, 7).unwrap_err(), "the sale of a lamp is over");
        assert_eq!(auction.lots(None)[0].bidder, Some(bob));
    }

    #[test]
    fn reminders_and_codes_come_by_mail() {
        let mut auction = Harness::<Auction>::configured(r#"{"mail_url": "https://mail.example/send"}"#);
        let ann = auction.sign_up("ann");
        auction.offer(&ann, "a lamp", 600).unwrap();
        assert_eq!(auction.forgot_password(None, "ann").unwrap_err(), "this account has no e-mail address");
        auction.set_address(&ann, "ann@example.org").unwrap();
        auction.forgot_password(None, "ann").unwrap();
        auction.remind_me(&ann, 0).unwrap();
        auction.advance(Duration::from_secs(541));
        let mails = auction.fetches();
        for (mail, text) in
            mails.iter().zip(["Set a new password with this code: ", "The sale of a lamp ends in a minute."])
        {
            let mail: BTreeMap<String, String> = mail.json();
            assert!(mail["to"] == "ann@example.org" && mail["text"].starts_with(text), "{mail:?}");
        }
        assert_eq!(mails.len(), 2);
    }

    #[test]
    fn strangers_only_watch() {
        let mut auction = Harness::<Auction>::new();
        assert_eq!(auction.offer(None, "a lamp", 60).unwrap_err(), "log in first");
        assert!(auction.lots(None).is_empty());
    }
}
