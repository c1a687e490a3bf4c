//! Puts reverse proxies and simulated links between people and the nodes: proxies with their usual configuration, a
//! slow link, and one whose connections break silently. Each of them is a [`Way`] to the nodes.
//!
//! A test asks [`Scenario::address`] for the address that people open. Each call returns an address with another way,
//! which depends on the test and on `CHOICE`. `STREET=nginx` selects one way for all tests, and `make test-proxies`
//! runs the tests with each way.

use std::{
    env,
    fmt::Write as _,
    fs,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    path::{Path, PathBuf},
    process::Stdio,
    sync::Arc,
    time::Duration,
};

use anyhow::{Result, bail, ensure};
use replicator_cluster::{Proxy, free_ports, wait_until};
use tokio::{net::TcpStream, process::Child, task::JoinHandle, time::sleep};

use crate::{Cluster, Scenario, command_with, programs::find_program};

/// What the slow line forwards in a second, in each direction: 200 kbit.
const SLOW_BYTES_PER_SEC: u64 = 25_000;
/// How much later than sent everything arrives on the slow line.
const SLOW_DELAY: Duration = Duration::from_millis(300);
/// How often all connections of the dying way are lost, unless new ones were opened since the last time.
const LOSS_PERIOD: Duration = Duration::from_secs(8);

/// A way from people to the nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Way {
    /// Nothing is between. The address is that of a node, and clients continue at the other nodes.
    Direct,
    /// nginx with Debian's configuration and `proxy_pass`.
    Nginx,
    /// The same nginx, which serves the application at the path `/app/`.
    Path,
    /// Caddy with `reverse_proxy`, which adds TLS with HTTP/2.
    Caddy,
    /// Caddy with `reverse_proxy` and `encode`, which compresses.
    Compressing,
    /// HAProxy with Debian's configuration, which keeps idle connections to the nodes.
    Balancer,
    /// An IPv6 address.
    Ipv6,
    /// A line with 200 kbit/s, on which everything arrives 300 ms later.
    Slow,
    /// A line on which all connections die without a sign, 8 to 16 seconds after the last one was opened. New ones work.
    Dying,
}

impl Way {
    pub const ALL: [Self; 9] = [
        Self::Direct,
        Self::Nginx,
        Self::Path,
        Self::Caddy,
        Self::Compressing,
        Self::Balancer,
        Self::Ipv6,
        Self::Slow,
        Self::Dying,
    ];

    /// The name for the variable `STREET`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Direct => "direct",
            Self::Nginx => "nginx",
            Self::Path => "path",
            Self::Caddy => "caddy",
            Self::Compressing => "compressing",
            Self::Balancer => "balancer",
            Self::Ipv6 => "ipv6",
            Self::Slow => "slow",
            Self::Dying => "dying",
        }
    }

    /// The program that this way needs. None if it needs none.
    const fn program(self) -> Option<&'static str> {
        match self {
            Self::Nginx | Self::Path => Some("nginx"),
            Self::Caddy | Self::Compressing => Some("caddy"),
            Self::Balancer => Some("haproxy"),
            Self::Direct | Self::Ipv6 | Self::Slow | Self::Dying => None,
        }
    }

    /// All ways, or the one that the variable `STREET` names.
    pub fn selected() -> Result<Vec<Self>> {
        let chosen = env::var("STREET").unwrap_or_default();
        let ways: Vec<_> = Self::ALL.into_iter().filter(|way| chosen.is_empty() || way.name() == chosen).collect();
        ensure!(!ways.is_empty(), "there is no way {chosen:?}");
        Ok(ways)
    }
}

/// Returns a start value for [`Scenario::next_choice`]. It depends on the variable `STREET`, so that
/// `make test-proxies` runs a test in another browser on each way.
pub(crate) fn first_choice() -> usize {
    let chosen = env::var("STREET").unwrap_or_default();
    Way::ALL.iter().position(|way| way.name() == chosen).unwrap_or_default()
}

/// A running proxy server or simulated link between people and the nodes. It stops with the scenario.
#[derive(Debug)]
pub(crate) enum Between {
    Server { _process: Child },
    Line { proxy: Arc<Proxy>, _losses: Option<JoinHandle<()>> },
}

/// The address that people open.
#[derive(Debug, Clone)]
pub struct Address {
    /// The URL without a slash at its end.
    pub url: String,
    pub way: Way,
    /// The addresses that generated clients get: this one, or those of all nodes if nothing is between.
    pub endpoints: String,
    /// Path of the certificate authority, if the address begins with `https`.
    authority: Option<PathBuf>,
    line: Option<Arc<Proxy>>,
}

impl Address {
    /// The URL of the application's page.
    pub fn page(&self) -> String {
        format!("{}/", self.url)
    }

    /// On the dying way, all open connections die now, and not only at the next time.
    pub fn lose_connections(&self) {
        if let Some(line) = self.line.as_ref().filter(|_| self.way == Way::Dying) {
            line.lose_connections();
        }
    }

    /// Environment variables that make programs in all languages trust the address.
    pub fn environment(&self) -> Vec<(&'static str, String)> {
        let authority = self.authority.iter().map(|path| path.display().to_string());
        authority.flat_map(|path| [("SSL_CERT_FILE", path.clone()), ("NODE_EXTRA_CA_CERTS", path)]).collect()
    }
}

impl Scenario {
    /// The address at which people open the application of a running cluster. Clients that know no other address than
    /// this one continue when a node dies. `node` is the first that they reach.
    pub async fn address(&self, cluster: &Cluster, node: usize) -> Result<Address> {
        let ways = Way::selected()?;
        self.address_by(ways[self.next_choice() % ways.len()], cluster, node).await
    }

    /// [`Scenario::address`] by a certain way.
    pub async fn address_by(&self, way: Way, cluster: &Cluster, node: usize) -> Result<Address> {
        let mut nodes: Vec<String> = cluster.replica_endpoints();
        nodes.rotate_left(node);
        if way == Way::Direct || cluster.tls().is_some() {
            let authority = cluster.tls().map(|_| cluster.dir().join("certificates/authority.pem"));
            let scheme = if authority.is_some() { "https" } else { "http" };
            let all: Vec<String> = nodes.iter().map(|node| format!("{scheme}://{node}")).collect();
            return Ok(Address {
                url: all[0].clone(),
                way: Way::Direct,
                endpoints: all.join(","),
                authority,
                line: None,
            });
        }
        let (between, url, authority) = match way.program() {
            Some(program) => start_server(way, program, self.dir(), &nodes).await?,
            None => start_line(way, nodes).await?,
        };
        let line = match &between {
            Between::Line { proxy, .. } => Some(proxy.clone()),
            Between::Server { .. } => None,
        };
        self.keep(between);
        println!("{url} is {}", way.name());
        Ok(Address { endpoints: url.clone(), url, way, authority, line })
    }
}

/// A started proxy server or link, its URL, and the path of its certificate authority.
type Started = (Between, String, Option<PathBuf>);

async fn start_line(way: Way, nodes: Vec<String>) -> Result<Started> {
    let ip = if way == Way::Ipv6 { Ipv6Addr::LOCALHOST.into() } else { Ipv4Addr::LOCALHOST.into() };
    let proxy = Proxy::to_any(ip, nodes, (way == Way::Slow).then_some(SLOW_BYTES_PER_SEC)).await?;
    if way == Way::Slow {
        proxy.set_delay(SLOW_DELAY);
    }
    let proxy = Arc::new(proxy);
    let url = format!("http://{}", SocketAddr::new(ip, proxy.port));
    let dying = proxy.clone();
    let losses = (way == Way::Dying).then(|| {
        tokio::spawn(async move {
            let mut opened = 0;
            loop {
                sleep(LOSS_PERIOD).await;
                // Browsers open connections to load a page, and wait for minutes if these die meanwhile.
                if dying.opened() == opened {
                    dying.lose_connections();
                }
                opened = dying.opened();
            }
        })
    });
    Ok((Between::Line { proxy, _losses: losses }, url, None))
}

async fn start_server(way: Way, program: &str, dir: &Path, nodes: &[String]) -> Result<Started> {
    let port = free_ports(1)?[0];
    let dir = &dir.join(format!("{program}-{port}"));
    fs::create_dir(dir)?;
    let config = dir.join("config");
    fs::write(&config, configuration(way, port, nodes, dir)?)?;
    let config = config.display().to_string();
    let args: &[&str] = match program {
        "nginx" => &["-e", "error.log", "-p", ".", "-c", &config],
        "caddy" => &["run", "--adapter", "caddyfile", "--config", &config],
        _ => &["-db", "-f", &config],
    };
    let path = find_program(program)?;
    let mut command = command_with(&path, args, &[]);
    let log = fs::File::create(dir.join("log"))?;
    command.current_dir(dir).env("HOME", dir).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
    let mut process = tokio::process::Command::from(command).kill_on_drop(true).spawn()?;
    let authority = (way == Way::Caddy).then(|| dir.join("caddy/pki/authorities/local/root.crt"));
    wait_until(&format!("{program} listens"), async || {
        if let Some(status) = process.try_wait()? {
            bail!("it has ended with {status}: {}", fs::read_to_string(dir.join("log"))?);
        }
        TcpStream::connect(("127.0.0.1", port)).await?;
        ensure!(authority.as_ref().is_none_or(|path| path.is_file()), "it has no certificate yet");
        Ok(())
    })
    .await?;
    let url = match way {
        Way::Caddy => format!("https://localhost:{port}"),
        Way::Path => format!("http://127.0.0.1:{port}/app"),
        _ => format!("http://127.0.0.1:{port}"),
    };
    Ok((Between::Server { _process: process }, url, authority))
}

/// The configuration that Debian installs, as far as it matters here, and the lines that everybody adds.
fn configuration(way: Way, port: u16, nodes: &[String], dir: &Path) -> Result<String> {
    let mut text = String::new();
    match way {
        Way::Nginx | Way::Path => {
            let path = if way == Way::Path { "/app/" } else { "/" };
            let servers: String = nodes.iter().map(|node| format!("server {node}; ")).collect();
            // Without a path, `proxy_pass` forwards the path unchanged.
            let end = if way == Way::Path { "/" } else { "" };
            writeln!(text, "daemon off; master_process off; pid pid; error_log error.log; events {{}}\nhttp {{")?;
            for kind in ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"] {
                writeln!(text, "  {kind}_temp_path {kind};")?;
            }
            writeln!(text, "  access_log off; sendfile on; tcp_nopush on; gzip on;\n  upstream nodes {{ {servers}}}")?;
            writeln!(
                text,
                "  server {{ listen 127.0.0.1:{port}; location {path} {{ proxy_pass http://nodes{end}; }} }}\n}}"
            )?;
        }
        Way::Caddy | Way::Compressing => {
            let (site, more) =
                if way == Way::Caddy { ("https://localhost", "") } else { ("http://127.0.0.1", "encode\n  ") };
            writeln!(text, "{{\n  admin off\n  skip_install_trust\n  auto_https disable_redirects")?;
            writeln!(text, "  storage file_system \"{}\"\n}}", dir.join("caddy").display())?;
            writeln!(text, "{site}:{port} {{\n  bind 127.0.0.1 ::1\n  {more}reverse_proxy {}\n}}", nodes.join(" "))?;
        }
        Way::Balancer => {
            writeln!(
                text,
                "defaults\n  mode http\n  timeout connect 5000\n  timeout client 50000\n  timeout server 50000"
            )?;
            writeln!(text, "frontend people\n  bind 127.0.0.1:{port}\n  default_backend nodes\nbackend nodes")?;
            for (number, node) in nodes.iter().enumerate() {
                writeln!(text, "  server n{number} {node} check")?;
            }
        }
        Way::Direct | Way::Ipv6 | Way::Slow | Way::Dying => bail!("no program is between"),
    }
    Ok(text)
}
