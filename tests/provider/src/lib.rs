//! An OpenID Connect provider on loopback, for browsers and for tests that act as one. It signs whatever a test asks
//! for, and has the [`Habits`] that the test gives it.

use std::{
    collections::BTreeSet,
    io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use base64::{
    Engine as _,
    prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD},
};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use ring::{
    digest::{SHA256, digest},
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _},
};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
};

/// A provider. It answers until the runtime ends.
pub struct Provider {
    /// Its URL.
    pub issuer: String,
    state: Arc<Mutex<State>>,
}

/// How a provider behaves. By default, it logs everybody in as `ann`, and asks applications for no secret.
#[derive(Debug, Clone)]
pub struct Habits {
    /// The user as whom the login page logs browsers in.
    pub subject: String,
    pub login_page: LoginPage,
    /// More claims of a login's token, which replace the usual ones.
    pub claims: Value,
    /// The secret that applications must send, by this method: `client_secret_basic` or `client_secret_post`.
    pub secret: Option<(&'static str, String)>,
    /// More fields of the discovery document, which replace the usual ones.
    pub discovery: Value,
    /// How long the token of a login is valid. Negative if it has expired already.
    pub token_lasts_s: i64,
    /// The least length of the token of a login. Companies put the groups of their employees into it.
    pub token_bytes: usize,
    /// How long each answer takes.
    pub delay: Duration,
}

/// What a browser gets that opens the login page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LoginPage {
    /// A redirect back to the application, as after a login.
    Agree,
    /// A redirect back to the application, as after a click on "Cancel".
    Cancel,
    /// The provider's own error page.
    Fail,
}

impl Default for Habits {
    fn default() -> Self {
        Self {
            subject: "ann".to_owned(),
            login_page: LoginPage::Agree,
            claims: json!({}),
            secret: None,
            discovery: json!({}),
            token_lasts_s: 600,
            token_bytes: 0,
            delay: Duration::ZERO,
        }
    }
}

struct State {
    issuer: String,
    key: Key,
    habits: Habits,
    redeemed_codes: BTreeSet<String>,
}

struct Key {
    pair: EcdsaKeyPair,
    number: u32,
}

impl Key {
    fn new(number: u32) -> Self {
        let (algorithm, random) = (&ECDSA_P256_SHA256_FIXED_SIGNING, SystemRandom::new());
        let made = EcdsaKeyPair::generate_pkcs8(algorithm, &random).expect("the system has random bytes");
        let pair = EcdsaKeyPair::from_pkcs8(algorithm, made.as_ref(), &random).expect("it was just made");
        Self { pair, number }
    }

    fn id(&self) -> String {
        format!("key-{}", self.number)
    }

    fn sign(&self, claims: &Value) -> String {
        let header = json!({ "alg": "ES256", "typ": "JWT", "kid": self.id() });
        let [header, claims] = [&header, claims].map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string()));
        let signed = format!("{header}.{claims}");
        let signature = self.pair.sign(&SystemRandom::new(), signed.as_bytes()).expect("the system has random bytes");
        format!("{signed}.{}", BASE64_URL_SAFE_NO_PAD.encode(signature))
    }

    /// The public key, as a JSON Web Key Set.
    fn published(&self) -> Value {
        let point = self.pair.public_key().as_ref();
        let [x, y] = [&point[1..33], &point[33..]].map(|part| BASE64_URL_SAFE_NO_PAD.encode(part));
        json!({ "keys": [{ "kty": "EC", "crv": "P-256", "use": "sig", "kid": self.id(), "x": x, "y": y }] })
    }
}

impl Provider {
    /// Starts a provider on a free port.
    ///
    /// # Errors
    /// If there is none.
    pub async fn start() -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let issuer = format!("http://{}", listener.local_addr()?);
        let state = State {
            issuer: issuer.clone(),
            key: Key::new(1),
            habits: Habits::default(),
            redeemed_codes: BTreeSet::new(),
        };
        let state = Arc::new(Mutex::new(state));
        let shared = state.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(answer(stream, shared.clone()));
            }
        });
        Ok(Self { issuer, state })
    }

    /// Replaces the provider's habits, from the next request on.
    pub fn behave(&self, habits: Habits) {
        lock(&self.state).habits = habits;
    }

    /// Replaces the key, as providers do from time to time.
    pub fn rotate(&self) {
        let key = &mut lock(&self.state).key;
        *key = Key::new(key.number + 1);
    }

    /// A token for a user of `audience`, which expires in `lasts_s` seconds.
    #[must_use]
    pub fn token(&self, subject: &str, audience: &str, lasts_s: i64) -> String {
        self.sign(&json!({ "iss": self.issuer, "sub": subject, "aud": audience, "exp": now_s() + lasts_s }))
    }

    /// A token with these claims.
    #[must_use]
    pub fn sign(&self, claims: &Value) -> String {
        lock(&self.state).key.sign(claims)
    }

    /// Simulates that a user agrees to the login at `url`. Returns the code and the state that the browser brings back.
    #[must_use]
    pub fn agree(&self, url: &str, subject: &str) -> (String, String) {
        let query = url.split_once('?').map_or("", |(_, query)| query);
        (lock(&self.state).code(query, subject), field(query, "state"))
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

fn now_s() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs() as i64)
}

fn decoded(text: &str) -> String {
    percent_decode_str(&text.replace('+', " ")).decode_utf8_lossy().into_owned()
}

/// Returns a field of a form or of a URL's query. Empty if there is none.
fn field(form: &str, name: &str) -> String {
    let value = form.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='));
    decoded(value.unwrap_or_default())
}

/// An HTTP answer: its status, the redirect target, and the body.
type Answer = (u16, Option<String>, String);

impl State {
    /// Creates the code for the login with these parameters. The code contains the claims of the token, so the provider
    /// remembers only which codes were redeemed.
    fn code(&self, query: &str, subject: &str) -> String {
        let mut claims = json!({
            "iss": self.issuer, "sub": subject, "aud": field(query, "client_id"), "nonce": field(query, "nonce"),
            "exp": now_s() + self.habits.token_lasts_s, "groups": "g".repeat(self.habits.token_bytes * 3 / 4),
        });
        for (name, value) in self.habits.claims.as_object().into_iter().flatten() {
            claims[name] = value.clone();
        }
        let code = json!({
            "claims": claims, "challenge": field(query, "code_challenge"), "redirect_uri": field(query, "redirect_uri"),
            "number": self.redeemed_codes.len(), // Makes the codes of equal logins different.
        });
        BASE64_URL_SAFE_NO_PAD.encode(code.to_string())
    }

    fn answer(&mut self, head: &str, form: &str) -> Answer {
        let url = head.split(' ').nth(1).unwrap_or_default();
        let (path, query) = url.split_once('?').unwrap_or((url, ""));
        let issuer = &self.issuer;
        match path {
            "/.well-known/openid-configuration" => {
                let mut document = json!({
                    "issuer": issuer, "jwks_uri": format!("{issuer}/keys"),
                    "authorization_endpoint": format!("{issuer}/authorize"), "token_endpoint": format!("{issuer}/token"),
                });
                for (name, value) in self.habits.discovery.as_object().into_iter().flatten() {
                    document[name] = value.clone();
                }
                (200, None, document.to_string())
            }
            "/authorize" => self.show_login_page(query),
            "/token" => match self.redeem(head, form) {
                Ok(token) => (200, None, json!({ "token_type": "Bearer", "id_token": token }).to_string()),
                Err(error) => {
                    (if error == "invalid_client" { 401 } else { 400 }, None, json!({ "error": error }).to_string())
                }
            },
            _ => (200, None, self.key.published().to_string()),
        }
    }

    fn show_login_page(&self, query: &str) -> Answer {
        let encoded = |text: &str| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
        let result = match self.habits.login_page {
            LoginPage::Agree => format!("code={}", self.code(query, &self.habits.subject)),
            LoginPage::Cancel => "error=access_denied".to_owned(),
            LoginPage::Fail => return (500, None, "<h1>The provider has a problem</h1>".to_owned()),
        };
        let (back, state, issuer) = (field(query, "redirect_uri"), field(query, "state"), encoded(&self.issuer));
        (302, Some(format!("{back}?{result}&state={}&iss={issuer}", encoded(&state))), String::new())
    }

    /// Returns the token for a code, if the application and the PKCE verifier belong to the login.
    fn redeem(&mut self, head: &str, form: &str) -> Result<String, &'static str> {
        if let Some((method, secret)) = &self.habits.secret {
            let basic = head.lines().find_map(|line| line.strip_prefix("authorization: Basic "));
            let basic = basic.and_then(|basic| String::from_utf8(BASE64_STANDARD.decode(basic).ok()?).ok());
            let basic = basic.as_deref().and_then(|basic| basic.split_once(':')).map(|(_, secret)| decoded(secret));
            let (given, other) = (basic.unwrap_or_default(), field(form, "client_secret"));
            let (given, other) = if *method == "client_secret_basic" { (given, other) } else { (other, given) };
            if given != *secret || !other.is_empty() {
                return Err("invalid_client");
            }
        }
        let code = field(form, "code");
        let login = BASE64_URL_SAFE_NO_PAD.decode(&code).ok().and_then(|login| serde_json::from_slice(&login).ok());
        let login: Value = login.ok_or("invalid_grant")?;
        let challenge = BASE64_URL_SAFE_NO_PAD.encode(digest(&SHA256, field(form, "code_verifier").as_bytes()));
        let is_same = login["challenge"] == challenge && login["redirect_uri"] == field(form, "redirect_uri");
        if is_same && self.redeemed_codes.insert(code) {
            Ok(self.key.sign(&login["claims"]))
        } else {
            Err("invalid_grant")
        }
    }
}

/// Reads an HTTP request. Returns its head and its body.
pub async fn read_http_request(stream: &mut TcpStream) -> io::Result<(String, String)> {
    let mut asked = Vec::new();
    loop {
        if stream.read_buf(&mut asked).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let text = String::from_utf8_lossy(&asked);
        let Some((head, body)) = text.split_once("\r\n\r\n") else { continue };
        let length = head.lines().find_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());
        if body.len() >= length.unwrap_or(0) {
            return Ok((head.to_owned(), body.to_owned()));
        }
    }
}

async fn answer(mut stream: TcpStream, state: Arc<Mutex<State>>) -> io::Result<()> {
    let (head, form) = read_http_request(&mut stream).await?;
    let delay = lock(&state).habits.delay;
    tokio::time::sleep(delay).await;
    let (status, to, body) = lock(&state).answer(&head, &form);
    let kind = if body.starts_with('<') { "text/html" } else { "application/json" };
    let to = to.map(|to| format!("location: {to}\r\n")).unwrap_or_default();
    let length = body.len();
    let head =
        format!("HTTP/1.1 {status} -\r\ncontent-type: {kind}\r\ncontent-length: {length}\r\n{to}connection: close");
    stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await
}
