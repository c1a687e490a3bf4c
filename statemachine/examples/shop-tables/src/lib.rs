//! The web shop of `examples/shop`, with its customers and orders in tables. It has the same methods and responses, and
//! also a report and a search. [`collections`] takes over the state of the other shop.
#![forbid(unsafe_code)]

mod collections;
#[path = "../../shop/src/invented.rs"]
mod invented;
#[path = "../../shop/src/orders.rs"]
mod orders;
#[path = "../../shop/src/providers.rs"]
mod providers;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use service::{Answer, Context, Profile, Response, User, Webhook, service, sql};

pub use crate::orders::{Customer, Line, Order, Status};
use crate::providers::{CheckoutPage, Settings, StripeEvent, price};

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Shop {
    next_order: u64,
    next_customer: u32,
    /// The people who have logged in with a provider.
    profiles: BTreeMap<User, Profile>,
    settings: Settings,
}

/// Why a request was refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Refusal {
    UnknownCustomer,
    UnknownOrder,
    /// The order's status doesn't allow this step.
    WrongStatus,
    /// A statement has failed.
    Database(sql::Error),
}

impl From<sql::Error> for Refusal {
    fn from(error: sql::Error) -> Self {
        match error.kind() {
            sql::ErrorKind::ForeignKey => Self::UnknownCustomer,
            _ => Self::Database(error),
        }
    }
}

/// The sum of the orders from one country in one month.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Turnover {
    /// For example `2025-01`.
    month: String,
    country: String,
    cents: u64,
}

#[service(app = "shop", schema = 2, tables = "migrations", migrate_from(1 = collections::ShopV1))]
impl Shop {
    #[configure]
    fn configure(&mut self, settings: Settings) {
        self.settings = settings;
    }

    /// Adds a customer, and returns the customer's id.
    fn register(&mut self, name: String, email: String, country: String) -> sql::Result<u32> {
        insert_customer(self.next_customer, &Customer { name, email, country })?;
        self.next_customer += 1;
        Ok(self.next_customer - 1)
    }

    /// Places an order, and returns its id.
    fn place(&mut self, cx: &mut Context, customer: u32, address: String, lines: Vec<Line>) -> Result<u64, Refusal> {
        insert_order(&Order::new(self.next_order, customer, cx.now_ms(), address, lines))?;
        self.next_order += 1;
        Ok(self.next_order - 1)
    }

    /// Records the payment of an order.
    fn pay(&mut self, order: u64, payment: String) -> Result<(), Refusal> {
        order_with_status(order, Status::Placed)?;
        sql!("update orders set status = ?, payment = ? where id = ?", Status::Paid, payment, order).execute()?;
        Ok(())
    }

    /// Records that a paid order has left the warehouse.
    fn ship(&mut self, order: u64) -> Result<(), Refusal> {
        order_with_status(order, Status::Paid)?;
        sql!("update orders set status = ? where id = ?", Status::Shipped, order).execute()?;
        Ok(())
    }

    /// Deletes a customer with all orders, and returns the number of these.
    fn erase(&mut self, customer: u32) -> Result<u64, Refusal> {
        let orders = sql!("delete from orders where customer = ?", customer).execute()?;
        let customers = sql!("delete from customers where id = ?", customer).execute()?;
        if customers == 0 { Err(Refusal::UnknownCustomer) } else { Ok(orders) }
    }

    /// Adds invented orders, and a customer for every five. Returns the number of all orders.
    fn fill(&mut self, count: u32) -> sql::Result<u64> {
        let first_from = |id: u64| {
            sql!("select id, name, email, country from customers where id >= ? order by id", id).fetch_optional()
        };
        for _ in 0..count {
            if self.next_order.is_multiple_of(5) || first_from(0)?.is_none() {
                let Customer { name, email, country } = invented::customer(self.next_customer);
                self.register(name, email, country)?;
            }
            let found = first_from(invented::number(self.next_order, self.next_customer.into()))?;
            let found = if found.is_some() { found } else { first_from(0)? };
            let (id, name, email, country) = found.expect("a customer was added");
            insert_order(&invented::order(self.next_order, id, &Customer { name, email, country }))?;
            self.next_order += 1;
        }
        self.count()
    }

    /// The number of orders.
    fn count(&self) -> sql::Result<u64> {
        sql!("select count(*) from orders").fetch_one()
    }

    /// One order.
    fn order(&self, id: u64) -> sql::Result<Option<Order>> {
        find_order(id)
    }

    /// The orders of a customer, oldest first.
    fn orders_of(&self, customer: u32) -> sql::Result<Vec<Order>> {
        sql!("select * from orders where customer = ? order by id", customer).fetch_all()
    }

    /// The sum of all orders from `from_ms` up to, but not including, `until_ms`, in cents.
    fn revenue(&self, from_ms: i64, until_ms: i64) -> sql::Result<u64> {
        sql!("select ifnull(sum(total_cents), 0) from orders where at_ms >= ? and at_ms < ?", from_ms, until_ms)
            .fetch_one()
    }

    /// The same sum for each month and country.
    fn turnover(&self, from_ms: i64, until_ms: i64) -> sql::Result<Vec<Turnover>> {
        sql!(
            "select strftime('%Y-%m', at_ms / 1000, 'unixepoch') as month, country, sum(total_cents) as cents
             from orders join customers on customers.id = customer
             where at_ms >= ? and at_ms < ? group by month, country order by month, country",
            from_ms,
            until_ms
        )
        .fetch_all()
    }

    /// The ids and names of up to 20 customers whose names have these words, with any accents and capitals.
    fn search(&self, words: String) -> sql::Result<Vec<(u32, String)>> {
        // Quote the input as a phrase, so that full-text search operators in it have no effect.
        let phrase = format!("\"{}\"", words.replace('"', "\"\""));
        sql!("select rowid, name from customer_names where name match ? order by rowid limit 20", phrase).fetch_all()
    }

    /// Asks Stripe for a page on which an order can be paid. `payment_page` returns it a moment later.
    fn check_out(&mut self, cx: &mut Context, order: u64) -> Result<(), Refusal> {
        let unpaid = order_with_status(order, Status::Placed)?;
        let request = self.settings.checkout_request(&unpaid, &cx.id());
        cx.fetch(request, Timer::CheckedOut { order });
        Ok(())
    }

    #[timer]
    fn checked_out(&mut self, cx: &mut Context, answer: &Answer, order: u64) -> sql::Result<()> {
        match answer.json::<CheckoutPage>() {
            Ok(page) => _ = sql!("update orders set payment_page = ? where id = ?", page.url, order).execute()?,
            Err(why) => cx.log(&format!("order {order} has no payment page: {why}")),
        }
        Ok(())
    }

    /// The page on which an order can be paid.
    fn payment_page(&self, order: u64) -> sql::Result<Option<String>> {
        sql!("select payment_page from orders where id = ? and payment_page is not null", order).fetch_optional()
    }

    /// Takes Stripe's events. Stripe may send one several times, and repeats those that get an error.
    #[webhook]
    fn stripe_event(&mut self, cx: &mut Context, hook: Webhook) -> Result<(), String> {
        let Some(payment) = hook.json::<StripeEvent>()?.payment() else { return Ok(()) };
        let (id, reference) = (payment.order, payment.reference);
        match find_order(id)? {
            Some(order) if order.payment.as_ref() == Some(&reference) => {}
            Some(order) if order.status == Status::Placed && order.total_cents == payment.cents => {
                let customer = sql!("select * from customers where id = ?", order.customer).fetch_one()?;
                cx.fetch(self.settings.receipt_request(&order, &customer), Timer::Mailed { order: id });
                sql!("update orders set status = 'paid', payment = ?, payment_page = null where id = ?", reference, id)
                    .execute()?;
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
    fn slack_command(&mut self, hook: Webhook) -> Result<Response, String> {
        Ok(Response::json(&json!({ "response_type": "ephemeral", "text": describe_order(hook.field("text"))? })))
    }

    /// Answers a text message with an order's id, which Twilio has received.
    #[webhook]
    fn text_message(&mut self, hook: Webhook) -> Result<Response, String> {
        let text = describe_order(hook.field("Body"))?;
        Ok(Response::new("text/xml; charset=utf-8", format!("<Response><Message>{text}</Message></Response>")))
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

/// Describes the order whose id a user has typed. The result contains none of the input, so it needs no escaping.
fn describe_order(typed: Option<String>) -> sql::Result<String> {
    let id = typed.and_then(|typed| typed.trim().parse().ok());
    Ok(match id.map_or(Ok(None), find_order)? {
        Some(Order { id, status, total_cents, .. }) => format!("Order {id}, {}: {status:?}", price(total_cents)),
        None => "There is no order with this number.".to_owned(),
    })
}

fn insert_customer(id: u32, Customer { name, email, country }: &Customer) -> sql::Result<u64> {
    sql!("insert into customers (id, name, email, country) values (?, ?, ?, ?)", id, name, email, country).execute()
}

fn insert_order(order: &Order) -> sql::Result<u64> {
    let Order { id, customer, at_ms, status, address, lines, total_cents, payment } = order;
    sql!(
        "insert into orders (id, customer, at_ms, status, address, lines, total_cents, payment)
         values (?, ?, ?, ?, ?, ?, ?, ?)",
        id,
        customer,
        at_ms,
        status,
        address,
        lines,
        total_cents,
        payment
    )
    .execute()
}

fn find_order(id: u64) -> sql::Result<Option<Order>> {
    // SQLite's integers are signed. A larger id becomes negative, and finds nothing.
    sql!("select * from orders where id = ?", id.cast_signed()).fetch_optional()
}

fn order_with_status(id: u64, status: Status) -> Result<Order, Refusal> {
    let order = find_order(id)?.ok_or(Refusal::UnknownOrder)?;
    if order.status == status { Ok(order) } else { Err(Refusal::WrongStatus) }
}
