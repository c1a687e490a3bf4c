//! The web shop, with its state in tables.
