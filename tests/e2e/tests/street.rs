//! Measures what people see of the chat and the auction behind each proxy and on each bad network link.
//! `make test-proxies` runs this, and prints a table.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use replicator_tests::{Browser, Cluster, Scenario, Tab, Way, chat, module, run, scenario, wait_until_within};
use serde_json::json;

/// How long people wait at most.
const SEEN_MAX: Duration = Duration::from_secs(60);

/// An application that shows texts to people, and somebody who writes them.
trait Application {
    const MODULE: &str;

    /// Starts to write to people, at any node but the first.
    async fn start(s: &Scenario, browser: &mut Browser, cluster: &Cluster) -> Result<Self>
    where
        Self: Sized;

    /// An expression that is true when the page shows its first content.
    fn has_content(&self) -> &'static str;

    /// Does what is needed to see further texts.
    async fn enter(&self, _browser: &mut Browser, _tab: &Tab) -> Result<()> {
        Ok(())
    }

    /// Makes every page show another text, and returns that.
    async fn write(&mut self, browser: &mut Browser) -> Result<String>;
}

/// Eve writes messages to ann, with the program `chat`.
struct Chat {
    environment: Vec<(&'static str, String)>,
    messages: usize,
}

impl Chat {
    async fn run(&self, args: &[&str]) -> Result<()> {
        let environment: Vec<_> = self.environment.iter().map(|(name, value)| (*name, value.as_str())).collect();
        run(&chat(), args, &environment).await?.exits(0)?;
        Ok(())
    }
}

impl Application for Chat {
    const MODULE: &str = "chat";

    async fn start(s: &Scenario, _browser: &mut Browser, cluster: &Cluster) -> Result<Self> {
        let environment = vec![
            ("CHAT_ENDPOINTS", cluster.endpoints()[1..].join(",")),
            ("CHAT_PASSWORD", "a password".to_owned()),
            ("CHAT_STATE_DIR", s.dir().join("eve").display().to_string()),
        ];
        let writer = Self { environment, messages: 0 };
        for args in [["register", "ann"], ["register", "eve"], ["login", "eve"]] {
            writer.run(&args).await?;
        }
        Ok(writer)
    }

    fn has_content(&self) -> &'static str {
        "!!document.querySelector('[name=password]')"
    }

    async fn enter(&self, browser: &mut Browser, tab: &Tab) -> Result<()> {
        let form = "for (const [name, text] of Object.entries({ name: 'ann', password: 'a password' })) { \
                      const field = document.querySelector(`[name=${name}]`); \
                      field.value = text; field.dispatchEvent(new Event('input', { bubbles: true })); \
                    } document.querySelector('form .primary').click()";
        browser.evaluate(tab, form).await?;
        browser.shows(tab, "!!document.querySelector('.me')", json!(true)).await
    }

    async fn write(&mut self, _browser: &mut Browser) -> Result<String> {
        self.messages += 1;
        let text = format!("message {}.", self.messages);
        self.run(&["send", "ann", &text]).await?;
        Ok(text)
    }
}

/// Eve bids for her own lamp, on a page of the second node.
struct Auction {
    eve: Tab,
    bids: usize,
}

impl Application for Auction {
    const MODULE: &str = "auction";

    async fn start(_s: &Scenario, browser: &mut Browser, cluster: &Cluster) -> Result<Self> {
        let eve = browser.open_apart(&format!("http://{}/", cluster[1].client_address)).await?;
        browser.shows(&eve, "login.hidden", json!(false)).await?;
        let offer = "Promise.all(['index', 'accounts'].map((file) => import(`/generated/${file}.js`))) \
                     .then(async ([{ Auction }, { Accounts }]) => { \
                       window.auction = new Auction(); \
                       await new Accounts(auction).signUp('Eve', 'a password'); \
                       await auction.offer({ title: 'A lamp', seconds: 100_000 }); })";
        browser.evaluate(&eve, offer).await?;
        Ok(Self { eve, bids: 0 })
    }

    fn has_content(&self) -> &'static str {
        "lots.textContent.includes('A lamp')"
    }

    async fn write(&mut self, browser: &mut Browser) -> Result<String> {
        self.bids += 1;
        let bid = format!("auction.bid({{ lot: 0, amount: {} }})", self.bids);
        browser.evaluate(&self.eve, &bid).await?;
        Ok(format!("{} by Eve", self.bids))
    }
}

/// Waits until an expression is true in all tabs, and returns how many seconds that took since `began`.
async fn seen(browser: &mut Browser, tabs: &[Tab], expression: &str, began: Instant) -> Result<f64> {
    for tab in tabs {
        wait_until_within(SEEN_MAX, &format!("{:?} shows {expression}", tab.device), async || {
            // The page may not have loaded yet.
            let shown = browser.evaluate(tab, expression).await?;
            ensure!(shown == true, "it shows {}", browser.evaluate(tab, "document.body.innerText").await?);
            Ok(())
        })
        .await?;
    }
    Ok(began.elapsed().as_secs_f64())
}

/// Prints for each way how many seconds pass until all devices show the first content, a new text, and a text that is
/// written when the node that serves them has died.
async fn measure<A: Application>(s: &Scenario) -> Result<()> {
    s.may_take(10);
    s.turn()?;
    let mut browser = Browser::start(s).await?;
    let devices: Vec<_> = browser.devices().collect();
    for &device in &devices {
        browser.open_in(device, "about:blank", true).await?; // Starts the browser.
    }
    let mut cluster = s.cluster(3, &module(A::MODULE)).await?;
    let mut application = A::start(s, &mut browser, &cluster).await?;
    let mut failures = Vec::new();
    for way in Way::selected()? {
        let measured = async {
            let address = s.address_by(way, &cluster, 0).await?;
            let began = Instant::now();
            let mut tabs = Vec::new();
            for &device in &devices {
                tabs.push(browser.open_in(device, &address.page(), true).await?);
            }
            let first =
                seen(&mut browser, &tabs, application.has_content(), began).await.context("the first content")?;
            for tab in &tabs {
                application.enter(&mut browser, tab).await?;
            }
            let mut times = vec![first];
            for is_last in [false, true] {
                address.lose_connections();
                let began = Instant::now();
                if is_last {
                    cluster[0].kill()?;
                }
                let text = application.write(&mut browser).await?;
                let expression = format!("document.body.innerText.includes({})", json!(text));
                let when = if is_last { "a text after the death of the node" } else { "a new text" };
                times.push(seen(&mut browser, &tabs, &expression, began).await.context(when)?);
            }
            for tab in tabs {
                browser.close(tab).await?;
            }
            anyhow::Ok(times)
        }
        .await;
        match measured {
            Ok(times) => {
                println!("street {} {} {:.1} {:.1} {:.1}", A::MODULE, way.name(), times[0], times[1], times[2])
            }
            Err(error) => failures.push(format!("{}: {error:#}", way.name())),
        }
        if cluster[0].pid().is_none() {
            cluster.restart(0).await?;
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

#[test]
#[ignore = "measures times: make test-proxies"]
fn chat_reaches_people_on_each_way() {
    scenario(async |s| measure::<Chat>(s).await);
}

#[test]
#[ignore = "measures times: make test-proxies"]
fn auction_reaches_people_on_each_way() {
    scenario(async |s| measure::<Auction>(s).await);
}
