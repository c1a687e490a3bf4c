//! Finds the lists, sets and maps in a module's state, and presents them as tables.

use bytes::Bytes;

use super::{
    Packed, ReadableState,
    packed::{FIELDS_MAX, Token},
    records::{put_map, put_text},
};

/// Name of the pseudo-collection of all scalar fields outside any collection.
const FIELDS: &str = "_fields";
/// Name given to the root value if it isn't a struct.
const STATE: &str = "state";
/// Column names for a map's key, and for an item that isn't a struct.
const KEY: &str = "$key";
const VALUE: &str = "$value";

/// A list, set or map within a module's state.
#[derive(Debug, Clone)]
pub struct Collection {
    /// Dotted field path of the collection, such as `accounts.logins`.
    pub name: String,
    /// The collection as a valid MessagePack array or map.
    encoded: Bytes,
}

impl ReadableState {
    /// Returns collections that together contain the whole state.
    #[must_use]
    pub fn collections(&self) -> Vec<Collection> {
        let (mut collections, mut others) = (Vec::new(), Vec::new());
        let root = self.value();
        let mut pending = if root.has_names() { named_fields("", root) } else { vec![(STATE.to_owned(), root)] };
        while let Some((name, value)) = pending.pop() {
            match value.count() {
                _ if value.is_copy_of_tables() => {}
                Some(_) if value.is_struct() => pending.extend(named_fields(&format!("{name}."), value)),
                Some(_) => collections.push(Collection { name, encoded: self.0.slice_ref(value.encoded()) }),
                None => others.push((name, value)),
            }
        }
        if !others.is_empty() {
            let mut encoded = Vec::new();
            put_map(&mut encoded, others.len());
            for (name, value) in others {
                put_text(&mut encoded, &name);
                encoded.extend_from_slice(value.encoded());
            }
            collections.push(Collection { name: FIELDS.to_owned(), encoded: encoded.into() });
        }
        collections
    }

    /// Returns the array or map at the dotted path `name`, or else the [collection](Self::collections) with that name.
    #[must_use]
    pub fn collection(&self, name: &str) -> Option<Collection> {
        let found = name.split('.').try_fold(self.value(), |map, wanted| {
            map.fields().find(|(key, _)| key.to_text() == wanted).map(|(_, value)| value)
        });
        match found.filter(|found| found.count().is_some()) {
            Some(found) => Some(Collection { name: name.to_owned(), encoded: self.0.slice_ref(found.encoded()) }),
            None => self.collections().into_iter().find(|collection| collection.name == name),
        }
    }
}

/// Returns a struct's fields, with `prefix` prepended to their names, in reverse order for use as a stack.
fn named_fields<'a>(prefix: &str, value: Packed<'a>) -> Vec<(String, Packed<'a>)> {
    let mut fields: Vec<_> = value.fields().map(|(key, value)| (format!("{prefix}{}", key.to_text()), value)).collect();
    fields.reverse();
    fields
}

impl Collection {
    #[must_use]
    pub fn rows(&self) -> u64 {
        Packed::of_valid(&self.encoded).count().unwrap_or_default() as u64
    }

    /// Returns a tabular view of the collection. Scans all items to determine the columns.
    #[must_use]
    pub fn table(&self) -> Table<'_> {
        let items = Packed::of_valid(&self.encoded);
        let has_keys = matches!(items.token(), Token::Map(_));
        let (fields, has_other_items) = find_fields(items).unwrap_or((Vec::new(), true));
        let has_values = has_other_items || fields.is_empty();
        let names = fields.iter().map(|field| field.to_text().into_owned());
        let columns = has_keys.then(|| KEY.to_owned()).into_iter().chain(names);
        let columns = columns.chain(has_values.then(|| VALUE.to_owned())).collect();
        Table { columns, items, has_keys, fields }
    }
}

/// Returns the union of the items' field names, and whether any item isn't a map. Returns `None` if the keys are too
/// many or don't look like field names.
fn find_fields(items: Packed<'_>) -> Option<(Vec<Packed<'_>>, bool)> {
    let (mut fields, mut has_other_items) = (Vec::new(), false);
    for item in items.values() {
        has_other_items |= !matches!(item.token(), Token::Map(_));
        for (place, (key, _)) in item.fields().enumerate() {
            if column_of(&fields, key, place).is_none() {
                key.name().filter(|_| fields.len() < FIELDS_MAX)?;
                fields.push(key);
            }
        }
    }
    Some((fields, has_other_items))
}

/// Returns the index of `key` in `fields`. Tries `place`, the key's index in its own item, first.
fn column_of(fields: &[Packed<'_>], key: Packed<'_>, place: usize) -> Option<usize> {
    if fields.get(place) == Some(&key) { Some(place) } else { fields.iter().position(|field| *field == key) }
}

/// Tabular view of a [`Collection`], with one row per item.
#[derive(Debug)]
pub struct Table<'a> {
    /// Column names: `$key` if the collection is a map, then the items' fields, then `$value` if some items aren't
    /// structs.
    pub columns: Vec<String>,
    items: Packed<'a>,
    has_keys: bool,
    fields: Vec<Packed<'a>>,
}

impl<'a> Table<'a> {
    /// Returns the rows, each with a cell for each column. A cell is None if the item lacks that field.
    pub fn rows(&self) -> impl Iterator<Item = Vec<Option<Packed<'a>>>> {
        self.items.items().map(|(key, item)| {
            let mut cells = vec![None; self.columns.len()];
            cells[0] = key;
            if self.fields.is_empty() || !matches!(item.token(), Token::Map(_)) {
                cells[self.columns.len() - 1] = Some(item);
                return cells;
            }
            for (place, (key, value)) in item.fields().enumerate() {
                let column = column_of(&self.fields, key, place).expect("all fields are columns");
                cells[usize::from(self.has_keys) + column] = Some(value);
            }
            cells
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::Serialize;
    use serde_json::json;

    use super::*;
    use crate::state::encode;

    fn lines(collection: &Collection) -> Vec<String> {
        let table = collection.table();
        let cell = |cell: Option<Packed<'_>>| cell.map_or_else(String::new, |cell| cell.to_text().into_owned());
        let rows = table.rows().map(|row| row.into_iter().map(cell).collect::<Vec<_>>().join("|"));
        [format!("{}: {}", collection.name, table.columns.join("|"))].into_iter().chain(rows).collect()
    }

    #[test]
    fn collections_contain_the_whole_state() {
        #[derive(Serialize)]
        struct Stock {
            shelves: Vec<(u8, u8)>,
            open: bool,
        }
        #[derive(Serialize)]
        struct Shop {
            orders: BTreeMap<u8, serde_json::Value>,
            counts: BTreeMap<&'static str, u8>,
            stock: Stock,
            next: u8,
        }
        let state = encode(&Shop {
            orders: [(7, json!({ "cents": 5 })), (8, json!({ "a": [1], "cents": 6 })), (9, json!(null))].into(),
            counts: [("apples", 3), ("pears", 4)].into(),
            stock: Stock { shelves: vec![(1, 2)], open: true },
            next: 10,
        });
        let expected = [
            &["orders: $key|cents|a|$value", "7|5||", "8|6|[1]|", "9|||null"][..],
            &["counts: $key|$value", "apples|3", "pears|4"],
            &["stock.shelves: $value", "[1,2]"],
            &["_fields: $key|$value", "stock.open|true", "next|10"],
        ];
        assert_eq!(state.collections().iter().map(lines).collect::<Vec<_>>(), expected);
        assert_eq!(lines(&state.collection("orders.8.a").unwrap()), ["orders.8.a: $value", "1"]);
        assert_eq!(state.collection("_fields").unwrap().rows(), 2);
        assert!(state.collection("next").is_none());
    }

    #[test]
    fn keys_of_users_never_become_columns_of_ours() {
        let state = encode(&json!([{ "a": 1 }, { "$value": 2 }]));
        assert_eq!(lines(&state.collections()[0]), ["state: $value", r#"{"a":1}"#, r#"{"$value":2}"#]);
    }
}
