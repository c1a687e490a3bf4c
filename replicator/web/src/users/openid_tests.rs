//! Tests with tokens of a provider that runs in the same process.

use replicator_node::config::AccessConfig;
use serde_json::{Value, json};
use test_provider as provider;
use tonic::{
    Code, Status,
    codegen::http::{
        HeaderMap, HeaderValue, Request,
        header::{AUTHORIZATION, COOKIE},
    },
};

use super::{
    super::{LoginLink, ProviderAnswer, Users, cookie::Cookie, redirect::Authenticated},
    *,
};
use crate::{
    access::{PlainHttp, ToRoute},
    site::Site,
};

fn config(provider: &provider::Provider, keys: Option<String>) -> LoginConfig {
    LoginConfig {
        issuer: provider.issuer.clone(),
        audience: vec!["shop".to_owned()],
        keys,
        lasts: Duration::from_secs(3_600),
        ..LoginConfig::default()
    }
}

async fn started() -> (provider::Provider, Arc<Provider>) {
    let there = provider::Provider::start().await.unwrap();
    let config = config(&there, None);
    (there, Arc::new(Provider::new(config)))
}

/// Allows the next unknown key to trigger another read of the provider's keys immediately.
fn forget_attempts(provider: &Provider) {
    provider.keys.lock().unwrap().tried = None;
}

#[tokio::test]
async fn user_has_issuer_and_subject_of_the_token() {
    let (there, provider) = started().await;
    let user = provider.verify(&there.token("7", "shop", 60)).await.unwrap().user.clone();
    assert_eq!(user.to_string(), format!("openid:{}#7", there.issuer));
}

#[tokio::test]
async fn errors_say_what_is_wrong_with_a_token() {
    let (there, provider) = started().await;
    let good = there.token("7", "shop", 60);
    let (signed, _) = good.rsplit_once('.').unwrap();
    let other = there.token("8", "shop", 60);
    let claims = |more: Value| {
        let mut claims = json!({ "iss": there.issuer, "sub": "7", "aud": "shop", "exp": 9_999_999_999_u64 });
        claims.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        there.sign(&claims)
    };
    for (token, why) in [
        (format!("{signed}.{}", other.rsplit_once('.').unwrap().1), "isn't signed by"),
        (there.token("7", "shop", -120), "has expired: log in again"),
        (there.token("7", "another", 60), "is for another application"),
        (claims(json!({ "nbf": 9_999_999_998_u64 })), "isn't valid yet"),
        (claims(json!({ "sub": null })), "has no `sub`"),
        (claims(json!({ "sub": "7".repeat(600) })), "the user's name has"),
        ("a.b.c".to_owned(), "can't be read"),
    ] {
        let refused = provider.verify(&token).await.unwrap_err();
        assert!(refused.code() == Code::Unauthenticated && refused.message().contains(why), "{refused}");
    }
}

#[test]
fn claims_are_checked_with_a_leeway() {
    let config = LoginConfig { audience: vec!["shop".to_owned()], ..LoginConfig::default() };
    let other_audience = || Err(ClaimError::OtherAudience(config.audience.clone()));
    for (name, value, expected) in [
        ("exp", json!(940), Ok("7")),
        ("exp", json!(939.5), Err(ClaimError::Expired)),
        ("exp", json!("9999"), Err(ClaimError::Missing("exp"))),
        ("nbf", json!(1_060), Ok("7")),
        ("nbf", json!(1_061), Err(ClaimError::Early)),
        ("nbf", json!("1"), Err(ClaimError::Early)),
        ("aud", json!(["hall", "shop"]), Ok("7")),
        ("aud", json!([]), other_audience()),
        ("aud", json!(null), other_audience()),
        ("sub", json!(7), Err(ClaimError::Missing("sub"))),
        ("events", json!({ LOGOUT_EVENT: {} }), Err(ClaimError::Logout)),
    ] {
        let mut claims = json!({ "iss": "https://id.example", "sub": "7", "aud": "shop", "exp": 2_000 });
        claims[name] = value;
        assert_eq!(check_claims(claims.as_object().unwrap(), &config, 1_000), expected, "{claims}");
    }
}

/// Returns whether a request to a route with the bearer `token` has a user, or the code of its rejection.
async fn has_user_at_route(config: LoginConfig, token: &str) -> Result<bool, Code> {
    let users = Users::new(&AccessConfig { logins: vec![config], ..AccessConfig::default() }, true);
    let request = Request::get("/api").header(AUTHORIZATION, format!("Bearer {token}"));
    let request = request.extension(PlainHttp).extension(ToRoute).body(()).unwrap();
    let verified = users.login_of(&request).unwrap().unwrap().verify().await;
    verified.map(|login| login.is_some()).map_err(|refused| refused.code())
}

#[tokio::test]
async fn providers_token_at_a_route_never_becomes_anonymous() {
    let (there, _) = started().await;
    let dir = tempfile::tempdir().unwrap();
    let missing = dir.path().join("keys.json").display().to_string();
    let foreign = there.sign(&json!({ "iss": "https://own.example", "sub": "7", "aud": "shop", "exp": 1 }));
    for (token, with_keys, without_keys) in [
        (there.token("7", "shop", 3_600), Ok(true), Err(Code::Unavailable)),
        (there.token("7", "shop", -120), Err(Code::Unauthenticated), Err(Code::Unavailable)),
        (there.token("7", "another", 3_600), Ok(false), Ok(false)),
        (foreign, Ok(false), Ok(false)),
        ("a-key-of-the-application".to_owned(), Ok(false), Ok(false)),
    ] {
        assert_eq!(has_user_at_route(config(&there, None), &token).await, with_keys, "{token}");
        assert_eq!(has_user_at_route(config(&there, Some(missing.clone())), &token).await, without_keys, "{token}");
    }
}

#[tokio::test]
async fn token_of_a_tenant_is_not_rejected_while_the_discovery_document_is_unreadable() {
    let (there, _) = started().await;
    there.behave(provider::Habits { discovery: json!({ "jwks_uri": 0 }), ..provider::Habits::default() });
    let iss = format!("{}/tenant", there.issuer);
    let token = there.sign(&json!({ "iss": iss, "sub": "7", "aud": "shop", "exp": 9_999_999_999_u64 }));
    assert_eq!(has_user_at_route(config(&there, None), &token).await, Err(Code::Unavailable));
}

#[tokio::test]
async fn keys_are_replaced_without_a_restart() {
    let (there, provider) = started().await;
    let before = there.token("7", "shop", 60);
    provider.verify(&before).await.unwrap();
    // The read stays recent, however long this test takes.
    *provider.keys.lock().unwrap().tried.as_mut().unwrap() += Duration::from_hours(1);
    there.rotate();
    let after = there.token("7", "shop", 60);
    let refused = provider.verify(&after).await.unwrap_err();
    assert!(refused.message().contains("\"key-2\", which"), "they were read a moment ago: {refused}");
    forget_attempts(&provider);
    provider.verify(&after).await.unwrap();
    assert!(provider.verify(&before).await.is_err(), "the provider has withdrawn the old key");
}

#[tokio::test]
async fn token_is_remembered_until_it_expires_or_its_key_is_withdrawn() {
    let (there, provider) = started().await;
    let expires_s = 9_999_999_999_u64;
    let token = there.sign(&json!({ "iss": there.issuer, "sub": "7", "aud": "shop", "exp": expires_s }));
    provider.read_keys().await;
    let verified = provider.verify(&token).await.unwrap();
    let remembered = [expires_s - 1, expires_s].map(|now_s| provider.known().verified.find_at(&token, now_s).is_some());
    assert_eq!(remembered, [true, false]);
    assert!(Arc::ptr_eq(&provider.verify(&token).await.unwrap(), &verified));
    there.rotate();
    forget_attempts(&provider);
    provider.read_keys().await;
    assert!(provider.verify(&token).await.is_err());
}

#[tokio::test]
async fn token_of_a_user_who_is_not_admitted_is_refused_each_time() {
    let (there, _) = started().await;
    let provider =
        Arc::new(Provider::new(LoginConfig { allowed_groups: vec!["staff".to_owned()], ..config(&there, None) }));
    let token = there.token("7", "shop", 3_600);
    for _ in 0..3 {
        assert!(provider.verify(&token).await.unwrap_err().message().contains("only for certain groups"));
    }
}

#[tokio::test]
async fn keys_come_from_a_file_too_and_errors_name_it() {
    let (there, _) = started().await;
    let keys = fetch::read(&format!("{}/keys", there.issuer)).await.unwrap();
    let file = std::env::temp_dir().join(format!("replicator-keys-{}.json", std::process::id()));
    let place = file.display().to_string();
    let provider = Arc::new(Provider::new(config(&there, Some(place))));
    let token = there.token("7", "shop", 60);
    let refused = provider.verify(&token).await.unwrap_err();
    let why = refused.message();
    assert!(why.contains("can't be read now") && why.contains("replicator-keys-"), "{why}");
    std::fs::write(&file, keys).unwrap();
    forget_attempts(&provider);
    let verified = provider.verify(&token).await;
    std::fs::remove_file(&file).unwrap();
    verified.unwrap();
}

/// A browser that goes through the flow up to its authentication. Storing the login needs a cluster.
struct Browser {
    users: Users,
    site: Site,
    headers: HeaderMap,
    /// The parameter `prompt` of the login link.
    prompt: Option<&'static str>,
    /// The user as whom the browser has last returned from the provider.
    user: Option<String>,
}

impl Browser {
    fn new(config: LoginConfig) -> Self {
        let access = AccessConfig { logins: vec![config], ..AccessConfig::default() };
        let site = Site { origin: "https://shop.example".to_owned(), path: "/eu".to_owned(), always_has_tls: true };
        Self { users: Users::new(&access, true), site, headers: HeaderMap::new(), prompt: Some("login"), user: None }
    }

    /// Clicks on a login link. Returns the provider's URL.
    async fn begin(&mut self, then: &str, random: u8) -> Result<String, Status> {
        let link = LoginLink { issuer: None, then, prompt: self.prompt };
        let redirect = self.users.begin_login(link, &self.headers, &self.site, [random; 32]).await?;
        self.store(&redirect.cookies);
        Ok(redirect.to)
    }

    /// Returns from the provider. Returns the next address, or the reason why the user isn't logged in.
    async fn end(&mut self, answer: ProviderAnswer<'_>) -> Result<String, String> {
        let ended = self.users.authenticate(answer, &self.headers, &self.site).await;
        let Authenticated { user, redirect, .. } = ended.map_err(|failed| failed.reason.message().to_owned())?;
        self.user = Some(user.to_string());
        self.store(&redirect.cookies);
        Ok(redirect.to)
    }

    async fn log_in(&mut self, there: &provider::Provider) -> Result<String, String> {
        let url = self.begin("/", 7).await.unwrap();
        let (code, state) = there.agree(&url, "7");
        self.end(ProviderAnswer { code: Some(&code), state: Some(&state), ..ProviderAnswer::default() }).await
    }

    fn store(&mut self, cookies: &[HeaderValue]) {
        let pairs = cookies.iter().map(|cookie| cookie.to_str().unwrap().split(';').next().unwrap().to_owned());
        self.headers.insert(COOKIE, pairs.collect::<Vec<_>>().join("; ").parse().unwrap());
    }
}

#[tokio::test]
async fn browser_comes_back_from_the_provider_as_a_user() {
    let there = provider::Provider::start().await.unwrap();
    let mut browser = Browser::new(config(&there, None));
    let url = browser.begin("/lots?a=1", 7).await.unwrap();
    for field in ["redirect_uri=https%3A%2F%2Fshop.example%2Feu%2Fv1%2Flogin", "prompt=login"] {
        assert!(url.split(['?', '&']).any(|given| given == field), "{url}");
    }
    let (code, state) = there.agree(&url, "7");
    let answer = ProviderAnswer { code: Some(&code), state: Some(&state), ..ProviderAnswer::default() };
    let begun = browser.headers.clone();
    assert_eq!(browser.end(answer).await.unwrap(), "/eu/lots?a=1");
    assert_eq!(browser.user, Some(format!("openid:{}#7", there.issuer)));

    browser.headers = begun;
    let again = browser.end(answer).await.unwrap_err();
    assert!(again.ends_with("gives no token: invalid_grant"), "a code is valid once: {again}");
    browser.headers.clear();
    let stranger = browser.end(answer).await.unwrap_err();
    assert!(stranger.contains("hasn't begun this login"), "{stranger}");
    let (_, other_state) = there.agree(&browser.begin("/", 8).await.unwrap(), "8");
    let (code, _) = there.agree(&url, "7");
    let injected = ProviderAnswer { code: Some(&code), state: Some(&other_state), ..answer };
    assert!(browser.end(injected).await.unwrap_err().contains("invalid_grant"), "the code belongs to another login");
}

#[tokio::test]
async fn cookie_with_a_providers_token_is_a_login() {
    let there = provider::Provider::start().await.unwrap();
    let Browser { users, site, .. } = Browser::new(config(&there, None));
    for (exp, expected) in [(9_999_999_999_u64, true), (1, false)] {
        let token = there.sign(&json!({ "iss": there.issuer, "sub": "7", "aud": "shop", "exp": exp }));
        let cookie = format!("__Secure-{}={token}", Cookie::Login.name());
        let headers = HeaderMap::from_iter([(COOKIE, cookie.parse().unwrap())]);
        assert_eq!(users.is_logged_in(&headers, &site).await, expected, "{exp}");
    }
}

#[tokio::test]
async fn login_never_leads_to_another_site() {
    let there = provider::Provider::start().await.unwrap();
    let mut browser = Browser::new(config(&there, None));
    for then in ["//evil.example", "https://evil.example", "/\\evil.example", "https://shop.example.evil.example/"] {
        assert!(browser.begin(then, 7).await.is_err(), "{then}");
    }
    for (then, expected) in [
        ("/\t/evil.example", "/eu/%09/evil.example"),
        ("https://shop.example/eu/lots", "/eu/lots"),
        ("/größe?a=%20b", "/eu/gr%C3%B6%C3%9Fe?a=%20b"),
        (&format!("/{}", "x".repeat(5_000)), "/eu/"),
    ] {
        let (code, state) = there.agree(&browser.begin(then, 7).await.unwrap(), "7");
        let answer = ProviderAnswer { code: Some(&code), state: Some(&state), ..ProviderAnswer::default() };
        assert_eq!(browser.end(answer).await.unwrap(), expected);
    }
}

#[tokio::test]
async fn client_secret_is_sent_as_the_provider_wants_it() {
    const SECRET: &str = "s3cret: 50%+ü";
    let there = provider::Provider::start().await.unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), format!("{SECRET}\n")).unwrap();
    for (method, listed, expected) in [
        ("client_secret_basic", Value::Null, true),
        ("client_secret_post", json!(["client_secret_post"]), true),
        ("client_secret_post", json!(["client_secret_basic", "client_secret_post"]), true),
        ("client_secret_post", json!(["client_secret_basic"]), false),
        ("private_key_jwt", json!(["private_key_jwt"]), false),
    ] {
        let discovery = json!({ "token_endpoint_auth_methods_supported": listed });
        let secret = Some((method, SECRET.to_owned()));
        there.behave(provider::Habits { secret, discovery, ..provider::Habits::default() });
        let mut browser =
            Browser::new(LoginConfig { secret_file: Some(file.path().to_owned()), ..config(&there, None) });
        let ended = browser.log_in(&there).await;
        assert_eq!(ended.is_ok(), expected, "{method}: {ended:?}");
    }
}

#[tokio::test]
async fn unusable_answers_of_a_provider_say_what_is_wrong() {
    let there = provider::Provider::start().await.unwrap();
    let own = there.issuer.clone();
    for (discovery, why) in [
        (json!({ "authorization_response_iss_parameter_supported": true }), "doesn't come from"),
        (json!({ "token_endpoint": format!("{own}/keys") }), "gives no token: 200 OK"),
    ] {
        there.behave(provider::Habits { discovery, ..provider::Habits::default() });
        let refused = Browser::new(config(&there, None)).log_in(&there).await.unwrap_err();
        assert!(refused.contains(why), "{refused}");
    }
    there.behave(provider::Habits { discovery: json!({ "issuer": "https://id.example/" }), ..Default::default() });
    let refused = Browser::new(config(&there, None)).begin("/", 7).await.unwrap_err();
    assert!(refused.message().contains("the provider's name is \"https://id.example/\""), "{refused}");
}

#[tokio::test]
async fn provider_asks_who_comes_after_a_logout() {
    let there = provider::Provider::start().await.unwrap();
    let mut browser = Browser { prompt: None, ..Browser::new(config(&there, None)) };
    assert!(!browser.begin("/", 7).await.unwrap().contains("prompt"));
    let cookies = browser.users.log_out(&browser.headers, &browser.site).await.unwrap();
    browser.store(&cookies);
    assert!(browser.begin("/", 7).await.unwrap().ends_with("&prompt=login"));
}

#[tokio::test]
async fn token_of_a_program_needs_an_allowed_group_too() {
    let (there, _) = started().await;
    let config = LoginConfig { allowed_groups: vec!["staff".to_owned()], ..config(&there, None) };
    let provider = Arc::new(Provider::new(config));
    for (group, expected) in [("staff", true), ("guests", false)] {
        let claims =
            json!({ "iss": there.issuer, "sub": "7", "aud": "shop", "exp": 9_999_999_999_u64, "groups": [group] });
        assert_eq!(provider.verify(&there.sign(&claims)).await.is_ok(), expected, "{group}");
    }
}
