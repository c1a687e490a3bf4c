//! Tests the console of a demo in a browser, as somebody uses it who sees the product for the first time.

use std::fs;

use anyhow::Result;
use base64::{Engine as _, prelude::BASE64_STANDARD};
use replicator_tests::{Browser, Scenario, module, replicator, run, scenario};
use serde_json::json;

use crate::commands::Demo;

/// Functions that find what a person would click or read.
const HELPERS: &str = "
  window.seek = (selector, text) => [...document.querySelectorAll(selector)].find((one) => one.innerText.trim().startsWith(text) && !one.disabled);
  window.press = (text, selector = 'button') => { const found = seek(selector, text); found?.click(); return !!found; };
  window.primary = () => document.querySelector('.node.primary strong')?.innerText ?? '';
  window.title = () => document.querySelector('h1')?.innerText;
  window.load = (step) => {
    const slider = document.querySelector('[type=range]');
    slider.value = step;
    return slider.dispatchEvent(new Event('change', { bubbles: true }));
  };
  window.type = (field, text) => {
    const input = seek('label', field).querySelector('input');
    input.value = text;
    input.dispatchEvent(new Event('input', { bubbles: true }));
  };
  window.choose = (name, content) => {
    const files = new DataTransfer();
    files.items.add(new File([Uint8Array.from(atob(content), (byte) => byte.charCodeAt(0))], name));
    const input = document.querySelector('[type=file]');
    input.files = files.files;
    input.dispatchEvent(new Event('change'));
  };
  document.querySelectorAll('.node').length";

/// Kills the primary, disconnects a node, replaces the module, and looks at the way of a request.
async fn break_demo(s: &Scenario, mode: &str, nodes: usize) -> Result<()> {
    let mut browser = Browser::start(s).await?;
    let page = s.dir().join("page");
    fs::create_dir(&page)?;
    fs::write(page.join("index.html"), "<!doctype html>The next version")?;
    let next = s.dir().join("next.wasm");
    fs::copy(module("tally"), &next)?;
    run(&replicator(), ["module", "web", &page.display().to_string(), &next.display().to_string()], &[])
        .await?
        .exits(0)?;
    let demo = Demo::start_with(s, &["--mode", mode, "--module", &module("tally").display().to_string()]).await?;
    s.share();
    let tab = browser.open(&demo.console_address(s).await?).await?;
    browser.shows(&tab, HELPERS, json!(nodes)).await?;
    let mut shows = async |expression: &str| -> Result<()> { browser.shows(&tab, expression, json!(true)).await };

    shows("title() === 'The service works' && load(5)").await?;
    shows("!!document.querySelector('.flow')").await?;
    shows("window.first = primary(); press(`Kill ${first}, the primary`)").await?;
    shows("primary() !== '' && primary() !== first && !!document.querySelector('.flow')").await?;
    shows("title() === 'The service works'").await?;

    shows("press('Disconnect', '.node:not(.primary) button')").await?;
    shows("!!document.querySelector('.flow') && !!seek('button', 'Connect')").await?;
    shows("press('Connect')").await?;

    shows("location.hash = 'data'; !!document.querySelector('.method')").await?;
    shows("type('name', 'apples'); type('amount', '7'); true").await?;
    shows("press('Send')").await?;
    shows("document.querySelector('.method .json')?.innerText.trim() === '7'").await?;

    let content = BASE64_STANDARD.encode(fs::read(&next)?);
    shows("location.hash = 'operate'; !!document.querySelector('[type=file]')").await?;
    shows(&format!("choose('next.wasm', '{content}'); true")).await?;
    shows("press('Run', 'dialog button')").await?;
    shows("press('Close', 'dialog button')").await?;

    shows("location.hash = 'requests'; press('add', '.requests td')").await?;
    shows("document.querySelector('.way .changed')?.innerText.includes('values.apples')").await
}

#[test]
#[ignore = "needs browsers and proxies: make test-all"]
fn newcomer_breaks_a_majority_and_the_service_goes_on() {
    scenario(async |s| break_demo(s, "majority", 3).await);
}

#[test]
#[ignore = "needs browsers and proxies: make test-all"]
fn newcomer_breaks_a_chain_and_the_service_goes_on() {
    scenario(async |s| break_demo(s, "chain", 5).await);
}
