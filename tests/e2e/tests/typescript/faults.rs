//! Tests what callers and `replicator logs` learn about the faults of a service.

use anyhow::{Context as _, Result, ensure};
use replicator_tests::{Cluster, scenario, wait_until};
use serde_json::{Value, json};

use super::{
    Folder,
    events::{KEY, read_until, send},
};

const SHOP: &str = r#"
import { query, request, service, t, webhook } from "replicator";
import { workflow } from "replicator/workflows";
function fail(): never {
  throw new Error("swordfish");
}
const notify = workflow({}, async () => fail());
export default service({
  app: "shop",
  accounts: true,
  methods: { order: request({}, fail), total: query({}, t.int, fail), begin: request({}, (cx) => void cx.start(notify, {})) },
  webhooks: { paid: webhook(fail, { unsigned: true }) },
  workflows: { notify },
  topics: fail,
  routes: { paths: ["/api"], fetch: fail, methods: {} },
});
"#;

/// Returns the method and the user of the first fault that `logs` prints with these `flags`.
async fn find_fault(cluster: &Cluster, flags: [&str; 2]) -> Result<Value> {
    let logs =
        cluster.replicator(&[&["logs", "-o", "json", "--level", "fault"], &flags[..]].concat()).await?.exits(0)?;
    let line: Value = serde_json::from_str(logs.stdout.lines().next().context("there is no fault")?)?;
    ensure!(line["text"].to_string().contains("swordfish"), "{line}");
    Ok(json!([line["method"], line["user"]]))
}

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn name_of_a_numbered_account_gets_a_note() {
    scenario(async |s| {
        let app = Folder::new(s, "shop").await?;
        app.write("app.ts", SHOP.replace("accounts: true", r#"accounts: "numbered""#))?;
        app.run("module build --out shop.wasm").await?.exits(0)?;
        let cluster = s.cluster(3, &app.0.join("shop.wasm")).await?;
        cluster.replicator(&["call", "--user", "account:#1", "order"]).await?;
        let logs = cluster.replicator(&["logs", "--user", "bob"]).await?.exits(0)?;
        ensure!(
            [logs.stdout.as_str(), logs.stderr.as_str()].concat().contains("--user 'account:#1'"),
            "{}",
            logs.stderr
        );
        Ok(())
    });
}

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn caller_gets_an_id_and_the_log_has_the_method_and_the_account() {
    scenario(async |s| {
        let app = Folder::new(s, "shop").await?;
        app.write("app.ts", SHOP)?;
        app.run("module build --out shop.wasm").await?.exits(0)?;
        let cluster = s.cluster(3, &app.0.join("shop.wasm")).await?;
        let body = json!({ "sign_up": { "name": "bob", "password": { "salt": "1", "key": KEY }, "device": "" } });
        read_until(&mut send(&cluster, "POST /v1/call/$account", &body.to_string()).await?, Some(r#"{"ok":"#)).await?;

        for (request, expected) in [
            ("POST /v1/call/order", json!(["order", "account:bob"])),
            ("GET /v1/query/total", json!(["total", "account:bob"])),
            ("POST /api/a", json!(["$routes", "account:bob"])),
            ("GET /v1/events/news", json!(["may_subscribe", "account:bob"])),
            ("POST /v1/webhook/paid", json!(["paid", null])),
        ] {
            let answer = read_until(&mut send(&cluster, request, "").await?, None).await?;
            ensure!(!answer.contains("swordfish"), "{request}: {answer}");
            let id = answer.split_once("(fault ").and_then(|(_, id)| id.get(..16)).context(answer.clone())?;
            let found = find_fault(&cluster, ["--fault", id]).await?;
            ensure!(found == expected, "{request}: {found}");
        }
        find_fault(&cluster, ["--user", "bob"]).await?;
        let first = find_fault(&cluster, ["--method", "may_subscribe"]).await?;
        ensure!(first == json!(["may_subscribe", "account:bob"]), "only Bob has subscribed: {first}");
        cluster.replicator(&["call", "begin"]).await?.exits(0)?;
        wait_until("the workflow has failed", async || find_fault(&cluster, ["--method", "notify"]).await)
            .await
            .map(drop)
    });
}
