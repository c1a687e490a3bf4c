//! The signatures for Stripe, GitHub and Twilio were made by these providers' libraries for Node.js.

use SignatureScheme::{Github, Hmac, Slack, Stripe, Token, Twilio};

use super::*;

const BODY: &str = "{\"id\": \"ü\"}";
const SIGNED_AT_S: i64 = 1_700_000_000;
const STRIPE: &str = "t=1700000000,v1=69ae50efadbd61be16199cba48dde299d2c58c52ef0d46b2c2adc04a3f5ac57b";
const SLACK: &str = "v0=2f93f620e4cd6a5d57decf720d4948f81ff8124507e20a82c317b3d5566529ed";

struct Sent<'a> {
    target: &'a str,
    body: &'a str,
    secret: &'a str,
    now_s: i64,
}

const SENT: Sent<'_> = Sent { target: "/v1/webhook/sms", body: BODY, secret: "s3cret", now_s: SIGNED_AT_S };

fn check(scheme: SignatureScheme, signature: &str, sent: &Sent<'_>) -> Result<(), String> {
    let site = Site { origin: "https://shop.example".to_owned(), path: "/eu".to_owned(), always_has_tls: true };
    let mut headers = HeaderMap::new();
    headers.insert("x-slack-request-timestamp", SIGNED_AT_S.into());
    let signed =
        Signed { site: &site, target: sent.target, endpoint_id: None, headers: &headers, body: sent.body.as_bytes() };
    signed.check(scheme, signature, sent.secret, sent.now_s)
}

#[test]
fn signature_fits_only_its_body_and_its_secret() {
    let hashed = "/v1/webhook/sms?bodySHA256=7c31fad0247441217479a5a3e9042b480a31b52b628042662f22a5b1aa94c6b9";
    let form = "Url=b&To=%2B41+79&Body=Gr%C3%BC%C3%9Fe+%26+mehr&Url=a";
    for (scheme, signature, sent) in [
        (Stripe, STRIPE, SENT),
        (Stripe, &*STRIPE.replace("v1=", "v1=00,v0=11,v1="), SENT),
        (Slack, SLACK, SENT),
        (Github, "sha256=352c2b5aacd1ae4adfec5a0eaeef1b9130b3a5e4c8a397b48f79d76adf6a381a", SENT),
        (Hmac, "NSwrWqzRrkrf7FoOru8bkTCzpeTIo5e0j3nXat9qOBo=", SENT),
        (Twilio, "v7ZSTPLm8wo+fqTIs0Fu9/IhYHA=", Sent { target: "/v1/webhook/sms?a=1", body: form, ..SENT }),
        (Twilio, "FnifHAhJCKlXxGk6jwnhS4nzTn8=", Sent { target: hashed, ..SENT }), // Signed with the port 443.
    ] {
        assert_eq!(check(scheme, signature, &sent), Ok(()), "{signature}");
        assert!(check(scheme, signature, &Sent { body: &format!("{} ", sent.body), ..sent }).is_err(), "{signature}");
        assert!(check(scheme, signature, &Sent { secret: "other", ..sent }).is_err(), "{signature}");
        for malformed in ["", "ü", "t=,v1=", "v0=", "sha256=", &signature[..signature.len() - 2]] {
            assert!(check(scheme, malformed, &sent).is_err(), "{scheme:?} {malformed}");
        }
    }
}

#[test]
fn signature_with_a_time_is_valid_for_five_minutes() {
    for (scheme, signature) in [(Stripe, STRIPE), (Slack, SLACK)] {
        let after = |seconds| check(scheme, signature, &Sent { now_s: SIGNED_AT_S + seconds, ..SENT });
        assert_eq!((after(300), after(-300)), (Ok(()), Ok(())));
        assert!(after(301).unwrap_err().contains("301 s from the node's clock") && after(-301).is_err());
    }
    let renewed = STRIPE.replace("t=1700000000", "t=1700000900");
    assert!(check(Stripe, &renewed, &Sent { now_s: SIGNED_AT_S + 900, ..SENT }).is_err());
}

#[test]
fn token_may_have_a_scheme_before_it() {
    let sent = Sent { secret: "ann:s3cret", ..SENT };
    for (given, expected) in [
        ("ann:s3cret", true),
        ("bearer ann:s3cret", true),
        ("Basic YW5uOnMzY3JldA==", true),
        ("Bearer ann:s3cre", false),
        ("Bearer ", false),
    ] {
        assert_eq!(check(Token, given, &sent).is_ok(), expected, "{given}");
    }
}
