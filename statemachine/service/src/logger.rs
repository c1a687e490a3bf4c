//! The logger for the crate `log`, so that its macros write where [`Context::log`](crate::Context::log) does.

use log::{Level, LevelFilter, Log, Metadata, Record};

struct Logger;

/// Installs the logger, unless a native test has installed another one. `trace!` stays off, because libraries call it
/// in their inner loops, where it would use up the fuel.
pub(crate) fn install() {
    if log::set_logger(&Logger).is_ok() {
        log::set_max_level(LevelFilter::Debug);
    }
}

impl Log for Logger {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &Record<'_>) {
        let prefix = match record.level() {
            Level::Error => "error: ",
            Level::Warn => "warning: ",
            Level::Info => "",
            Level::Debug | Level::Trace => "debug: ",
        };
        statemachine::log(&format!("{prefix}{}", record.args()));
    }

    fn flush(&self) {}
}
