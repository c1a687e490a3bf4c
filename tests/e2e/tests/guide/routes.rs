//! Runs the API of the page "Routes" with `curl`.

use std::{fs, os::unix::fs::symlink};

use replicator_tests::{scenario, source};

use super::{
    Reader, blocks,
    samples::{read_page, reader_at, samples, start_service},
};

const PAGE: &str = "routes.md";

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn api_on_hono_has_valid_types_and_answers_curl_as_on_the_page() {
    scenario(async |s| {
        let (author, page) = (Reader::new(s)?, read_page(PAGE)?);
        let all = |wanted| String::from_iter(blocks(&page).iter().filter(|it| it.0 == wanted).map(|it| it.1));
        author
            .run("replicator module new --typescript notes && rm notes/*.test.ts notes/migrations/*")
            .await?
            .exits(0)?;
        let folder = author.folder.join("notes");
        fs::write(folder.join("migrations/001_notes.sql"), all("sql"))?;
        fs::write(folder.join("app.ts"), all("ts"))?;
        symlink(source().join("tests/tools/node_modules"), folder.join("node_modules"))?;
        author.run("node notes/node_modules/typescript/bin/tsc -p notes").await?.exits(0)?;
        let cluster = start_service(&author, "notes", "").await?;
        for sample in samples::<6>(PAGE)? {
            sample.check(&reader_at(&author, &cluster), &cluster).await?;
        }
        Ok(())
    });
}
