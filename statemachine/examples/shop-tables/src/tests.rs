use serde_json::Value;
use service::{Service, SessionId, testing::Harness};

use super::*;

/// Sends requests, of which some are refused, and then reads everything. Returns all answers.
fn use_shop<S: Service>(shop: &mut Harness<S>) -> Vec<Result<Value, Value>> {
    let lines = json!([{ "sku": "tea", "count": 3, "cents": 450 }]);
    let requests = [
        json!({ "fill": { "count": 52 } }),
        json!({ "register": { "name": "Zoë", "email": "zoe@example.com", "country": "CH" } }),
        json!({ "place": { "customer": 1_000, "address": "Ulm", "lines": lines } }),
        json!({ "place": { "customer": 3, "address": "Ulm", "lines": lines } }),
        json!({ "ship": { "order": 52 } }),
        json!({ "pay": { "order": 52, "payment": "pi_1" } }),
        json!({ "pay": { "order": 52, "payment": "pi_2" } }),
        json!({ "pay": { "order": u64::MAX, "payment": "pi_3" } }),
        json!({ "ship": { "order": 52 } }),
        json!({ "erase": { "customer": 0 } }),
        json!({ "erase": { "customer": 11 } }),
        json!({ "fill": { "count": 30 } }),
        json!({ "revenue": { "from_ms": 1_735_690_000_000_i64, "until_ms": i64::MAX } }),
        json!({ "revenue": { "from_ms": 5, "until_ms": 0 } }),
        json!({ "order": { "id": 0 } }),
        json!({ "payment_page": { "order": 52 } }),
    ];
    let reads = (0..40).map(|customer| json!({ "orders_of": { "customer": customer } }));
    requests.into_iter().chain(reads).map(|request| shop.call(SessionId::default(), &request.to_string())).collect()
}

#[test]
fn answers_equal_those_of_the_shop_with_collections_also_after_the_move() {
    let [mut kept, mut moved] = [(); 2].map(|()| Harness::<shop_module::Shop>::new());
    let answers = use_shop(&mut kept);
    assert_eq!(answers.iter().filter(|answer| answer.is_err()).count(), 4);
    assert_eq!(use_shop(&mut Harness::<Shop>::new()), answers);
    use_shop(&mut moved);
    assert_eq!(use_shop(&mut moved.swap::<Shop>("").unwrap()), use_shop(&mut kept));
}

#[test]
fn search_ignores_accents_and_forgets_erased_customers() {
    let mut shop = Harness::<Shop>::new();
    let id = shop.register(None, "Chloé O'Brien", "", "FR").unwrap();
    assert_eq!(shop.search(None, "chloe").unwrap(), [(id, "Chloé O'Brien".to_owned())]);
    assert_eq!(shop.search(None, "\" OR *").unwrap(), []);
    shop.erase(None, id).unwrap();
    assert_eq!(shop.search(None, "chloe").unwrap(), []);
}

#[test]
fn turnover_adds_up_to_the_revenue() {
    let mut shop = Harness::<Shop>::new();
    shop.fill(None, 200).unwrap();
    let turnover = shop.turnover(None, 0, i64::MAX).unwrap();
    assert_eq!((turnover.len(), &*turnover[0].month, &*turnover[0].country), (6, "2025-01", "DE"));
    assert_eq!(shop.revenue(None, 0, i64::MAX), Ok(turnover.iter().map(|row| row.cents).sum()));
}

#[test]
fn order_is_paid_on_its_page_and_mailed_once() {
    let mut shop = Harness::<Shop>::new();
    let ann = shop.register(None, "Ann", "ann@example.com", "DE").unwrap();
    let order = shop.place(None, ann, "Town", vec![Line { sku: "tea".to_owned(), count: 3, cents: 450 }]).unwrap();
    shop.check_out(None, order).unwrap();
    let checkout = shop.fetches().remove(0);
    shop.answer(&checkout, &Answer::new(200, r#"{"url": "https://pay.example/1"}"#));
    assert_eq!(shop.payment_page(None, order).unwrap().as_deref(), Some("https://pay.example/1"));
    let session = json!({
        "client_reference_id": order.to_string(), "payment_intent": "pi_1", "payment_status": "paid",
        "currency": "eur", "amount_total": 1_350,
    });
    let event = json!({ "type": "checkout.session.completed", "data": { "object": session } });
    for _ in 0..2 {
        assert_eq!(shop.stripe_event(Webhook::post(event.to_string())).status, Some(200));
        assert_eq!((shop.fetches().len(), shop.payment_page(None, order)), (1, Ok(None)));
    }
}
