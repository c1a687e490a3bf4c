//! Tests that the guide, and `replay --test`, serve authors in TypeScript as they serve those in Rust.

use std::fs;

use anyhow::{Result, ensure};
use replicator_tests::{scenario, source};

use super::{Reader, blocks};

#[test]
fn pages_show_both_languages_from_tested_services() {
    let read = |path: &str| fs::read_to_string(source().join(path)).unwrap();
    let words = |code: &str| Vec::from_iter(code.split_whitespace()).join(" ");
    for (language, files) in [
        (
            "rust",
            &[
                "service/tests/service/guide.rs",
                "service/tests/service/schedules.rs",
                "service/tests/service/visitors.rs",
                "examples/auction/src/lib.rs",
                "examples/tally/src/lib.rs",
            ][..],
        ),
        (
            "ts",
            &[
                "typescript/tests/guide/app.ts",
                "typescript/tests/schedules/app.ts",
                "../tests/e2e/tests/users/rooms/app.ts",
            ],
        ),
    ] {
        let tested: String = files.iter().map(|file| words(&read(&format!("statemachine/{file}")))).collect();
        for name in ["context", "fetch", "webhooks", "users", "live"] {
            let page = read(&format!("docs/guide/{name}.md"));
            let code: Vec<_> = blocks(&page).into_iter().filter(|(kind, _)| *kind == language).collect();
            assert!(!code.is_empty(), "{name}.md has no block of {language}");
            for part in code.iter().flat_map(|(_, block)| block.split('…')) {
                assert!(tested.contains(&words(part)), "{name}.md: {files:?} lack: {part}");
            }
        }
    }
}

#[test]
fn code_about_money_and_languages_is_tested() {
    let read = |path: &str| fs::read_to_string(source().join(path)).unwrap();
    let (page, tested) = (read("docs/guide/languages.md"), read("tests/typescript/globals/languages.test.ts"));
    for line in blocks(&page).iter().flat_map(|(_, block)| block.lines()) {
        assert!(tested.contains(line), "languages.test.ts lacks: {line}");
    }
}

const CONTINUING_TEST: &str = r#"import { expect, start, test } from "replicator/test"; import app from "./app";
    test("continues", async () => {
      const ann = start(app, { recording: "tests/lost.run" }).as("ann");
      await ann.buy({ text: "fourth" });
      expect(await ann.mine()).toHaveLength(4);
    });"#;

#[test]
#[ignore = "needs Node.js, and compiles the engine for TypeScript: make test-all"]
fn wrong_answers_become_typescript_tests_that_pass_after_the_correction() {
    scenario(async |s| {
        s.may_take(4); // Compiles the engine.
        let mut reader = Reader::new(s)?;
        reader.environment.insert("SOURCE".to_owned(), source().display().to_string());
        reader.run("replicator module new --typescript raffle").await?.exits(0)?;
        reader.folder.push("raffle");
        let copy = r#"rm app.test.ts; cp -rT "$SOURCE/tests/e2e/tests/typescript/raffle" ."#;
        reader.run(&format!("rm -r migrations; {copy}; replicator module build")).await?.exits(0)?;
        let cluster = s.cluster(1, &reader.folder.join("target/raffle.wasm")).await?;
        reader.environment.insert("REPLICATOR_ENDPOINTS".to_owned(), cluster.endpoints().join(","));
        record_mistakes(&reader).await?;

        let failed = reader.run("replicator test").await?.exits(1)?.stdout;
        for words in ["not to equal", "app.ts:8: Error: no text", "0 passed, 2 failed"] {
            ensure!(failed.contains(words), "{failed}");
        }
        fs::write(reader.folder.join("more.test.ts"), CONTINUING_TEST)?;
        fs::write(reader.folder.join("migrations/002_index.sql"), "create index by_owner on ticket (owner);")?;
        let passed = reader.run("sed -i 's/ limit 2//; /throw/d' app.ts; replicator test").await?.exits(0)?.stdout;
        ensure!(passed.contains("3 passed"), "{passed}");
        reader.run(r#"node "$SOURCE/tests/tools/node_modules/typescript/bin/tsc""#).await?.exits(0).map(drop)
    });
}

/// Writes a test of a wrong result, and one of a fault. The first ticket is in the recorded state. The refused gift must
/// not become a ticket after the correction.
async fn record_mistakes(reader: &Reader<'_>) -> Result<()> {
    let script = r#"ann='--user certificate:test#ann'
        entry() { replicator log requests | awk '/ buy / { entry = $1 } END { print entry }'; }
        replicator call $ann buy --text first
        first=$(entry)
        replicator call $ann buy --text $'"); `${1}` */ \\ \n'
        replicator call $ann gift || true
        replicator call $ann buy --text third
        replicator replay --from $first $ann --query mine --test tests/lost.test.ts
        replicator call buy --text '' || true
        replicator replay --until $(entry) --test fault.test.ts --expect null"#;
    reader.run(script).await?.exits(0)?;
    let of_variable = "entry() { replicator log requests | awk '/ count/ { entry = $1 } END { print entry }'; }
        replicator call count; first=$(entry); replicator call count
        replicator replay --from $first --until $(entry) --test count.test.ts";
    reader.run(of_variable).await?.exits(1)?.complains_of(&["depends on a variable"])?;
    reader.run("replicator replay --test lost.ts").await?.exits(2)?.complains_of(&["lost_room.test.ts"])?;
    let in_crate = "mkdir src; touch Cargo.toml; echo 'export!(A);' >src/lib.rs; replicator replay --test lost.rs";
    reader.run(in_crate).await?.exits(2)?.complains_of(&["is in TypeScript", "lost_room.test.ts"])?;
    Ok(())
}
