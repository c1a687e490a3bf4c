//! Controls the browsers in which tests open pages: Chromium, Chromium as on a phone, and Firefox. They end with the
//! test.

mod chromium;
mod firefox;

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use self::{chromium::Chromium, firefox::Firefox};
use crate::{Scenario, programs::find_program, wait_until_within};

/// How long a page may take to show a result. It may have to reconnect to another node.
const SHOWN_MAX: Duration = Duration::from_secs(60);

/// A kind of browser.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Device {
    Chromium,
    /// Chromium that behaves as on Android: with a small touch screen, and notifications only from service workers.
    Phone,
    Firefox,
}

impl Device {
    pub const ALL: [Self; 3] = [Self::Chromium, Self::Phone, Self::Firefox];

    /// Names of the program in different distributions.
    const fn programs(self) -> &'static [&'static str] {
        match self {
            Self::Chromium | Self::Phone => &["chromium", "chromium-browser", "google-chrome"],
            Self::Firefox => &["firefox", "firefox-esr"],
        }
    }

    /// Returns the path of the installed browser.
    pub fn program(self) -> Result<PathBuf> {
        self.programs().iter().map(|name| find_program(name)).reduce(Result::or).context("it has no program")?
    }
}

/// A running browser.
enum Program {
    Chromium(Chromium),
    Firefox(Firefox),
}

/// The browsers of a test. All but the first one start when they are needed.
pub struct Browser {
    /// The devices, with their programs. The first one is that of [`Browser::open`].
    devices: Vec<(Device, PathBuf)>,
    running: BTreeMap<Device, Program>,
    /// How often [`Browser::open_apart`] was called. Each call uses the next device.
    people: usize,
    dir: PathBuf,
}

/// A tab of a browser.
#[derive(Debug, Clone)]
pub struct Tab {
    pub device: Device,
    /// What was opened in it, for error messages.
    url: String,
    id: String,
}

impl Browser {
    /// Chooses the order of the devices for this test, and starts the first one.
    pub async fn start(s: &Scenario) -> Result<Self> {
        let devices = Device::ALL.into_iter().map(|device| Ok((device, device.program()?)));
        let mut devices = devices.collect::<Result<Vec<_>>>()?;
        let first = s.next_choice() % devices.len();
        devices.rotate_left(first);
        let mut browser = Self { devices, running: BTreeMap::new(), people: 0, dir: s.dir().to_owned() };
        browser.launch(browser.devices[0].0).await?;
        Ok(browser)
    }

    /// All devices, in this test's order.
    pub fn devices(&self) -> impl Iterator<Item = Device> {
        self.devices.iter().map(|(device, _)| *device)
    }

    /// Opens a page in a new tab.
    pub async fn open(&mut self, url: &str) -> Result<Tab> {
        self.open_in(self.devices[0].0, url, false).await
    }

    /// Opens a page on another person's device, with cookies of its own.
    pub async fn open_apart(&mut self, url: &str) -> Result<Tab> {
        self.people += 1;
        let device = self.devices[(self.people - 1) % self.devices.len()].0;
        self.open_in(device, url, true).await
    }

    /// Opens a page on this device. If `apart` is true, the tab has cookies of its own.
    pub async fn open_in(&mut self, device: Device, url: &str, apart: bool) -> Result<Tab> {
        self.launch(device).await?;
        let id = match self.program(device)? {
            Program::Chromium(browser) => browser.open(url, apart).await?,
            Program::Firefox(browser) => browser.open(url, apart).await?,
        };
        Ok(Tab { device, url: url.to_owned(), id })
    }

    /// Starts the browser of a device, unless it runs.
    async fn launch(&mut self, device: Device) -> Result<()> {
        if self.running.contains_key(&device) {
            return Ok(());
        }
        let (_, program) = self.devices.iter().find(|(one, _)| *one == device).context("it isn't installed")?;
        let profile = self.dir.join(format!("{device:?}"));
        let program = match device {
            Device::Chromium | Device::Phone => {
                Program::Chromium(Chromium::start(program, &profile, device == Device::Phone)?)
            }
            Device::Firefox => Program::Firefox(Firefox::start(program, &profile).await?),
        };
        self.running.insert(device, program);
        Ok(())
    }

    fn program(&mut self, device: Device) -> Result<&mut Program> {
        self.running.get_mut(&device).context("the browser doesn't run")
    }

    /// The value of a JavaScript expression in a tab. Waits for promises.
    pub async fn evaluate(&mut self, tab: &Tab, expression: &str) -> Result<Value> {
        match self.program(tab.device)? {
            Program::Chromium(browser) => browser.evaluate(&tab.id, expression).await,
            Program::Firefox(browser) => browser.evaluate(&tab.id, expression).await,
        }
    }

    /// Waits until an expression has the expected value.
    pub async fn shows(&mut self, tab: &Tab, expression: &str, expected: Value) -> Result<()> {
        let what = format!("{expression} is {expected} in {:?}, at {}", tab.device, tab.url);
        wait_until_within(SHOWN_MAX, &what, async || {
            let value = self.evaluate(tab, expression).await?;
            ensure!(value == expected, "it is {value}");
            Ok(())
        })
        .await
    }

    pub async fn close(&mut self, tab: Tab) -> Result<()> {
        match self.program(tab.device)? {
            Program::Chromium(browser) => browser.close(&tab.id).await,
            Program::Firefox(browser) => browser.close(&tab.id).await,
        }
    }

    /// Freezes a tab of a Chromium, as phones do with pages in the background, or lets it continue.
    pub async fn freeze(&mut self, tab: &Tab, is_frozen: bool) -> Result<()> {
        match self.program(tab.device)? {
            Program::Chromium(browser) => browser.freeze(&tab.id, is_frozen).await,
            Program::Firefox(_) => anyhow::bail!("Firefox freezes no tabs"),
        }
    }
}
