//! Sends many mails at once, and records what became of them.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};
use service::{Answer, Context, Request, service};

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Mailer {
    answered: u32,
    /// For each mail that has failed, whether it may have arrived.
    failed: BTreeMap<u32, bool>,
}

#[derive(Serialize)]
struct Mail<'a> {
    number: u32,
    key: &'static str,
    text: &'a str,
}

#[service(app = "mailer", schema = 1)]
impl Mailer {
    /// Sends `count` mails with a user's `text`. Only those with odd numbers have an idempotency key.
    fn send(&mut self, cx: &mut Context, url: String, count: u32, text: String) {
        for number in 0..count {
            let mail = Request::post(&url)
                .query(&[("key", "{secret:mail}"), ("token", &text)])
                .json(&Mail { number, key: "{secret:mail}", text: &text })
                .timeout(Duration::from_secs(30));
            let mail = if number.is_multiple_of(2) { mail } else { mail.header("idempotency-key", &cx.id()) };
            cx.fetch(mail, Timer::Sent { number });
        }
    }

    fn answered(&self) -> u32 {
        self.answered
    }

    fn failed(&self) -> BTreeMap<u32, bool> {
        self.failed.clone()
    }

    #[timer]
    fn sent(&mut self, answer: &Answer, number: u32) {
        self.answered += 1;
        if answer.success().is_err() {
            self.failed.insert(number, answer.may_have_arrived());
        }
    }
}
