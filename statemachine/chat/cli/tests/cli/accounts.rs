//! Tests who can register, and how passwords, recovery codes and logins end.

use serde_json::Value;

use crate::{User, server::Server, talk::terminal::Terminal};

fn start() -> (Server, User) {
    let server = Server::start(1);
    let alice = User::new(&server, "alice");
    alice.enter();
    (server, alice)
}

/// Logs in with a typed password, which gives the device a key.
fn log_in_at_terminal(user: &User, password: &str) {
    let mut terminal = Terminal::attended(user, &["login", user.name]);
    terminal.answer("Password of ", password);
    terminal.see("logged in as ");
    assert!(terminal.succeeds());
}

fn recovery_code(user: &User) -> String {
    let made: Value = serde_json::from_str(&user.run(0, &["-o", "json", "recovery-code"]).0).unwrap();
    made["recovery_code"].as_str().unwrap().to_owned()
}

/// Starts `chat recover alice` with further `args`, and types the code and the new password.
fn recover(alice: &User, args: &[&str], code: &str, password: &str) -> Terminal {
    let mut terminal = Terminal::attended(alice, &[&["recover", "alice"], args].concat());
    terminal.answer("Recovery code of alice: ", code);
    terminal.answer("New password of alice: ", password);
    terminal.answer("The same again: ", password);
    terminal
}

#[test]
fn operator_registers_without_an_invitation_but_a_stranger_needs_one() {
    let (server, alice) = start();
    let (_, error) = alice.run(1, &["register", "two words"]);
    assert!(error.contains("name") && !error.contains("invitation"), "{error}");
    let (_, error) = alice.run(1, &["-o", "json", "register", "bob", "--invitation", "0123456789ABCDEF"]);
    assert!(error.contains("INVITATION_NEEDED"), "a wrong code gets no second try: {error}");

    let (code, _) = alice.run(0, &["invitation"]);
    server.make_public();
    let (_, error) = alice.run(1, &["register", "bob"]);
    assert!(error.ends_with("run `chat register bob --invitation CODE`\n") && !error.contains("--tls"), "{error}");
    alice.run(0, &["register", "bob", "--invitation", code.trim()]);
    assert_eq!(alice.run(0, &["list"]).0, "alice\nbob\n");
}

#[test]
fn operator_needs_an_invitation_if_everybody_does() {
    let server = Server::with_config(1, "registration=invited");
    let (_, error) = User::new(&server, "alice").run(1, &["register", "alice"]);
    assert!(error.ends_with("run `chat register alice --invitation CODE`\n"), "{error}");
}

#[test]
fn list_of_accounts_needs_a_login() {
    let (server, alice) = start();
    let (_, error) = User::new(&server, "eve").run(1, &["list"]);
    assert!(error.contains("nobody is logged in; run `chat login NAME`"), "{error}");
    assert_eq!(alice.run(0, &["list", "a*"]).0, "alice\n");
}

#[test]
fn new_password_ends_the_other_logins() {
    let (server, alice) = start();
    let phone = User::new(&server, "alice");
    log_in_at_terminal(&phone, "secret of alice");
    let changed = alice.command(&["password"]).env("CHAT_NEW_PASSWORD", "another").output().unwrap();
    assert_eq!(String::from_utf8_lossy(&changed.stdout), "alice has a new password; all other logins have ended\n");
    alice.run(0, &["whoami"]);
    assert!(phone.run(1, &["whoami"]).1.contains("chat login alice"));
    log_in_at_terminal(&phone, "another");
}

#[test]
fn recovery_at_a_terminal_offers_a_new_code_in_place_of_the_used_one() {
    let (_server, alice) = start();
    let first = recovery_code(&alice);
    let mut terminal = recover(&alice, &[], &first, "second");
    terminal.answer("Make a new one now? [Y/n]: ", "");
    terminal.see("Write this code down");
    let screen = terminal.text();
    let second = screen.lines().take_while(|row| !row.starts_with("Write this code")).last().unwrap();
    assert!(terminal.succeeds());
    assert!(!recover(&alice, &[], &first, "third").succeeds(), "a code works once");

    let mut terminal = recover(&alice, &[], second, "third");
    terminal.answer("[Y/n]: ", "n");
    terminal.see("`chat recovery-code` makes a new one");
    assert!(terminal.succeeds());
    log_in_at_terminal(&alice, "third");
    assert!(alice.run(0, &["logins"]).0.contains("There is no recovery code"));
}

#[test]
fn new_password_at_a_terminal_offers_a_new_code_in_place_of_the_ended_one() {
    let (_server, alice) = start();
    let first = recovery_code(&alice);
    let mut terminal = Terminal::attended(&alice, &["password"]);
    terminal.answer("Password of alice: ", "secret of alice");
    terminal.answer("New password of alice: ", "second");
    terminal.answer("The same again: ", "second");
    terminal.answer("Make a new one now? [Y/n]: ", "");
    terminal.see("Write this code down");
    let screen = terminal.text();
    let second = screen.lines().take_while(|row| !row.starts_with("Write this code")).last().unwrap();
    assert!(terminal.succeeds());
    alice.run(0, &["whoami"]);
    assert!(!recover(&alice, &["-o", "json"], &first, "third").succeeds(), "the old code has ended");
    assert!(recover(&alice, &["-o", "json"], second, "third").succeeds());
}

#[test]
fn recovery_in_a_script_says_how_to_make_a_new_code() {
    let (_server, alice) = start();
    let mut terminal = recover(&alice, &["-o", "json"], &recovery_code(&alice), "second");
    terminal.see(r#""has_recovery_code":false"#);
    terminal.see("`chat recovery-code` makes a new one");
    assert!(terminal.succeeds());
}

#[test]
fn ending_an_unknown_login_fails() {
    let (_server, alice) = start();
    let (ended, error) = alice.run(1, &["-o", "json", "logins", "--end", "999"]);
    assert!(ended.is_empty() && error.contains("NO_SUCH_LOGIN"), "{ended}{error}");
}

#[test]
fn logout_works_if_the_module_does_not_know_the_devices_key() {
    let (server, alice) = start();
    let phone = User::new(&server, "alice");
    log_in_at_terminal(&phone, "secret of alice");
    let key = |user: &User| user.state().with_extension("device");
    std::fs::copy(key(&phone), key(&alice)).unwrap();
    phone.run(0, &["logout"]);
    assert_eq!(alice.run(0, &["logout"]).0, "logged out alice\n");
}

#[test]
fn device_whose_key_is_rejected_after_a_restore_asks_for_the_password() {
    let (server, _) = start();
    for args in [&["login", "alice"][..], &[]] {
        let phone = User::new(&server, "alice");
        log_in_at_terminal(&phone, "secret of alice");
        server.restore(server.back_up());
        assert!(phone.run(1, &["whoami"]).1.contains("run `chat login alice`"));
        let mut terminal = Terminal::attended(&phone, args);
        terminal.answer("Password of alice: ", "secret of alice");
        terminal.see("alice; 0 unread");
    }
}

#[test]
fn ended_login_names_its_own_account() {
    for is_restored in [false, true] {
        let (server, alice) = start();
        server.enter("bob");
        server.create_group("bob", "team", &["alice"]);
        if is_restored {
            server.restore(server.back_up())
        } else {
            server.forget_sessions()
        }
        for args in
            [&["send", "bob", "x"][..], &["history", "team"], &["list", "bob"], &["recovery-code", "--for", "bob"]]
        {
            let (_, error) = alice.run(1, args);
            assert!(
                error.contains("login of alice") && error.ends_with("run `chat login alice`\n"),
                "{args:?}: {error}"
            );
        }
    }
}
