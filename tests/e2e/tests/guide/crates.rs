//! Tests the page about crates, and what `module check` says about the mistakes that the page prevents.

use std::fs;

use anyhow::ensure;
use replicator_tests::scenario;

use super::{Reader, blocks, samples::read_page};

const ROOMS: &str = include_str!("crates/rooms.rs");

#[test]
fn code_on_the_page_is_from_the_tested_service() {
    let words = |code: &str| Vec::from_iter(code.split_whitespace()).join(" ");
    let page = read_page("crates.md").unwrap();
    let code: Vec<_> = blocks(&page).into_iter().filter(|(kind, _)| *kind == "rust").collect();
    assert!(code.len() >= 5);
    for part in code.iter().flat_map(|(_, block)| block.split('…')) {
        assert!(words(ROOMS).contains(&words(part)), "rooms.rs lacks: {part}");
    }
}

#[test]
#[ignore = "compiles services, and needs a registry: make test-all"]
fn service_with_the_crates_passes_its_tests_and_its_mistakes_are_found() {
    const OTHER_TIMES: &str = "cargo add --dev jiff time --no-default-features
        cargo add --dev service --path statemachine/service --features jiff,time";
    const CHECK: &str = "cargo build --release --target wasm32-unknown-unknown
        replicator module check --requests 300 target/wasm32-unknown-unknown/release/rooms.wasm";
    scenario(async |s| {
        s.may_take(6); // Builds a crate with SQLite three times.
        let mut reader = Reader::new(s)?;
        reader.environment.remove("CARGO_NET_OFFLINE"); // This workspace lacks some of the crates.
        reader.read("crates.md").await?;
        let source = reader.folder.join("src/lib.rs");
        fs::write(&source, ROOMS)?;
        fs::write(reader.folder.join("migrations/001_notes.sql"), include_str!("crates/001_rooms.sql"))?;
        let tested = reader.run(&format!("{OTHER_TIMES}; cargo test --lib")).await?.exits(0)?.stdout;
        ensure!(tested.contains("test result: ok. 2 passed"), "{tested}");
        let checked = reader.run(CHECK).await?.exits(0)?.stdout;
        ensure!(checked.contains("ok    values") && !checked.contains("statics"), "{checked}");

        let wrong = ROOMS
            .replace("LazyLock::force(&ROOM);", "")
            .replace(r#"by cents", cx.now())"#, r#"by cents", DateTime::<Utc>::from(cx.now()))"#);
        fs::write(&source, wrong)?;
        let checked = reader.run(CHECK).await?.exits(1)?.stdout;
        for words in ["the query is_room initialises a static", "fail  values       src/lib.rs:", "two forms of time"] {
            ensure!(checked.contains(words), "{checked}");
        }
        Ok(())
    });
}
