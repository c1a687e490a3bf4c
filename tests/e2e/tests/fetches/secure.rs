//! Requests to servers with TLS, directly and through a company's proxy.

use std::{collections::BTreeSet, path::Path, process::Stdio};

use anyhow::{Context as _, Result, ensure};
use replicator_tests::{module, python, run, scenario, source, wait_until};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::Command,
};

/// Creates a certificate that is its own authority.
async fn create_certificate(certificate: &str, key: &str) -> Result<()> {
    let flags = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=mail \
        -addext subjectAltName=DNS:mail.example,IP:127.0.0.1 -addext basicConstraints=critical,CA:false";
    let args = flags.split(' ').chain(["-out", certificate, "-keyout", key]);
    run(Path::new("openssl"), args, &[]).await?.exits(0).map(drop)
}

#[test]
#[ignore = "needs other languages: make test-all"]
fn https_works_directly_and_through_a_proxy_but_not_with_the_certificate_of_another_host() {
    scenario(async |s| {
        let [certificate, key] = ["mail.crt", "mail.key"].map(|name| s.dir().join(name).display().to_string());
        create_certificate(&certificate, &key).await?;
        let mut server = Command::new(python()?);
        server.arg(source().join("tests/e2e/tests/fetches/secure_server.py")).args([&certificate, &key]);
        let mut server = server.stdout(Stdio::piped()).stderr(Stdio::null()).kill_on_drop(true).spawn()?;
        let mut lines = BufReader::new(server.stdout.take().context("no output")?).lines();
        let ports = lines.next_line().await?.context("the server has ended")?;
        let (port, proxy_port) = ports.split_once(' ').context("no ports")?;

        let (direct, secret) = (format!("127.0.0.1:{port}"), s.file("secret", "key")?);
        let hosts = [&*direct, "mail.example", "other.example"];
        let allow = |host| format!("[[fetch_host]]\nhost = \"{host}\"\nsecret_files = {{ mail = {secret:?} }}\n");
        let mut cluster = s.prepare_with(1, 0, &hosts.map(allow).concat()).await?;
        let proxy = format!("http://127.0.0.1:{proxy_port}");
        let variables = [("SSL_CERT_FILE", &*certificate), ("HTTPS_PROXY", &proxy), ("NO_PROXY", "127.0.0.1")];
        cluster[0].environment.extend(variables.map(|(name, value)| (name.to_owned(), value.to_owned())));
        cluster.start_all().await?;
        cluster.init(&module("mailer"), &[]).await?;
        for host in hosts {
            cluster.replicator(&["call", "send", &format!("https://{host}/send"), "1", "hello"]).await?.exits(0)?;
        }

        wait_until("two mails have arrived, and the third is held back", async || {
            let answered = cluster.replicator(&["query", "answered"]).await?.exits(0)?.stdout;
            let pending = cluster.replicator(&["fetches"]).await?.exits(0)?.stdout;
            ensure!(answered.trim() == "2" && pending.contains("certificate"), "{answered} answers, and {pending}");
            Ok(())
        })
        .await?;
        server.kill().await?;
        let mut seen = BTreeSet::new();
        while let Some(line) = lines.next_line().await? {
            seen.insert(line);
        }
        let expected =
            ["CONNECT mail.example:443", "CONNECT other.example:443", &format!("POST {direct}"), "POST mail.example"];
        ensure!(seen.iter().eq(expected), "{seen:?}");
        Ok(())
    });
}
