//! Fills the chat of release 0.8 and today's chat with the same messages, and prints what each costs. Then moves the first
//! chat to today's module, and compares all that its people see. `MESSAGES` sets the size.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    fs,
    hash::{DefaultHasher, Hasher as _},
    io::{self, Write as _},
    path::Path,
    time::Duration,
};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use futures::future::try_join_all;
use prost::Message as _;
use rand::{RngExt as _, SeedableRng as _, rngs::ChaCha8Rng, seq::IndexedRandom as _};
use replicator_client::{Consistency, Session};
use replicator_proto::chat::v1::{
    self as pb, chat_query::Action as Query, chat_request::Action, chat_response::Result as Answer,
};
use replicator_tests::{Cluster, Scenario, module, scenario};
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::{Value, json};

use crate::chat::chat_of_schema;

const WORDS: [&str; 12] =
    ["the", "release", "is", "out", "tomorrow", "could", "you", "look", "at", "this", "Gr\u{fc}\u{df}e", "thanks"];

struct Person {
    session: Session,
    /// The ids of the person's groups.
    groups: Vec<u64>,
}

/// Returns a name that looks like no other: digits would make some names look alike.
fn name(person: usize) -> String {
    let letters = person
        .to_string()
        .bytes()
        .map(|digit| char::from(b"abcdefghkp"[usize::from(digit - b'0')]))
        .collect::<String>();
    format!("user-{letters}")
}

fn decode(response: &[u8]) -> Result<Answer> {
    match pb::ChatResponse::decode(response)?.result.context("an empty answer")? {
        Answer::Error(error) => bail!("{}", error.message),
        answer => Ok(answer),
    }
}

impl Person {
    async fn join(cluster: &Cluster, account: String) -> Result<Self> {
        let session = cluster.client()?.open_session(Some(Duration::from_secs(3_600))).await?;
        let key = Ed25519KeyPair::from_seed_unchecked(&[42; 32]).map_err(|error| anyhow!("{error}"))?;
        let signature = key.sign(&[b"chat.v1 login\0", &session.id().0[..], account.as_bytes()].concat());
        let (person, public_key) = (Self { session, groups: Vec::new() }, key.public_key().as_ref().to_vec());
        person.ask(Action::Register(pb::Register { account: account.clone(), public_key })).await?;
        person.ask(Action::Login(pb::Login { account, signature: signature.as_ref().to_vec() })).await?;
        Ok(person)
    }

    async fn ask(&self, action: Action) -> Result<Answer> {
        decode(&self.session.execute(pb::ChatRequest { action: Some(action) }.encode_to_vec()).await?.response)
    }

    async fn query(&self, action: Query) -> Result<Answer> {
        let query = pb::ChatQuery { action: Some(action) }.encode_to_vec();
        decode(&self.session.client().query(query, Consistency::Session, Some(&self.session)).await?.response)
    }

    /// Reads at most `pages` pages of a history, from the newest on.
    async fn history(&self, mut list: pb::ListHistory, pages: usize) -> Result<Vec<pb::Message>> {
        let mut messages = Vec::new();
        for _ in 0..pages {
            let Answer::Messages(page) = self.query(Query::ListHistory(list.clone())).await? else { bail!("no page") };
            messages.extend(page.messages);
            list.before_id = page.next_id;
            if !page.more {
                break;
            }
        }
        Ok(messages)
    }
}

struct Team {
    cluster: Cluster,
    people: Vec<Person>,
}

impl Team {
    /// Starts a chat whose first group has everybody, and whose other groups have up to 40 members.
    async fn found(s: &Scenario, module: &Path, size: usize) -> Result<Self> {
        let config = s.file("chat.conf", "registration=open")?.display().to_string();
        let cluster = s.cluster_with(1, module, &["--app-config", &config]).await?;
        let mut people = try_join_all((0..size).map(|person| Person::join(&cluster, name(person)))).await?;
        let mut random = ChaCha8Rng::seed_from_u64(1);
        for group in 0..size * 4 / 7 {
            let count = if group == 0 { size } else { random.random_range(2..=size.min(40)) };
            let members = rand::seq::index::sample(&mut random, size, count).into_vec();
            let create = Action::CreateGroup(pb::CreateGroup { name: format!("group {group}"), members: Vec::new() });
            let Answer::Conversation(created) = people[members[0]].ask(create).await? else { bail!("no group") };
            for invited in members.chunks(100) {
                let accounts = invited.iter().copied().map(name).collect();
                people[members[0]].ask(Action::Invite(pb::Invite { conversation: created.id, accounts })).await?;
            }
            members.iter().for_each(|member| people[*member].groups.push(created.id));
        }
        Ok(Self { cluster, people })
    }

    /// Lets everybody write at once: 70 % to groups, with some replies, reactions, edits, mentions and read marks.
    async fn talk(&self, messages: usize) -> Result<()> {
        let newest = RefCell::new(BTreeMap::new()); // The author and the id of each group's last message.
        let talk = async |(own, person): (usize, &Person)| {
            let mut random = ChaCha8Rng::seed_from_u64(own as u64);
            for _ in 0..messages / self.people.len() {
                let words = (0..random.random_range(2..24)).filter_map(|_| WORDS.choose(&mut random).copied());
                let mut post = pb::Post { text: words.collect::<Vec<_>>().join(" "), ..pb::Post::default() };
                let other = name((own + random.random_range(1..10)) % self.people.len());
                match person.groups.choose(&mut random).filter(|_| random.random_bool(0.7)) {
                    Some(group) => post.conversation = *group,
                    None => post.to.clone_from(&other),
                }
                let (group, kind) = (post.conversation, random.random_range(0..50));
                let last = newest.borrow().get(&group).copied().filter(|(author, _)| group != 0 && *author != own);
                match (kind, last) {
                    (0..5, Some((_, message_id))) => {
                        drop(person.ask(Action::React(pb::React { message_id, reaction: "+1".into() })).await?)
                    }
                    (5..10, Some((_, message_id))) => post.reply_to = message_id,
                    (10..12, Some((_, message_id))) => {
                        drop(person.ask(Action::ReadUpTo(pb::ReadUpTo { conversation: group, message_id })).await?)
                    }
                    (12, _) => post.text += &format!(" @{other}"),
                    _ => {}
                }
                let Answer::Sent(pb::Sent { message_id, .. }) = person.ask(Action::Post(post)).await? else {
                    bail!("not sent")
                };
                newest.borrow_mut().insert(group, (own, message_id));
                if kind == 13 {
                    person
                        .ask(Action::Edit(pb::Edit {
                            message_id,
                            text: "sorry, @everyone".into(),
                            ..pb::Edit::default()
                        }))
                        .await?;
                }
            }
            Ok(())
        };
        try_join_all(self.people.iter().enumerate().map(talk)).await.map(drop)
    }

    /// Returns the node's CPU time for `work`, in microseconds.
    async fn cpu_us(&self, work: impl Future<Output = Result<()>>) -> Result<f64> {
        let stat = format!("/proc/{}/stat", self.cluster.pids()[0]);
        // Fields 14 and 15 are the times in user and in kernel mode, in ticks of 10 ms.
        let ticks = || -> Result<f64> {
            fs::read_to_string(&stat)?.split(' ').skip(13).take(2).map(|field| Ok(field.parse::<f64>()?)).sum()
        };
        let before = ticks()?;
        work.await?;
        Ok((ticks()? - before) * 1e4)
    }

    /// Activates a module without a loss, and returns the pause in seconds.
    async fn swap(&self, module: &str) -> Result<f64> {
        let output = self.cluster.replicator(&["module", "activate", module, "--timeout", "600", "-o", "json"]).await?;
        let done: Value = output.exits(0)?.json()?;
        ensure!(done["losses"] == json!([]), "{done}");
        Ok(done["paused_us"].as_f64().context("no pause")? / 1e6)
    }

    /// Fills the chat, and prints its figures.
    async fn measure(&self, s: &Scenario, module: &Path, messages: usize) -> Result<()> {
        let message_us = self.cpu_us(self.talk(messages)).await? / messages as f64;
        let mib = self.cluster.status(0).await?.memory_bytes >> 20;
        let list =
            |conversation, search: &str| pb::ListHistory { conversation, search: search.into(), ..Default::default() };
        let pages = self.people.iter().flat_map(|person| person.groups.iter().map(move |group| (person, *group)));
        let read = pages.clone().map(|(person, group)| person.history(list(group, ""), 1));
        let read = async {
            for page in read {
                page.await?;
            }
            Ok(())
        };
        let page_us = self.cpu_us(read).await? / pages.count() as f64;
        let searches =
            self.people.iter().take(20).map(|person| person.history(list(person.groups[0], "nothing"), usize::MAX));
        let count = searches.len() as f64;
        let search_ms = self.cpu_us(async { try_join_all(searches).await.map(drop) }).await? / count / 1e3;
        let pause_s = self.swap(&s.next_version(module)?).await?;
        let name = module.file_name().unwrap_or_default().display();
        // The test harness would hide this line if it came from `eprintln`.
        Ok(writeln!(
            io::stderr(),
            "  {name}: {mib} MiB; CPU of a message {message_us:.1} µs, of a page {page_us:.0} µs, of a search in the \
             largest group {search_ms:.1} ms; a swap pauses {pause_s:.2} s"
        )?)
    }

    /// Hashes each conversation of each person. Hashes the whole history of direct conversations, and of each group once.
    async fn digests(&self) -> Result<BTreeMap<(usize, u64), u64>> {
        let (mut digests, mut read_groups) = (BTreeMap::new(), Vec::new());
        for (own, person) in self.people.iter().enumerate() {
            let mut list = pb::ListConversations::default();
            loop {
                let Answer::Conversations(page) = person.query(Query::ListConversations(list.clone())).await? else {
                    bail!("no list")
                };
                for found in page.conversations {
                    let (conversation, mut hasher) = (found.id, DefaultHasher::new());
                    let pages = if read_groups.contains(&conversation) { 0 } else { usize::MAX };
                    read_groups.extend(found.is_group.then_some(conversation).filter(|_| pages > 0));
                    let all = pb::ListHistory { conversation, page_size: 1_000, ..Default::default() };
                    person.history(all, pages).await?.iter().for_each(|message| hasher.write(&message.encode_to_vec()));
                    // Release 0.8 stops counting at 100 unread messages, and looks for mentions in at most 1,000.
                    let mentions = if found.unread < 100 { found.mentions } else { 0 };
                    hasher
                        .write(&pb::Conversation { unread: found.unread.min(100), mentions, ..found }.encode_to_vec());
                    digests.insert((own, conversation), hasher.finish());
                }
                list.page_token = page.next_page_token;
                if list.page_token == 0 {
                    break;
                }
            }
        }
        Ok(digests)
    }
}

#[test]
#[ignore = "takes long: make test-all"]
fn chat_of_the_last_release_moves_to_segments_unchanged() {
    scenario(async |s| {
        let messages: usize = std::env::var("MESSAGES").map_or(Ok(4_000), |text| text.parse())?;
        s.may_take(1 + messages as u32 / 20_000);
        let (old, new, size) = (chat_of_schema(4), module("chat"), (messages / 200).clamp(10, 700));
        Team::found(s, &new, size).await?.measure(s, &new, messages).await?;
        let team = Team::found(s, &old, size).await?;
        team.measure(s, &old, messages).await?;
        let before = team.digests().await?;
        let pause_s = team.swap(&new.display().to_string()).await?;
        let mib = team.cluster.status(0).await?.memory_bytes >> 20;
        writeln!(io::stderr(), "  the move pauses {pause_s:.2} s, and leaves {mib} MiB")?;
        let after = team.digests().await?;
        let changed = before.iter().find(|(key, digest)| after.get(key) != Some(digest));
        ensure!(before.len() > size && after.len() == before.len() && changed.is_none(), "{changed:?} has changed");
        Ok(())
    });
}
