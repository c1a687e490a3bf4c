use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use serde_json::{Value, json};

use super::*;

const LOGIN: &str = "Zq8vK2xWm5Rb7Tn4Yc1Hd9Fg6Js3Lp0A-_aBcDeFgH0";
const LONG: &str = "whsec_Zq8vK2xWm5Rb7Tn4+c1Hd9Fg6/s3Lp0A";
const SHORT: &str = "ann:a-password";
const STRANGER: WebhookSender<'_> = WebhookSender { user: None, signing_secret: None };
const SIGNER: WebhookSender<'_> = WebhookSender { user: None, signing_secret: Some(SHORT) };

fn token(claims: &Value) -> String {
    let encode = |part: &Value| BASE64_URL_SAFE_NO_PAD.encode(part.to_string());
    format!("{}.{}.c2ln", encode(&json!({ "alg": "ES256", "x5c": ["AAAA"] })), encode(claims))
}

fn login_token(issuer: &str, audience: &Value) -> String {
    token(&json!({ "iss": issuer, "aud": audience, "sub": "7", "exp": 1 }))
}

fn headers(lines: &[(&str, &str)]) -> HeaderMap {
    lines.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
}

/// Says whether `text` is logged from the headers, and from a body that isn't UTF-8.
fn is_logged(text: &str, line: (&str, &str), sender: &WebhookSender<'_>) -> [bool; 2] {
    let providers =
        [LoginConfig { issuer: "https://id.example".into(), audience: vec!["shop".into()], ..LoginConfig::default() }];
    let sent = headers(&[(line.0, &format!("{}{text}", line.1)), (line.0, "a=b")]);
    let credentials = Credentials::in_webhook(&sent, sender, &providers, &[LONG.into(), SHORT.into()]);
    let body = [b"\xffa=Bearer%20", text.as_bytes(), b". "].concat();
    let logged = credentials.overwrite(&body).unwrap_or(body);
    [format!("{:?}", credentials.remove_from(&sent)), String::from_utf8_lossy(&logged).into_owned()]
        .map(|logged| logged.contains(text))
}

#[test]
fn no_module_gets_cookies_or_tokens_that_only_a_node_takes() {
    let user = User::of_openid("https://id.example", "7").unwrap();
    for (text, line, sender) in [
        (LOGIN, ("Cookie", "a=b; replicator-login="), &STRANGER),
        (LOGIN, ("cookie", "__Host-replicator-login=stored:"), &STRANGER),
        (LOGIN, ("cookie", "a=b, replicator-login="), &STRANGER),
        (&token(&json!({ "exp": 1 })), ("x-token", ""), &STRANGER),
        ("a-verified-token", ("authorization", "Bearer "), &WebhookSender { user: Some(&user), ..STRANGER }),
    ] {
        assert_eq!(is_logged(text, line, sender), [false; 2], "{line:?}");
    }
}

#[test]
fn no_module_gets_credentials_that_could_be_a_senders_own() {
    for (text, line, sender) in [
        (LOGIN, ("AUTHORIZATION", "bEARER  "), &STRANGER),
        (&login_token("https://id.example", &json!("shop")), ("authorization", "Bearer "), &STRANGER),
        (&login_token("id.example", &json!(["a", "shop"])), ("x-forwarded-access-token", ""), &SIGNER),
        (LONG, ("x-key", ""), &STRANGER),
        ("whsec_Zq8vK2xWm5Rb7Tn4%2Bc1Hd9Fg6%2Fs3Lp0A", ("referer", "/?key="), &STRANGER),
        (&BASE64_STANDARD.encode(SHORT), ("x-original-authorization", "Basic "), &SIGNER),
    ] {
        assert_eq!(is_logged(text, line, sender), [false; 2], "{line:?}");
    }
}

#[test]
fn token_is_found_whatever_white_space_its_header_has() {
    let compact = login_token("https://id.example", &json!("shop"));
    let secret = compact.split_once('.').unwrap().1;
    for start in ["{", "{ ", "{\t", "{\n  ", "{\r\n\t", r#"{"0":0,"#, " {", "\n{"] {
        let header = BASE64_URL_SAFE_NO_PAD.encode(format!(r#"{start}"alg": "ES256" }}"#));
        assert_eq!(is_logged(&format!("{header}.{secret}"), ("x-token", ""), &STRANGER), [false; 2], "{start:?}");
    }
}

#[test]
fn text_that_is_joined_to_a_token_stays() {
    let (credentials, token) =
        (Credentials::in_webhook(&HeaderMap::new(), &STRANGER, &[], &[]), token(&json!({ "exp": 1 })));
    for before in ["homework_42_", "a.eyJ.", "ä"] {
        let overwritten = credentials.overwrite_text(&format!("{before}{token}.pdf"));
        assert_eq!(overwritten, Some(format!("{before}{}.pdf", "*".repeat(token.len()))));
    }
}

#[test]
fn senders_own_tokens_and_guesses_of_short_secrets_stay() {
    let logout = json!({ "http://schemas.openid.net/event/backchannel-logout": {} });
    for text in [
        "known-to-both",
        SHORT,
        &format!("{LOGIN}A"),
        &token(&json!({ "iss": "https://id.example", "aud": "shop", "events": {} })),
        &token(&json!({ "iss": "https://id.example", "aud": "shop", "sub": "7", "exp": 1, "events": logout })),
        &login_token("https://id.example", &json!("https://shop.example/push")),
        &login_token("https://other.example", &json!("shop")),
    ] {
        assert_eq!(is_logged(text, ("authorization", "Bearer "), &STRANGER), [true; 2], "{text}");
    }
    assert_eq!(is_logged(LOGIN, ("x-signature", ""), &STRANGER), [true; 2]);
    for cookie in ["theme=dark", "my-replicator-logo=big"] {
        assert_eq!(is_logged(cookie, ("cookie", "replicator-login=a; "), &STRANGER), [false, true]);
    }
    assert_eq!(is_logged("s3cret", ("proxy-authorization", ""), &STRANGER), [false, true]);
}

#[test]
fn added_header_does_not_change_a_signed_body() {
    for line in [("authorization", "Bearer "), ("cookie", "replicator-login=")] {
        assert_eq!(is_logged(LOGIN, line, &SIGNER), [false, true]);
    }
}

#[test]
fn answer_keeps_its_length_and_short_words() {
    let credentials = Credentials::in_answer(&["abcdef/ghijkl".to_owned(), "key".to_owned()]);
    let answer = credentials.overwrite_text(r#"{"key":"ä abcdef\/ghijkl"}"#);
    assert_eq!(answer.unwrap(), r#"{"key":"ä **************"}"#);
}

#[test]
fn secret_is_found_whichever_characters_are_escaped() {
    let credentials = Credentials::in_answer(&["+abcde/fghij=".to_owned()]);
    let around = |text: &str| format!(r#"100%ä%C3%A4\"{text}%20{text}\"#);
    for escaped in [r"+abcde/fghij\u003d", r"\u002Babcde\/fghij=", "%2babcde%2Ffghij%3d", r"%2Babcde\/fghij%3D"] {
        assert_eq!(credentials.overwrite_text(&around(escaped)), Some(around(&"*".repeat(escaped.len()))));
    }
    assert_eq!(credentials.overwrite_text(&around("%2Cabcde/fghij=")), None);
}

#[test]
fn logged_path_has_names_but_no_tokens() {
    assert_eq!(loggable_path(&format!("/v1/webhook/paid/{LOGIN}")), "/v1/webhook/paid/*");
    for (method, _) in crate::access::METHODS {
        assert_eq!(loggable_path(method), method);
    }
}
