//! Accounts in a table, for benchmarks and tests of SQL.
