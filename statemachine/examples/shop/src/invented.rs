//! Synthetic customers and orders. Each depends only on its id, so shops of the same size are equal.

use crate::{Customer, Line, Order, Status};

/// Time of the first order: 1 January 2025.
const FIRST_MS: i64 = 1_735_689_600_000;
/// Time between two orders. A million orders take about a year.
const INTERVAL_MS: i64 = 30_000;

const FIRST_NAMES: [&str; 8] = ["Ann", "Björn", "Chloé", "Dmitri", "Émile", "Fatima", "Grace", "健太"];
const LAST_NAMES: [&str; 7] = ["Müller", "O'Brien", "García", "Smith, Jr.", "Nowak", "\"Red\" Jones", "Okafor"];
const STREETS: [&str; 5] = ["Long Street", "Hauptstraße", "Rue du Marché", "Mill Lane", "Calle Mayor"];
const COUNTRIES: [&str; 6] = ["DE", "FR", "GB", "US", "ES", "JP"];

/// Returns a number below `end` that looks random, and depends only on `seed`.
pub(crate) fn number(seed: u64, end: u64) -> u64 {
    let mixed = (seed + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    ((mixed ^ mixed >> 29).wrapping_mul(0xbf58_476d_1ce4_e5b9) >> 16) % end
}

fn pick(texts: &[&'static str], seed: u64) -> &'static str {
    texts[number(seed, texts.len() as u64) as usize]
}

pub(crate) fn customer(id: u32) -> Customer {
    let seed = u64::from(id);
    let name = match id % 1_000 {
        // Some people enter text that a spreadsheet would take for a formula.
        999 => "=1+1".to_owned(),
        _ => [pick(&FIRST_NAMES, seed), " ", pick(&LAST_NAMES, seed)].concat(),
    };
    Customer { name, email: format!("customer{id}@example.com"), country: pick(&COUNTRIES, seed).to_owned() }
}

pub(crate) fn order(id: u64, customer_id: u32, customer: &Customer) -> Order {
    let home = u64::from(customer_id);
    let address = format!("{}, {} {}", customer.name, pick(&STREETS, home), 1 + number(home, 199));
    let lines = (0..=number(id, 3)).map(|line| {
        let product = number(4 * id + line, 5_000);
        Line { sku: format!("sku-{product}"), count: 1 + line as u32, cents: 199 + 10 * product as u32 }
    });
    let order = Order::new(id, customer_id, FIRST_MS + id as i64 * INTERVAL_MS, address, lines.collect());
    let payment = || Some(format!("pi_{:012x}", number(id, 1 << 48)));
    match number(id, 20) {
        0 => order,
        1 => Order { status: Status::Paid, payment: payment(), ..order },
        _ => Order { status: Status::Shipped, payment: payment(), ..order },
    }
}
