//! Transfers between accounts on SpacetimeDB, for `replicator bench --against spacetimedb`.
//!
//! This module uses SpacetimeDB's ABI 10.0 directly, so that no build of replicator needs its libraries. It does what a
//! module with these libraries would do: a table with a primary key, and a reducer that reads and updates two rows.
#![cfg(target_family = "wasm")]

use std::process::abort;

const ACCOUNTS: u32 = 100_000;
const FIRST_BALANCE: u64 = 1_000_000;

/// The module's definition (`RawModuleDefV9`), in SpacetimeDB's binary format BSATN. A list begins with its length, and
/// an optional value with 0, or 1 if there is none. 11 is the type u32, and 13 the type u64.
const DEFINITION: [&[u8]; 15] = [
    b"\x01",
    // One type: a row with the columns `id` and `balance`.
    b"\x01\0\0\0\x02\x02\0\0\0\0\x02\0\0\0id\x0b\0\x07\0\0\0balance\x0d",
    // One table: `account`, with the first column as its primary key.
    b"\x01\0\0\0\x07\0\0\0account\0\0\0\0\x01\0\0\0\0\0",
    // Its index for this column, a B-tree.
    b"\x01\0\0\0\x01\0\x02\0\0\0id\0\x01\0\0\0\0\0",
    // The column is unique.
    b"\x01\0\0\0\x01\0\x01\0\0\0\0\0",
    // No sequences, and no schedule. A public table of the user.
    b"\0\0\0\0\x01\x01\0",
    // Two reducers: `init`, which runs when the module is installed,
    b"\x02\0\0\0\x04\0\0\0init\0\0\0\0\0\0",
    // and `transfer`, with three parameters.
    b"\x08\0\0\0transfer\x03\0\0\0",
    b"\0\x04\0\0\0from\x0b",
    b"\0\x02\0\0\0to\x0b",
    b"\0\x06\0\0\0amount\x0d",
    b"\x01",
    // The row's type has a name.
    b"\x01\0\0\0\0\0\0\0\x07\0\0\0Account\0\0\0\0\x01",
    // Nothing else is exported, and there are no rules for access to rows.
    b"\0\0\0\0",
    b"\0\0\0\0",
];

/// Number of the reducer `init` in the definition.
const INIT: u32 = 0;

/// What a reducer returns after a failure that it has described.
const FAILED: i32 = 1;

// The host's functions. Lengths are passed by reference: the host replaces the size of a buffer by what it used.
#[link(wasm_import_module = "spacetime_10.0")]
unsafe extern "C" {
    fn table_id_from_name(name: *const u8, name_len: usize, table: *mut u32) -> u32;
    fn index_id_from_name(name: *const u8, name_len: usize, index: *mut u32) -> u32;
    fn datastore_insert_bsatn(table: u32, row: *mut u8, row_len: *mut usize) -> u32;
    fn datastore_update_bsatn(table: u32, index: u32, row: *mut u8, row_len: *mut usize) -> u32;
    fn datastore_index_scan_range_bsatn(
        index: u32,
        prefix: *const u8,
        prefix_len: usize,
        prefix_columns: u32,
        start: *const u8,
        start_len: usize,
        end: *const u8,
        end_len: usize,
        rows: *mut u32,
    ) -> u32;
    fn row_iter_bsatn_advance(rows: u32, buffer: *mut u8, buffer_len: *mut usize) -> i32;
    fn row_iter_bsatn_close(rows: u32) -> u32;
    fn bytes_source_read(source: u32, buffer: *mut u8, buffer_len: *mut usize) -> i32;
    fn bytes_sink_write(sink: u32, buffer: *const u8, buffer_len: *mut usize) -> u32;
}

/// Aborts the transaction if the host reports an error, which means that this module is wrong.
fn check(error: u32) {
    if error != 0 {
        abort();
    }
}

fn write(sink: u32, bytes: &[u8]) {
    // SAFETY: the host reads the buffer, and writes the length.
    check(unsafe { bytes_sink_write(sink, bytes.as_ptr(), &mut bytes.len()) });
}

/// The table of accounts. A row has 12 bytes: the account's number and its balance.
struct Accounts {
    table: u32,
    index: u32,
}

impl Accounts {
    fn open() -> Self {
        let (name, index_name) = ("account", "account_id_idx_btree");
        let mut accounts = Self { table: 0, index: 0 };
        // SAFETY: the host reads the names, and writes the ids.
        unsafe {
            check(table_id_from_name(name.as_ptr(), name.len(), &mut accounts.table));
            check(index_id_from_name(index_name.as_ptr(), index_name.len(), &mut accounts.index));
        }
        accounts
    }

    fn insert(&self, account: u32, balance: u64) {
        let mut row = encode_row(account, balance);
        // SAFETY: the host reads the row, and may replace it and its length.
        check(unsafe { datastore_insert_bsatn(self.table, row.as_mut_ptr(), &mut row.len()) });
    }

    fn update(&self, account: u32, balance: u64) {
        let mut row = encode_row(account, balance);
        // SAFETY: the host reads the row, and may replace it and its length.
        check(unsafe { datastore_update_bsatn(self.table, self.index, row.as_mut_ptr(), &mut row.len()) });
    }

    fn balance(&self, account: u32) -> Option<u64> {
        let [a, b, c, d] = account.to_le_bytes();
        let bound = [0, a, b, c, d]; // 0: the bound is part of the range.
        let (mut rows, mut row, mut row_len) = (0, [0; 12], 12);
        // SAFETY: the host reads the bounds, and writes the iterator, at most 12 bytes of the row, and their number.
        unsafe {
            let (bound, bound_len) = (bound.as_ptr(), bound.len());
            let error = datastore_index_scan_range_bsatn(
                self.index, bound, 0, 0, bound, bound_len, bound, bound_len, &mut rows,
            );
            check(error);
            match row_iter_bsatn_advance(rows, row.as_mut_ptr(), &mut row_len) {
                -1 => {}
                0 => check(row_iter_bsatn_close(rows)),
                _ => abort(),
            }
        }
        let balance = row.last_chunk().filter(|_| row_len == row.len())?;
        Some(u64::from_le_bytes(*balance))
    }

    fn transfer(&self, from: u32, to: u32, amount: u64) -> Result<(), &'static str> {
        let payer = self.balance(from).ok_or("no such account")?;
        let payee = self.balance(to).ok_or("no such account")?;
        let rest = payer.checked_sub(amount).ok_or("not enough money")?;
        if from != to {
            self.update(from, rest);
            self.update(to, payee + amount);
        }
        Ok(())
    }
}

fn encode_row(account: u32, balance: u64) -> [u8; 12] {
    let mut row = [0; 12];
    row[..4].copy_from_slice(&account.to_le_bytes());
    row[4..].copy_from_slice(&balance.to_le_bytes());
    row
}

/// Describes the module to the host.
#[unsafe(no_mangle)]
extern "C" fn __describe_module__(description: u32) {
    for part in DEFINITION {
        write(description, part);
    }
}

/// Runs a reducer for a client, whose identity and connection are in the next six parameters.
#[unsafe(no_mangle)]
extern "C" fn __call_reducer__(
    reducer: u32,
    _: u64,
    _: u64,
    _: u64,
    _: u64,
    _: u64,
    _: u64,
    _timestamp: u64,
    arguments: u32,
    error: u32,
) -> i32 {
    let accounts = Accounts::open();
    if reducer == INIT {
        (0..ACCOUNTS).for_each(|account| accounts.insert(account, FIRST_BALANCE));
        return 0;
    }
    let (mut request, mut request_len) = ([0; 16], 16);
    // SAFETY: the host writes at most 16 bytes, and their number.
    if unsafe { bytes_source_read(arguments, request.as_mut_ptr(), &mut request_len) } > 0 {
        abort();
    }
    let [from, to] = [0, 4].map(|at| u32::from_le_bytes([0, 1, 2, 3].map(|byte| request[at + byte])));
    let amount = u64::from_le_bytes([8, 9, 10, 11, 12, 13, 14, 15].map(|byte| request[byte]));
    match accounts.transfer(from, to, amount) {
        Ok(()) => 0,
        Err(reason) => {
            write(error, reason.as_bytes());
            FAILED
        }
    }
}
