//! Migrates the state of `examples/shop` from in-memory collections to SQL tables.

use std::collections::BTreeMap;

use serde::Deserialize;
use service::{Profile, User, sql};

use crate::{Customer, Order, Shop, insert_customer, insert_order, providers::Settings};

/// The state of `examples/shop`, without its indexes.
#[derive(Deserialize)]
pub(crate) struct ShopV1 {
    customers: BTreeMap<u32, Customer>,
    orders: BTreeMap<u64, Order>,
    next_order: u64,
    next_customer: u32,
    #[serde(default)]
    payment_pages: BTreeMap<u64, String>,
    #[serde(default)]
    profiles: BTreeMap<User, Profile>,
    #[serde(default)]
    settings: Settings,
}

impl From<ShopV1> for Shop {
    fn from(old: ShopV1) -> Self {
        for (id, customer) in old.customers {
            insert_customer(id, &customer).expect("the customer fits the table");
        }
        for order in old.orders.into_values() {
            insert_order(&order).expect("the order fits the table");
        }
        for (id, url) in old.payment_pages {
            sql!("update orders set payment_page = ? where id = ?", url, id).execute().expect("any text fits");
        }
        let ShopV1 { next_order, next_customer, profiles, settings, .. } = old;
        Self { next_order, next_customer, profiles, settings }
    }
}
