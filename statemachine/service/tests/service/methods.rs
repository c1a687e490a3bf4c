//! Tests the forms that methods can have.

use std::{collections::BTreeMap, net::IpAddr};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service::{Context, Hosted, service, testing::Harness};

type Result<T> = std::result::Result<T, String>;
type Outcome = Result<u32>;

#[derive(Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
struct Shop {
    sold: BTreeMap<String, u32>,
}

/// The names of these types would clash with generated ones if `#[service]` didn't prefix those with `__`.
#[derive(Serialize, Deserialize, JsonSchema)]
struct A(u32);
#[derive(Serialize, Deserialize, JsonSchema)]
struct Arguments(u32);

#[service(app = "shop", schema = 1)]
impl Shop {
    #[init]
    fn new() -> Result<Self> {
        Ok(Self::default())
    }

    fn sell(&mut self, what: String, count: Option<u32>) -> Outcome {
        let sold = self.sold.entry(what).or_default();
        *sold += count.unwrap_or(1);
        if *sold > 3 { Err("sold out".to_owned()) } else { Ok(*sold) }
    }

    fn sold(&self, what: String) -> Result<&u32> {
        self.sold.get(&what).ok_or_else(|| "none".to_owned())
    }

    fn forget(&mut self) {
        self.sold.clear();
    }

    fn add(&self, context: &mut Context, cx: A, arguments: Arguments, value: u32) -> u32 {
        context.log("adds");
        cx.0 + arguments.0 + value
    }

    fn ship(&self, to: IpAddr) -> Result<IpAddr> {
        if to.is_loopback() { Err("that is here".to_owned()) } else { Ok(to) }
    }

    fn is_equal(&self, other: Self, others: Vec<Self>) -> bool {
        *self == other && others.is_empty()
    }
}

#[test]
fn aliased_error_type_still_rolls_back() {
    let mut shop = Harness::<Shop>::new();
    let ann = shop.connect();
    assert_eq!(shop.call(ann, r#"{"sell": {"what": "tea", "count": 2}}"#), Ok(2));
    assert_eq!(shop.call::<u32>(ann, r#"{"sell": {"what": "tea", "count": 2}}"#).unwrap_err(), "sold out");
    assert_eq!(shop.query(r#"{"sold": ["tea"]}"#), Ok(2));
    assert_eq!(shop.query::<u32>(r#"{"sold": ["milk"]}"#).unwrap_err(), "none");
    assert_eq!(shop.call(ann, r#""forget""#), Ok(()));
    assert!(shop.state().sold.is_empty());
}

#[test]
fn optional_arguments_may_be_left_out() {
    let mut shop = Harness::<Shop>::new();
    let ann = shop.connect();
    assert_eq!(shop.call(ann, r#"{"sell": {"what": "tea"}}"#), Ok(1));
    assert_eq!(shop.call(ann, r#"{"sell": ["tea"]}"#), Ok(2));
    assert!(shop.call::<u32>(ann, r#"{"sell": []}"#).is_err());
}

#[test]
fn arguments_may_have_any_names() {
    let mut shop = Harness::<Shop>::new();
    assert_eq!(shop.query(r#"{"add": {"cx": 1, "arguments": 2, "value": 3}}"#), Ok(6));
    assert_eq!(shop.query(r#"{"is_equal": {"other": {"sold": {}}, "others": []}}"#), Ok(true));
}

#[test]
fn message_pack_has_the_form_of_json() {
    let mut shop = statemachine::testing::Harness::<Hosted<Shop>>::new(b"").unwrap();
    let ann = shop.connect().session;
    let to = IpAddr::from([10, 0, 0, 1]);
    let text = rmp_serde::to_vec(&BTreeMap::from([("ship", [to.to_string()])])).unwrap();
    let binary = rmp_serde::to_vec(&BTreeMap::from([("ship", [to])])).unwrap();
    assert_ne!(text, binary);
    for request in [text, binary] {
        let answer = rmp_serde::from_slice::<BTreeMap<String, String>>(shop.request(ann, &request).reply()).unwrap();
        assert_eq!(answer, BTreeMap::from([("ok".to_owned(), to.to_string())]));
    }
    let here = rmp_serde::to_vec(&BTreeMap::from([("ship", ["::1"])])).unwrap();
    assert_eq!(shop.query(ann, &here).reply(), br#"{"error":"that is here"}"#);
}
