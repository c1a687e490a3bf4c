//! Tests the page about TypeScript, and what it says about globals and types.

use std::{fs, os::unix::fs::symlink, path::Path};

use anyhow::ensure;
use replicator_tests::{find_program, replicator, run, scenario, source};

use super::{Reader, blocks};

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn every_command_works_without_rust_and_node() {
    scenario(async |s| {
        s.may_take(4); // Tools and nodes compile the engine.
        let mut reader = Reader::new(s)?;
        let programs = s.dir().join("bin");
        fs::create_dir(&programs)?;
        symlink(replicator(), programs.join("replicator"))?;
        // The reader needs these two.
        for name in ["bash", "renice"] {
            symlink(find_program(name)?, programs.join(name))?;
        }
        reader.environment.insert("PATH".to_owned(), programs.display().to_string());
        reader.read("typescript.md").await?;
        reader.end_demo().await
    });
}

#[test]
fn code_on_the_page_is_from_the_auction() {
    let read = |path: &str| fs::read_to_string(source().join(path)).unwrap();
    let auction =
        ["app.ts", "app.test.ts"].map(|file| read(&format!("statemachine/examples/auction-ts/{file}"))).concat();
    let page = read("docs/guide/typescript.md");
    let code: Vec<_> = blocks(&page).into_iter().filter(|(kind, _)| *kind == "ts").collect();
    assert!(code.len() >= 3);
    for part in code.iter().flat_map(|(_, block)| block.split('…')) {
        assert!(auction.contains(part.trim()), "the auction lacks: {part}");
    }
}

#[test]
fn code_about_drizzle_is_the_tested_driver_and_service() {
    let read = |path: &str| fs::read_to_string(source().join(path)).unwrap();
    let [driver, app] = ["db.ts", "app.ts"].map(|file| read(&format!("tests/e2e/tests/typescript/drizzle/{file}")));
    let page = read("docs/guide/drizzle.md");
    let code = Vec::from_iter(blocks(&page).into_iter().filter(|(kind, _)| *kind == "ts").map(|(_, block)| block));
    assert_eq!((code.len(), code[0].trim()), (2, driver.trim()));
    for part in code[1].split('…') {
        assert!(app.contains(part.trim()), "app.ts lacks: {part}");
    }
}

#[test]
fn code_about_tokens_is_from_a_tested_service() {
    let read = |path: &str| fs::read_to_string(source().join(path)).unwrap();
    let files = ["tokens.ts", "migrations/002_keys.sql"];
    let tested = files.map(|file| read(&format!("tests/e2e/tests/typescript/packages/{file}"))).concat();
    let page = read("docs/guide/tokens.md");
    let code = Vec::from_iter(blocks(&page).into_iter().filter(|(kind, _)| *kind != "console"));
    assert_eq!(code.len(), 3);
    for (_, block) in code {
        assert!(tested.contains(block.trim()), "{files:?} lack: {block}");
    }
}

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn globals_work_or_say_what_is_missing() {
    scenario(async |s| {
        s.may_take(4); // Compiles the engine.
        let folder = source().join("tests/typescript/globals");
        let tested = run(&replicator(), [Path::new("test"), &folder], &[]).await?.exits(0)?;
        ensure!(tested.stdout.contains("12 passed"), "{tested:?}");
        Ok(())
    });
}
