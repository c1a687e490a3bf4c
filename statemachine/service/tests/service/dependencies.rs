//! Tests that the harness finds changes which the watchers of a query would miss, and that the framework names what it
//! changes itself.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};
use service::{Context, changed, depends_on, service, testing::Harness};

#[derive(Default, Serialize, Deserialize)]
struct Prices(BTreeMap<String, u32>);

#[service(app = "prices", schema = 1)]
impl Prices {
    fn set(&mut self, item: String, price: u32) {
        changed(&item);
        self.0.insert(item, price);
    }

    fn forget_all(&mut self) {
        self.0.clear();
    }

    fn forget_later(&mut self, cx: &mut Context) {
        cx.after(Duration::from_secs(1), Timer::Forget {});
    }

    #[timer]
    fn forget(&mut self) {
        self.0.clear();
    }

    fn price(&self, item: String) -> Option<u32> {
        depends_on(&item);
        self.0.get(&item).copied()
    }

    fn price_and_time(&self, cx: &Context, item: String) -> (Option<u32>, i64) {
        (self.price(item), cx.now_ms())
    }

    fn count(&self) -> usize {
        self.0.len()
    }
}

/// Returns a service in which the price of tea was asked for before it was set.
fn with_watched_price() -> Harness<Prices> {
    let mut prices = Harness::<Prices>::new();
    assert_eq!(prices.price(None, "tea"), None);
    prices.set(None, "tea", 3);
    prices
}

#[test]
#[should_panic(
    expected = r#"the request {"forget_all":{}} has changed the answer to the query {"price":{"item":"tea"}} from {"ok":3} to {"ok":null}"#
)]
fn request_that_forgets_to_name_a_change_fails_the_test() {
    with_watched_price().forget_all(None);
}

#[test]
#[should_panic(expected = "Timer has changed the answer")]
fn timer_that_forgets_to_name_a_change_fails_the_test() {
    let mut prices = with_watched_price();
    prices.forget_later(None);
    prices.advance(Duration::from_secs(3));
}

#[test]
fn queries_without_parts_or_with_the_time_may_change_at_any_entry() {
    let mut prices = Harness::<Prices>::new();
    prices.set(None, "tea", 3);
    let (count, (_, time)) = (prices.count(None), prices.price_and_time(None, "tea"));
    prices.forget_all(None);
    assert!(prices.count(None) < count && prices.price_and_time(None, "tea").1 > time);
}

#[cfg(feature = "accounts")]
mod accounts {
    use service::{Accounts, User};

    use super::*;

    #[derive(Default, Serialize, Deserialize)]
    struct Club {
        members: Accounts,
    }

    #[service(app = "club", schema = 1, accounts = members)]
    impl Club {
        fn greet(&self, cx: &Context) -> Option<User> {
            depends_on("greeting");
            cx.user()
        }

        fn is_member(&self, name: String) -> bool {
            depends_on("rules");
            self.members.find(&name).is_some()
        }

        fn expel(&mut self, user: User) -> bool {
            self.members.delete(&user)
        }
    }

    #[test]
    fn logins_and_accounts_name_their_own_changes() {
        let mut club = Harness::<Club>::new();
        let browsers = ["login:ann", "login:bob"].map(User::from);
        let ask = |club: &mut Harness<Club>| {
            (browsers.each_ref().map(|browser| club.greet(browser).is_some()), club.is_member(None, "bob"))
        };
        assert_eq!(ask(&mut club), ([false, false], false));
        let [_, bob] = ["ann", "bob"].map(|name| club.sign_up(name));
        assert_eq!(ask(&mut club), ([true, true], true));
        let session = club.connect_as(&browsers[0]);
        assert_eq!(club.call(session, r#"{"$account": {"log_out": {}}}"#), Ok(()));
        assert!(club.expel(None, bob));
        assert_eq!(ask(&mut club), ([false, false], false));
    }
}
