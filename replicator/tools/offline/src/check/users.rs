//! The users who send the generated requests.

use replicator_types::User;
use serde_json::json;

const NAMES: [&str; 3] = ["alice", "bob", "carol"];
/// The public key of the users' passwords: any valid key will do, because nobody logs in again.
const PASSWORD_KEY: &str = "5866666666666666666666666666666666666666666666666666666666666666";

/// A user who sends requests.
pub(super) struct Caller {
    /// The authenticated identity that appears in log entries.
    pub(super) user: User,
    /// The request that creates the user's account.
    pub(super) sign_up: Option<String>,
}

/// Returns three test users. If the service has its own accounts, each user signs up for an account. Otherwise they
/// cover all authentication methods, which a service may treat differently.
pub(super) fn callers(has_accounts: bool) -> Vec<Caller> {
    let login = |number| User::of_login(&[number; 32]);
    if has_accounts {
        let sign_up = |name: &str| {
            let password = json!({ "salt": "", "key": PASSWORD_KEY });
            json!({ "$account": { "sign_up": { "name": name, "password": password, "device": "check" } } }).to_string()
        };
        let callers =
            (1..).zip(NAMES).map(|(number, name)| Caller { user: login(number), sign_up: Some(sign_up(name)) });
        return callers.collect();
    }
    let [alice, bob, _] = NAMES;
    let short = "the name is short";
    let users = [
        User::of_certificate("check", alice).expect(short),
        User::of_openid("https://id.example", bob).expect(short),
        login(3),
    ];
    users.map(|user| Caller { user, sign_up: None }).into()
}
