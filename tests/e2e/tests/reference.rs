//! Makes the manual's lists of metrics and error reasons, and checks that the committed pages are up to date.
//!
//! Each `# HELP` line of a running node becomes a row, and so does each value of `ErrorReason` with its comment in
//! client.proto. `make reference` writes the pages.

use std::{env, fs};

use anyhow::{Context as _, Result, ensure};
use prost::Message as _;
use prost_types::FileDescriptorSet;
use replicator_proto::replicator::v1::FILE_DESCRIPTOR_SET;
use replicator_tests::{free_ports, module, scenario, source};

use crate::commands::get;

const METRICS_INTRODUCTION: &str = "\
<!-- `make reference` writes this page from the descriptions in replicator/server/src/metrics/page.rs. -->

# Metrics

A node serves these metrics to Prometheus at `/metrics` of its [`metrics_address`](configuration.md). The
[alerts](../monitoring/alerts.yml) and the [dashboard](../monitoring/dashboard.json) use them.

A metric that says *whether* something holds is 1 or 0. Some metrics have no value until there is something to measure,
such as a first image.

| metric | type | meaning |
|---|---|---|
";

const ERRORS_INTRODUCTION: &str = "\
<!-- `make reference` writes this page from the comments in proto/replicator/v1/client.proto. -->

# Error reasons

An error of the cluster has a message for people, and usually a *reason* for programs. Over gRPC, the reason is in the
status's `google.rpc.ErrorInfo`. The [HTTP API](http.md#answers) and commands with `-o json` have a member `reason`.

[Trouble](../operations/trouble.md#errors-that-clients-get) says what an operator can do about the common reasons.

| reason | meaning (gRPC status) |
|---|---|
";

#[test]
fn reference_lists_every_metric() {
    scenario(async |s| {
        let address = format!("127.0.0.1:{}", free_ports(1)?[0]);
        let mut cluster = s.prepare_with(1, 0, &format!("metrics_address = \"{address}\"\n")).await?;
        cluster.start_all().await?;
        let of_blank_node = metric_rows(&get(&address, "/metrics").await?)?;
        cluster.init(&module("counter"), &[]).await?;
        let rows = metric_rows(&get(&address, "/metrics").await?)?;
        ensure!(rows == of_blank_node, "a node must describe every metric, also while it has no value for it");
        check_page("metrics.md", &format!("{METRICS_INTRODUCTION}{rows}"))
    });
}

/// Converts a node's metrics to the rows of a table. Fails if a description doesn't name a label of its samples.
fn metric_rows(metrics: &str) -> Result<String> {
    let mut rows = String::new();
    for metric in metrics.split("# HELP ").skip(1) {
        let mut lines = metric.lines();
        let (name, help) = lines.next().and_then(|line| line.split_once(' ')).context("a description is empty")?;
        let (_, kind) = lines.next().and_then(|line| line.rsplit_once(' ')).context("a type is missing")?;
        let labels = lines.flat_map(|sample| sample.split(['{', ','])).filter_map(|pair| pair.split_once('='));
        // Every histogram has the label `le`.
        for (label, _) in labels.filter(|(label, _)| *label != "le") {
            ensure!(help.contains(&format!("`{label}`")), "the description of {name} lacks its label `{label}`");
        }
        rows += &format!("| `{name}` | {kind} | {help} |\n");
    }
    Ok(rows)
}

#[test]
fn reference_lists_every_error_reason() -> Result<()> {
    // A comment's path consists of indexes, and of these numbers of fields in descriptor.proto.
    const ENUMS_OF_FILE: i32 = 5;
    const VALUES_OF_ENUM: i32 = 2;
    let files = FileDescriptorSet::decode(FILE_DESCRIPTOR_SET)?.file;
    let file = files.iter().find(|file| file.name().ends_with("client.proto")).context("no client.proto")?;
    let comments = &file.source_code_info.as_ref().context("the descriptor has no comments")?.location;
    let (enum_index, reasons) =
        (0..).zip(&file.enum_type).find(|(_, found)| found.name() == "ErrorReason").context("no ErrorReason")?;
    let mut page = ERRORS_INTRODUCTION.to_owned();
    // The value 0 is never sent.
    for (index, reason) in (0..).zip(&reasons.value).filter(|(_, reason)| reason.number() != 0) {
        let name = reason.name().trim_start_matches("ERROR_REASON_");
        let comment = comments.iter().find(|at| at.path == [ENUMS_OF_FILE, enum_index, VALUES_OF_ENUM, index]);
        let words: Vec<_> = comment.iter().flat_map(|at| at.leading_comments().split_whitespace()).collect();
        ensure!(!words.is_empty(), "{name} has no comment");
        page += &format!("| `{name}` | {} |\n", words.join(" "));
    }
    check_page("errors.md", &page)
}

/// Checks that a page of the reference has this `text`. With `UPDATE_GOLDEN`, writes it first.
fn check_page(name: &str, text: &str) -> Result<()> {
    let page = source().join("docs/reference").join(name);
    if env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(&page, text)?;
    }
    ensure!(fs::read_to_string(&page)? == text, "{} is outdated: run `make reference`", page.display());
    Ok(())
}
