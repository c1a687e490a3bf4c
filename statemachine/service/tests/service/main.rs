//! The tests of `service`. All files are modules of one program, because linking takes most of the time.

mod accounts;
mod bytes;
mod calls;
mod dependencies;
mod guide;
mod init;
mod keys;
mod logs;
mod methods;
mod routes;
mod schedules;
mod tables;
mod time;
mod timers;
mod visitors;
mod webhooks;
