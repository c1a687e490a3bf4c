//! Sends mails while the primary changes.

use std::{
    collections::BTreeMap,
    env, fs,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use replicator_tests::{module, read_http_request, scenario, wait_until};
use serde_json::{Value, json};
use tokio::{
    io::AsyncWriteExt as _,
    net::{TcpListener, TcpStream},
    sync::watch,
};

/// How many mails are sent. Half of them are sent at most once.
const MAILS: &str = "REPLICATOR_MAILS";
/// How many mails the server takes in any second.
const RATE_MAX: usize = 50;
/// How many requests a node sends to one host at once.
const PARALLEL_MAX: usize = 16;
const SECRET: &str = "a\"b&c";
/// The text of the mails, which a user has typed.
const TEXT: &str = "{secret:mail}";

/// What the mail server has seen.
#[derive(Default)]
struct Inbox {
    /// The number of each mail that the server has taken, and the time.
    taken: Vec<(u64, Instant)>,
    refused: usize,
    /// After how many mails the server withholds the next answer to a mail that is sent at most once.
    withhold_after: Vec<usize>,
    /// The mails whose answers were withheld.
    withheld: Vec<u64>,
}

impl Inbox {
    /// Takes or refuses a mail. Returns the status and the headers of the answer, or None to withhold it.
    fn receive(&mut self, number: u64) -> Option<&'static str> {
        if self.taken.iter().nth_back(RATE_MAX - 1).is_some_and(|(_, time)| time.elapsed() < Duration::from_secs(1)) {
            self.refused += 1;
            return Some("429 Too Many Requests\r\nretry-after: 1");
        }
        self.taken.push((number, Instant::now()));
        let count = self.taken.len();
        if number.is_multiple_of(2) && self.withhold_after.pop_if(|after| *after < count).is_some() {
            self.withheld.push(number);
            return None;
        }
        Some("202 Accepted")
    }
}

/// Answers the requests on one connection. Mails with a wrong key or text get the status 400.
async fn serve(mut stream: TcpStream, inbox: watch::Sender<Inbox>) -> Result<()> {
    loop {
        let (head, body) = read_http_request(&mut stream).await?;
        let mail: Value = serde_json::from_str(&body)?;
        let number = mail["number"].as_u64().context("no number")?;
        let mut answer = Some("400 Bad Request");
        if head.contains("?key=a%22b%26c&token=%7Bsecret%3Amail%7D ")
            && mail == json!({ "number": number, "key": SECRET, "text": TEXT })
        {
            inbox.send_modify(|inbox| answer = inbox.receive(number));
        }
        if let Some(answer) = answer {
            stream.write_all(format!("HTTP/1.1 {answer}\r\ncontent-length: 0\r\n\r\n").as_bytes()).await?;
        }
    }
}

#[test]
#[ignore = "a further case: make test-all"]
fn mails_to_a_limited_host_survive_two_failovers() {
    scenario(async |s| {
        let count: usize = env::var(MAILS).map_or(Ok(120), |count| count.parse())?;
        s.may_take(1 + u32::try_from(count / 1_000)?);
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let (host, (served, mut inbox)) = (listener.local_addr()?, watch::channel(Inbox::default()));
        let server = served.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(stream, served.clone()));
            }
        });
        let secret = s.file("mail.key", format!("\u{feff}{SECRET}\r\n"))?;
        let settings = format!("[[fetch_host]]\nhost = \"{host}\"\nsecret_files = {{ mail = {secret:?} }}\n");
        let mut cluster = s.prepare_with(3, 0, &settings).await?;
        cluster.start_all().await?;
        cluster.init(&module("mailer"), &[]).await?;

        let began = Instant::now();
        server.send_modify(|inbox| inbox.withhold_after = vec![count / 2, count / 4]);
        let url = format!("http://{host}/send");
        cluster.replicator(&["call", "send", &url, &count.to_string(), TEXT]).await?.exits(0)?;
        inbox.wait_for(|inbox| !inbox.withheld.is_empty()).await?;
        let primary = cluster.wait_primary().await?;
        cluster[primary].kill()?;
        cluster.restart(primary).await?;
        inbox.wait_for(|inbox| inbox.withheld.len() == 2).await?;
        let primary = cluster.wait_primary().await?;
        cluster[primary].kill()?;
        cluster.restart(primary).await?;
        inbox.wait_for(|inbox| inbox.taken.len() + 2 * PARALLEL_MAX >= count).await?;
        wait_until("all mails have an answer", async || {
            let answered = cluster.replicator(&["query", "answered"]).await?.exits(0)?.stdout;
            ensure!(answered.trim() == count.to_string(), "{answered} have one");
            Ok(())
        })
        .await?;
        let failed = cluster.replicator(&["query", "failed"]).await?.exits(0)?.json()?;
        cluster.verify().await?;
        println!("{count} mails took {:.0?}", began.elapsed());
        check(&inbox.borrow(), count, &serde_json::from_value(failed)?)
    });
}

#[test]
fn planned_handover_waits_for_the_answer_to_a_mail() {
    scenario(async |s| {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let (host, secret) = (listener.local_addr()?, s.file("mail.key", SECRET)?);
        let settings = format!("[[fetch_host]]\nhost = \"{host}\"\nsecret_files = {{ mail = {secret:?} }}\n");
        let ways = ["transfer", "remove", "stop"];
        for (mode, way) in ["majority", "chain"].into_iter().flat_map(|mode| ways.map(|way| (mode, way))) {
            let mut cluster = s.prepare_with(3, 0, &format!("mode = \"{mode}\"\n{settings}")).await?;
            cluster.start_all().await?;
            cluster.init(&module("mailer"), &[]).await?;
            cluster.wait_all_serve().await?;
            let primary = cluster.wait_primary().await?;
            let (log, since) = (cluster[primary].log.clone(), cluster[primary].log_bytes());
            cluster.replicator(&["call", "send", &format!("http://{host}/send"), "1", TEXT]).await?.exits(0)?;
            let (mut stream, _) = listener.accept().await?;
            read_http_request(&mut stream).await?;
            let answer = async {
                wait_until("the primary waits", async || {
                    fs::read_to_string(&log)?[since..].find("waits for the answers").context("it doesn't")
                })
                .await?;
                anyhow::Ok(stream.write_all(b"HTTP/1.1 202 Accepted\r\ncontent-length: 0\r\n\r\n").await?)
            };
            let name = cluster[if way == "remove" { primary } else { cluster.others(primary)[0] }].name.clone();
            let hand_over = async {
                match way {
                    "stop" => cluster[primary].shut_down().await,
                    _ => cluster.replicator(&["member", way, &name]).await?.exits(0).map(drop),
                }
            };
            tokio::try_join!(hand_over, answer).with_context(|| format!("{way} in {mode} mode"))?;
            let answered = cluster.replicator(&["query", "answered"]).await?.exits(0)?.json()?;
            let failed = cluster.replicator(&["query", "failed"]).await?.exits(0)?.json()?;
            ensure!(answered == 1 && failed == json!({}), "{mode}, {way}: {answered} answered, {failed} failed");
        }
        Ok(())
    });
}

#[test]
fn head_of_a_chain_keeps_its_mail_while_another_member_restarts() {
    scenario(async |s| {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let (host, secret) = (listener.local_addr()?, s.file("mail.key", SECRET)?);
        let settings = format!("[[fetch_host]]\nhost = \"{host}\"\nsecret_files = {{ mail = {secret:?} }}\n");
        let mut cluster = s.prepare_with(3, 0, &format!("mode = \"chain\"\n{settings}")).await?;
        cluster.start_all().await?;
        cluster.init(&module("mailer"), &[]).await?;
        cluster.wait_all_serve().await?;
        let primary = cluster.wait_primary().await?;
        let other = cluster.others(primary)[0];
        cluster.replicator(&["call", "send", &format!("http://{host}/send"), "1", TEXT]).await?.exits(0)?;
        let (mut stream, _) = listener.accept().await?;
        read_http_request(&mut stream).await?;

        cluster[other].shut_down().await?;
        cluster.restart(other).await?;
        cluster.wait_all_serve().await?;
        stream.write_all(b"HTTP/1.1 202 Accepted\r\ncontent-length: 0\r\n\r\n").await?;
        wait_until("the mail has its answer", async || {
            let answered = cluster.replicator(&["query", "answered"]).await?.exits(0)?.json()?;
            let failed = cluster.replicator(&["query", "failed"]).await?.exits(0)?.json()?;
            ensure!(answered == 1 && failed == json!({}), "{answered} have an answer, and {failed} have failed");
            Ok(())
        })
        .await
    });
}

/// Compares what the server has seen with the failures that the module has got.
fn check(inbox: &Inbox, count: usize, failed: &BTreeMap<u64, bool>) -> Result<()> {
    let mut copies = vec![0; count];
    inbox.taken.iter().for_each(|(number, _)| copies[*number as usize] += 1);
    let (attempts, lost) = (inbox.taken.len() + inbox.refused, copies.iter().filter(|copies| **copies == 0).count());
    println!("{attempts} attempts, {} refused; {} mails in doubt, {lost} of them lost", inbox.refused, failed.len());
    for (number, copies) in (0_u64..).zip(copies) {
        let is_right = match (number.is_multiple_of(2), failed.get(&number)) {
            (true, None) => copies == 1,
            (true, Some(may_have_arrived)) => copies <= 1 && *may_have_arrived,
            (false, failure) => copies >= 1 && failure.is_none(),
        };
        ensure!(is_right, "mail {number} has arrived {copies} times; the failures are {failed:?}");
    }
    ensure!(inbox.withheld.iter().all(|number| failed.contains_key(number)), "{:?}: {failed:?}", inbox.withheld);
    ensure!(failed.len() <= 2 * PARALLEL_MAX, "mails that were only waiting have failed: {failed:?}");
    // Each primary has to find the limit, which costs the same number of refusals however few mails there are.
    ensure!(count < 10_000 || inbox.refused * 100 < attempts, "too many attempts were refused");
    Ok(())
}
