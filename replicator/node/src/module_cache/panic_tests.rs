//! Tests that a panic while a module is checked doesn't end the process, although a part of the check runs on a thread of
//! its own.

use std::{
    env,
    process::{self, Command},
};

use replicator_environment::{EndsOnPanic, Panicked, catch_panic};
use replicator_machine::with_apply_stack;

/// Environment variable that tells the child process of the test whether to catch the panic.
const CATCHES: &str = "REPLICATOR_TEST_CATCHES";
/// The child's exit code if it survives the panic.
const SURVIVED: i32 = 7;

#[test]
fn panic_on_the_apply_stack_ends_the_process_unless_the_caller_catches_it() {
    let planted = || drop(with_apply_stack(|| panic!("planted")));
    if let Ok(catches) = env::var(CATCHES) {
        let _ends = EndsOnPanic::begin();
        match catches.as_str() {
            "true" => assert_eq!(catch_panic(planted), Err(Panicked("planted".to_owned()))),
            _ => planted(),
        }
        process::exit(SURVIVED);
    }
    let name = "module_cache::panic_tests::panic_on_the_apply_stack_ends_the_process_unless_the_caller_catches_it";
    for (catches, code) in [("true", SURVIVED), ("false", 1)] {
        let mut child = Command::new(env::current_exe().expect("this program has a file"));
        let ended = child.args([name, "--exact", "--nocapture"]).env(CATCHES, catches).status();
        assert_eq!(ended.expect("it can be run again").code(), Some(code), "caught: {catches}");
    }
}
