//! Tests the log lines of a service.

use serde::{Deserialize, Serialize};
use service::{Context, Hosted, service};
use statemachine::testing::Harness;

#[derive(Default, Serialize, Deserialize)]
struct Diary {
    pages: u32,
}

#[service(app = "diary", schema = 1)]
impl Diary {
    fn write(&mut self, cx: &mut Context, is_refused: bool) -> Result<(), String> {
        self.pages += 1;
        log::error!("page {}", self.pages);
        cx.log("plain");
        log::debug!("detail");
        log::trace!("off");
        if is_refused { Err("no".to_owned()) } else { Ok(()) }
    }
}

#[test]
fn lines_of_the_crate_log_have_levels_and_outlast_a_refusal() {
    let mut diary = Harness::<Hosted<Diary>>::new(b"").unwrap();
    for is_refused in [true, false] {
        let request = format!(r#"{{"write": {{"is_refused": {is_refused}}}}}"#);
        let logs = diary.request(Default::default(), request.as_bytes()).logs;
        assert_eq!(logs, ["error: page 1", "plain", "debug: detail"]);
    }
}
