//! Tests that operators of the cluster, and nobody else, change settings while the chat runs.

use chat_module::Chat;
use replicator_proto::chat::v1::{
    ChangeSettings, ChatErrorCode as Code, DeleteAccount, ListSettings, Setting, chat_query, chat_request::Action,
    chat_response::Result as Answer,
};
use statemachine::testing::Harness;

use crate::world::{World, recovery_code};

fn value<'a>(settings: &'a [Setting], key: &str) -> (&'a str, Option<u64>) {
    let setting = settings.iter().find(|setting| setting.key == key).expect("all settings are listed");
    (&setting.value, setting.used)
}

#[test]
fn operators_can_be_named_and_dismissed_later() {
    let (mut world, [ada, _bob]) = World::of(["ada", "bob"]);
    assert_eq!(world.refused(ada, recovery_code(ada, "ada", "bob")), Code::Invalid);
    assert!(world.set(&[("operators", "eve, ada")]).unwrap_err().contains("there is no account \"eve\""));
    world.set(&[("operators", "bob, Ada")]).unwrap();
    world.ask(ada, recovery_code(ada, "ada", "bob"));
    world.harness = world.harness.swap::<Chat>(b"").unwrap();
    world.ask(ada, recovery_code(ada, "ada", "bob"));
    world.set(&[("operators", "")]).unwrap();
    assert_eq!(world.refused(ada, recovery_code(ada, "ada", "bob")), Code::Invalid);
}

#[test]
fn name_of_a_deleted_operator_gives_no_rights() {
    let (mut world, [ada, _bob]) = World::of(["ada", "bob"]);
    world.set(&[("operators", "ada")]).unwrap();
    world.ask(ada, Action::DeleteAccount(DeleteAccount {}));
    let ada = world.newcomer("ada");
    for _ in 0..2 {
        assert_eq!(world.refused(ada, recovery_code(ada, "ada", "bob")), Code::Invalid);
        world.harness = world.harness.swap(b"operators=ada").unwrap();
    }
}

#[test]
fn configuration_names_only_operators_that_exist_at_a_swap() {
    let config = b"operators=ada,eve";
    assert!(Harness::<Chat>::new(config).err().unwrap().contains("chat settings operators="));
    let (mut world, [ada, _bob]) = World::of(["ada", "bob"]);
    world.harness = world.harness.swap(config).unwrap();
    let eve = world.newcomer("eve");
    world.harness = world.harness.swap(config).unwrap();
    world.ask(ada, recovery_code(ada, "ada", "bob"));
    assert_eq!(world.refused(eve, recovery_code(eve, "eve", "bob")), Code::Invalid);
}

#[test]
fn only_operators_of_the_cluster_see_and_change_settings() {
    let (mut world, [ada]) = World::of(["ada"]);
    world.set(&[("operators", "ada")]).unwrap();
    for user in [None, Some("certificate:shop#operator"), Some("login:operator")] {
        world.harness.set_user(ada, user);
        assert_eq!(world.refused(ada, Action::ChangeSettings(ChangeSettings::default())), Code::Invalid);
        let answer = world.query(ada, chat_query::Action::ListSettings(ListSettings {}));
        assert!(matches!(answer, Answer::Error(_)), "{answer:?}");
    }
    world.harness.set_user(ada, Some("operator"));
    let answer = world.query(ada, chat_query::Action::ListSettings(ListSettings {}));
    let Answer::Settings(listed) = answer else { panic!("{answer:?}") };
    assert_eq!(value(&listed.settings, "operators"), ("ada", None));
    assert_eq!(value(&listed.settings, "max_accounts"), ("1000000", Some(1)));
}

#[test]
fn invalid_settings_change_nothing() {
    let (mut world, [ada, _bob]) = World::of(["ada", "bob"]);
    world.send(ada, "bob", &"x".repeat(10_000));
    world.send(ada, "bob", &"x".repeat(10_000));
    let before = world.set(&[]).unwrap();
    for (key, given, why) in [
        ("max_accounts", "1", "max_accounts would be 1, and 2 are used"),
        ("max_accounts", "many", "max_accounts is \"many\"; use a number"),
        ("max_text_bytes", "65536", "one send could push"),
        ("operators", "ada,", "names with commas"),
        ("color", "red", "there is no \"color\""),
    ] {
        let refused = world.set(&[("max_mailbox_messages", "5"), (key, given)]).unwrap_err();
        assert!(refused.contains(why), "{refused}");
    }
    assert_eq!(world.set(&[]).unwrap(), before);
}

#[test]
fn more_room_for_files_outlasts_the_next_version() {
    let mut world = World::with_config("max_file_bytes=65536");
    let max = (128u64 << 20).to_string();
    assert_eq!(value(&world.set(&[("max_file_bytes", &max)]).unwrap(), "max_file_bytes"), (&*max, Some(0)));
    world.harness = world.harness.swap::<Chat>(b"max_file_bytes=65536").unwrap();
    assert_eq!(value(&world.set(&[]).unwrap(), "max_file_bytes"), (&*max, Some(0)));
    let default = world.set(&[("max_file_bytes", "")]).unwrap();
    assert_eq!(value(&default, "max_file_bytes"), ("", Some(0)));
}
