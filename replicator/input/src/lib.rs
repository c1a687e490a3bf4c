//! Parses user input: text files in common encodings, hosts, lists, sizes and durations.
//!
//! Ambiguous input is rejected with a message that says what to write instead. Except for host names, errors don't
//! contain the input, because it may be a password or a private key.

mod host;
mod lines;
mod list;
mod quantity;

pub use statemachine_wire::text::{NotText, decode, marked_encoding, read_text};

pub use self::{
    host::host,
    lines::Lines,
    list::{list, unquoted},
    quantity::{duration, milliseconds, seconds, size},
};
