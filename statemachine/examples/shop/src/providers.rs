//! The other services that the shop uses: Stripe takes payments, and SendGrid sends mail.

use serde::{Deserialize, Serialize};
use serde_json::json;
use service::Request;

use crate::{Customer, Order};

const CURRENCY: &str = "eur";

/// The shop's configuration, for `replicator init --app-config`.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Settings {
    /// The page to which Stripe leads a customer after the payment.
    thanks_url: String,
    mail_sender: String,
    stripe_url: String,
    sendgrid_url: String,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            thanks_url: "https://shop.example/thanks".to_owned(),
            mail_sender: "orders@shop.example".to_owned(),
            stripe_url: "https://api.stripe.com".to_owned(),
            sendgrid_url: "https://api.sendgrid.com".to_owned(),
        }
    }
}

impl Settings {
    /// Builds the request that creates a Stripe Checkout page for `order`. Stripe deduplicates retries by `key`.
    pub(crate) fn checkout_request(&self, order: &Order, key: &str) -> Request {
        let (id, cents) = (order.id.to_string(), order.total_cents.to_string());
        let request = Request::post(&format!("{}/v1/checkout/sessions", self.stripe_url));
        request.header("authorization", "Bearer {secret:stripe}").header("idempotency-key", key).form(&[
            ("mode", "payment"),
            ("client_reference_id", &id),
            ("success_url", &self.thanks_url),
            ("line_items[0][quantity]", "1"),
            ("line_items[0][price_data][currency]", CURRENCY),
            ("line_items[0][price_data][unit_amount]", &cents),
            ("line_items[0][price_data][product_data][name]", &format!("Order {id}")),
        ])
    }

    /// Builds the SendGrid request that mails a receipt. It has no idempotency key, because SendGrid doesn't
    /// deduplicate retries.
    pub(crate) fn receipt_request(&self, order: &Order, customer: &Customer) -> Request {
        let text = format!("Dear {}, we have received {}.", customer.name, price(order.total_cents));
        let mail = json!({
            "personalizations": [{ "to": [{ "email": customer.email }] }],
            "from": { "email": self.mail_sender },
            "subject": format!("Your order {}", order.id),
            "content": [{ "type": "text/plain", "value": text }],
        });
        let request = Request::post(&format!("{}/v3/mail/send", self.sendgrid_url));
        request.header("authorization", "Bearer {secret:sendgrid}").json(&mail)
    }
}

pub(crate) fn price(cents: u64) -> String {
    format!("{}.{:02} €", cents / 100, cents % 100)
}

/// Stripe's response to [`Settings::checkout_request`].
#[derive(Deserialize)]
pub(crate) struct CheckoutPage {
    pub(crate) url: String,
}

/// The body of Stripe's webhooks.
#[derive(Deserialize)]
pub(crate) struct StripeEvent {
    r#type: String,
    data: EventData,
}

#[derive(Deserialize)]
struct EventData {
    object: Session,
}

/// Fields of a Stripe Checkout session. All are optional, because other event types carry different objects.
#[derive(Deserialize)]
struct Session {
    client_reference_id: Option<String>,
    payment_status: Option<String>,
    payment_intent: Option<String>,
    currency: Option<String>,
    amount_total: Option<u64>,
}

/// Money that Stripe has received for an order.
pub(crate) struct Payment {
    pub(crate) order: u64,
    pub(crate) cents: u64,
    /// Stripe's id of the payment.
    pub(crate) reference: String,
}

impl StripeEvent {
    /// Returns the payment that this event reports. A bank transfer completes its session first, and succeeds later.
    pub(crate) fn payment(self) -> Option<Payment> {
        let session = self.data.object;
        let is_end =
            ["checkout.session.completed", "checkout.session.async_payment_succeeded"].contains(&&*self.r#type);
        if !is_end || session.payment_status? != "paid" || session.currency? != CURRENCY {
            return None;
        }
        let order = session.client_reference_id?.parse().ok()?;
        Some(Payment { order, cents: session.amount_total?, reference: session.payment_intent? })
    }
}
