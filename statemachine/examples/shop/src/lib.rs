//! A web shop: customers, orders with their lines, and two indexes. [`Shop::fill`] adds any number of synthetic orders,
//! so tests and benchmarks use this module for large states. `fill.sh` fills a cluster.
//!
//! The shop also shows how to work with other services: it takes payments by Stripe, mails receipts by SendGrid, and
//! answers a command in Slack and text messages by Twilio.
#![forbid(unsafe_code)]

mod invented;
mod orders;
mod providers;

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use service::{Answer, Context, Profile, Response, User, Webhook, service};

pub use crate::orders::{Customer, Line, Order, Status};
use crate::providers::{CheckoutPage, Settings, StripeEvent, price};

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Shop {
    customers: BTreeMap<u32, Customer>,
    orders: BTreeMap<u64, Order>,
    /// Index of the orders: customer and order id.
    by_customer: BTreeSet<(u32, u64)>,
    /// Index of the orders: time and order id.
    by_date: BTreeSet<(i64, u64)>,
    next_order: u64,
    next_customer: u32,
    /// The pages at Stripe on which orders can be paid, by order id.
    #[serde(default)]
    payment_pages: BTreeMap<u64, String>,
    /// The people who have logged in with a provider.
    #[serde(default)]
    profiles: BTreeMap<User, Profile>,
    #[serde(default)]
    settings: Settings,
}

/// Why a request was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Refusal {
    UnknownCustomer,
    UnknownOrder,
    /// The order's status doesn't allow this step.
    WrongStatus,
}

#[service(app = "shop", schema = 1)]
impl Shop {
    #[configure]
    fn configure(&mut self, settings: Settings) {
        self.settings = settings;
    }

    /// Adds a customer, and returns the customer's id.
    fn register(&mut self, name: String, email: String, country: String) -> u32 {
        self.add_customer(Customer { name, email, country })
    }

    /// Places an order, and returns its id.
    fn place(&mut self, cx: &mut Context, customer: u32, address: String, lines: Vec<Line>) -> Result<u64, Refusal> {
        if !self.customers.contains_key(&customer) {
            return Err(Refusal::UnknownCustomer);
        }
        Ok(self.add_order(Order::new(self.next_order, customer, cx.now_ms(), address, lines)))
    }

    /// Records the payment of an order.
    fn pay(&mut self, order: u64, payment: String) -> Result<(), Refusal> {
        self.advance(order, Status::Placed, Status::Paid)?.payment = Some(payment);
        Ok(())
    }

    /// Records that a paid order has left the warehouse.
    fn ship(&mut self, order: u64) -> Result<(), Refusal> {
        self.advance(order, Status::Paid, Status::Shipped).map(drop)
    }

    /// Deletes a customer with all orders, and returns the number of these.
    fn erase(&mut self, customer: u32) -> Result<u64, Refusal> {
        self.customers.remove(&customer).ok_or(Refusal::UnknownCustomer)?;
        let ids: Vec<u64> = self.order_ids(customer).collect();
        for id in &ids {
            let order = self.orders.remove(id).expect("the index has only existing orders");
            self.by_customer.remove(&(customer, order.id));
            self.by_date.remove(&(order.at_ms, order.id));
            self.payment_pages.remove(id);
        }
        Ok(ids.len() as u64)
    }

    /// Adds invented orders, and a customer for every five. Returns the number of all orders.
    fn fill(&mut self, count: u32) -> u64 {
        for _ in 0..count {
            if self.next_order.is_multiple_of(5) || self.customers.is_empty() {
                self.add_customer(invented::customer(self.next_customer));
            }
            let wanted = invented::number(self.next_order, self.next_customer.into()) as u32;
            let found = self.customers.range(wanted..).next().or(self.customers.first_key_value());
            let (id, customer) = found.expect("a customer was added");
            self.add_order(invented::order(self.next_order, *id, customer));
        }
        self.count()
    }

    /// The number of orders.
    fn count(&self) -> u64 {
        self.orders.len() as u64
    }

    /// One order.
    fn order(&self, id: u64) -> Option<&Order> {
        self.orders.get(&id)
    }

    /// The orders of a customer, oldest first.
    fn orders_of(&self, customer: u32) -> Vec<&Order> {
        self.order_ids(customer).map(|id| &self.orders[&id]).collect()
    }

    /// The sum of all orders from `from_ms` up to, but not including, `until_ms`, in cents.
    fn revenue(&self, from_ms: i64, until_ms: i64) -> u64 {
        let placed = self.by_date.range((from_ms, 0)..(until_ms.max(from_ms), 0));
        placed.fold(0, |sum, (_, id)| sum.saturating_add(self.orders[id].total_cents))
    }

    /// Asks Stripe for a page on which an order can be paid. `payment_page` returns it a moment later.
    fn check_out(&mut self, cx: &mut Context, order: u64) -> Result<(), Refusal> {
        let unpaid = self.orders.get(&order).ok_or(Refusal::UnknownOrder)?;
        if unpaid.status != Status::Placed {
            return Err(Refusal::WrongStatus);
        }
        let request = self.settings.checkout_request(unpaid, &cx.id());
        cx.fetch(request, Timer::CheckedOut { order });
        Ok(())
    }

    #[timer]
    fn checked_out(&mut self, cx: &mut Context, answer: &Answer, order: u64) {
        match answer.json::<CheckoutPage>() {
            Ok(page) if self.orders.contains_key(&order) => drop(self.payment_pages.insert(order, page.url)),
            Ok(_) => {}
            Err(why) => cx.log(&format!("order {order} has no payment page: {why}")),
        }
    }

    /// The page on which an order can be paid.
    fn payment_page(&self, order: u64) -> Option<&String> {
        self.payment_pages.get(&order)
    }

    /// Takes Stripe's events. Stripe may send one several times, and repeats those that get an error.
    #[webhook]
    fn stripe_event(&mut self, cx: &mut Context, hook: Webhook) -> Result<(), String> {
        let Some(payment) = hook.json::<StripeEvent>()?.payment() else { return Ok(()) };
        let (id, reference) = (payment.order, payment.reference);
        match self.orders.get(&id) {
            Some(order) if order.payment.as_ref() == Some(&reference) => {}
            Some(order) if order.status == Status::Placed && order.total_cents == payment.cents => {
                cx.fetch(
                    self.settings.receipt_request(order, &self.customers[&order.customer]),
                    Timer::Mailed { order: id },
                );
                self.pay(id, reference).expect("the order is unpaid");
                self.payment_pages.remove(&id);
            }
            _ => cx.log(&format!("the payment {reference} doesn't fit order {id}: refund it")),
        }
        Ok(())
    }

    #[timer]
    fn mailed(&mut self, cx: &mut Context, answer: &Answer, order: u64) {
        if let Err(why) = answer.success() {
            cx.log(&format!("the receipt for order {order} may be missing: {why}"));
        }
    }

    /// Answers the command `/order 17` in Slack.
    #[webhook]
    fn slack_command(&mut self, hook: Webhook) -> Response {
        Response::json(&json!({ "response_type": "ephemeral", "text": self.describe_order(hook.field("text")) }))
    }

    /// Answers a text message with an order's id, which Twilio has received.
    #[webhook]
    fn text_message(&mut self, hook: Webhook) -> Response {
        let text = self.describe_order(hook.field("Body"));
        Response::new("text/xml; charset=utf-8", format!("<Response><Message>{text}</Message></Response>"))
    }

    /// Takes the carrier's notice that it has picked up an order. The carrier first verifies the URL by a GET, which it
    /// doesn't sign.
    #[webhook(unsigned)]
    fn picked_up(&mut self, hook: Webhook) -> Result<String, Response> {
        if hook.verb() == "GET" {
            return Ok(hook.parameter("hub.challenge").ok_or("there is no challenge")?);
        }
        if !hook.is_signed() {
            return Err(Response::from("the signature is missing").with_status(401));
        }
        self.ship(hook.json()?).map_err(|refusal| Response::json(&refusal).with_status(409))?;
        Ok(String::new())
    }

    #[logged_in]
    fn remember_profile(&mut self, cx: &mut Context, profile: Profile) {
        // A program's token often has no name or address.
        if profile.scopes.is_none() {
            self.profiles.extend(cx.user().map(|user| (user, profile)));
        }
    }

    /// The caller's name, address and groups, to fill in forms.
    fn profile(&self, cx: &Context) -> Option<&Profile> {
        self.profiles.get(&cx.user()?)
    }
}

impl Shop {
    /// Describes the order whose id a user has typed. The result contains none of the input, so it needs no escaping.
    fn describe_order(&self, typed: Option<String>) -> String {
        match typed.and_then(|typed| self.orders.get(&typed.trim().parse().ok()?)) {
            Some(Order { id, status, total_cents, .. }) => format!("Order {id}, {}: {status:?}", price(*total_cents)),
            None => "There is no order with this number.".to_owned(),
        }
    }

    fn add_customer(&mut self, customer: Customer) -> u32 {
        let id = self.next_customer;
        self.customers.insert(id, customer);
        self.next_customer += 1;
        id
    }

    fn add_order(&mut self, order: Order) -> u64 {
        let id = order.id;
        self.by_customer.insert((order.customer, id));
        self.by_date.insert((order.at_ms, id));
        self.orders.insert(id, order);
        self.next_order = id + 1;
        id
    }

    fn order_ids(&self, customer: u32) -> impl Iterator<Item = u64> {
        self.by_customer.range((customer, 0)..=(customer, u64::MAX)).map(|(_, id)| *id)
    }

    /// Moves an order from status `from` to `to`. Fails if the order is unknown or has a different status.
    fn advance(&mut self, order: u64, from: Status, to: Status) -> Result<&mut Order, Refusal> {
        let order = self.orders.get_mut(&order).ok_or(Refusal::UnknownOrder)?;
        if order.status != from {
            return Err(Refusal::WrongStatus);
        }
        order.status = to;
        Ok(order)
    }
}

#[cfg(test)]
mod tests {
    use service::testing::Harness;

    use super::*;

    #[test]
    fn order_is_paid_before_it_is_shipped() {
        let mut shop = Harness::<Shop>::new();
        let ann = shop.register(None, "Ann", "ann@example.com", "DE");
        let lines = vec![Line { sku: "tea".to_owned(), count: 3, cents: 450 }];
        assert_eq!(shop.place(None, ann + 1, "Town", lines.clone()), Err(Refusal::UnknownCustomer));
        let order = shop.place(None, ann, "Town", lines).unwrap();
        assert_eq!(shop.ship(None, order), Err(Refusal::WrongStatus));
        assert_eq!((shop.pay(None, order, "pi_1"), shop.ship(None, order)), (Ok(()), Ok(())));
        assert_eq!(shop.revenue(None, 0, i64::MAX), 1_350);
    }

    #[test]
    fn order_is_paid_and_mailed_once_for_the_right_amount() {
        let mut shop = Harness::<Shop>::new();
        let ann = shop.register(None, "Ann", "ann@example.com", "DE");
        let order = shop.place(None, ann, "Town", vec![Line { sku: "tea".to_owned(), count: 3, cents: 450 }]).unwrap();
        for (status, cents, mails) in [("unpaid", 1_350, 0), ("paid", 1, 0), ("paid", 1_350, 1), ("paid", 1_350, 1)] {
            let session = json!({
                "client_reference_id": order.to_string(), "payment_intent": "pi_1", "payment_status": status,
                "currency": "eur", "amount_total": cents,
            });
            let event = json!({ "type": "checkout.session.completed", "data": { "object": session } });
            assert_eq!(shop.stripe_event(Webhook::post(event.to_string())).status, Some(200));
            assert_eq!((shop.fetches().len(), shop.state().orders[&order].payment.is_some()), (mails, mails == 1));
        }
    }

    #[test]
    fn filled_shop_survives_an_erasure_and_a_swap() {
        let mut shop = Harness::<Shop>::new();
        assert_eq!((shop.fill(None, 1_000), shop.state().customers.len()), (1_000, 200));
        let erased = shop.erase(None, 0).unwrap();
        assert!(erased >= 5, "the first five orders are this customer's");
        assert_eq!(shop.fill(None, 10), 1_010 - erased);
        let state = shop.state();
        assert_eq!((state.by_customer.len(), state.by_date.len()), (state.orders.len(), state.orders.len()));
        assert!(state.orders.values().all(|order| state.customers.contains_key(&order.customer)));
        let before = format!("{state:?}");
        assert_eq!(format!("{:?}", shop.swap::<Shop>("").unwrap().state()), before);
    }
}
