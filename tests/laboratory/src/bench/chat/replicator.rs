//! The chat on a replicator cluster. Its users are those of [`chat::headless`], and all connect to the primary.

use std::sync::{Arc, Mutex};

use anyhow::{Context as _, Result, bail};
use chat::headless::{self, Computer};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use prost::Message as _;
use replicator_client::{Client, ClientBuilder, SavedSession};
use replicator_cluster::Cluster;
use replicator_proto::{
    chat::v1::{ChangeSettings, ChatRequest, CreateGroup, Invite, Post, Setting, chat_request::Action, chat_response},
    replicator::v1::ExecuteAsRequest,
};
use tokio::time::Instant;

use super::system::{CONNECTING_MAX, DEADLINE, Recipient, System, User, receive_until};

/// The chat's limit on the accounts in one `Invite`.
const INVITED_MAX: usize = 100;
const NO_PANIC: &str = "no code panics while it holds this";

/// The accounts that a load needs, and how their clients call.
#[derive(Clone, Copy)]
pub(super) struct Population {
    pub(super) users: usize,
    /// Whether all users are members of a group.
    pub(super) has_group: bool,
    /// Whether requests and queries go on gRPC streams. `chat` itself makes a unary call for each.
    pub(super) uses_streams: bool,
}

pub(super) struct Chat {
    pids: Vec<u32>,
    builder: ClientBuilder,
    computer: Computer,
    /// Each user's session as of their last disconnection. Logins outlast the rounds, because they are slow.
    sessions: Vec<Arc<Mutex<SavedSession>>>,
    /// The id of the group's conversation, or 0 without a group.
    group: u64,
}

impl Chat {
    /// Registers and logs in the users on a new `cluster`, and creates their group.
    pub(super) async fn populate(cluster: &Cluster, population: Population) -> Result<Self> {
        let primary = cluster.wait_primary().await?;
        let builder = cluster.builder_of(primary).deadline(DEADLINE);
        let (client, computer) = (builder.clone().build()?, Computer::new(&cluster.dir().join("logins"), DEADLINE)?);
        open_registration(&client, &cluster[primary].client_address).await?;
        let names = Vec::from_iter((0..population.users).map(|number| Recipient::User(number).to_string()));
        let registered = stream::iter(&names).map(|name| computer.register(&client, name)).buffered(CONNECTING_MAX);
        let sessions = registered.map_ok(|session| Arc::new(Mutex::new(session))).try_collect().await;
        let sessions = sessions.context("can't register the users")?;
        let builder = if population.uses_streams { builder.streams(true) } else { builder };
        let mut chat = Self { pids: cluster.pids(), builder, computer, sessions, group: 0 };
        if population.has_group {
            chat.group = create_group(&chat.connect(0).await?.user, &names[1..]).await?;
        }
        Ok(chat)
    }
}

/// Lets users register without an invitation, as `chat settings registration=open` does.
async fn open_registration(client: &Client, endpoint: &str) -> Result<()> {
    let settings = vec![Setting { key: "registration".to_owned(), value: "open".to_owned(), used: None }];
    let request = ChatRequest { action: Some(Action::ChangeSettings(ChangeSettings { settings })) }.encode_to_vec();
    let call = ExecuteAsRequest { user: "operator".to_owned(), request: request.into() };
    client.admin(endpoint).await?.execute_as(call).await.context("can't open the registration")?;
    Ok(())
}

/// Returns the id of a new group of the `founder` and the accounts `others`.
async fn create_group(founder: &headless::User, others: &[String]) -> Result<u64> {
    let create = CreateGroup { name: Recipient::Group.to_string(), members: Vec::new() };
    let chat_response::Result::Conversation(group) = founder.execute(Action::CreateGroup(create)).await? else {
        bail!("the chat's response to CreateGroup is no conversation")
    };
    for accounts in others.chunks(INVITED_MAX) {
        founder.execute(Action::Invite(Invite { conversation: group.id, accounts: accounts.to_vec() })).await?;
    }
    Ok(group.id)
}

impl System for Chat {
    type User = ChatUser;

    fn pids(&self) -> Vec<u32> {
        self.pids.clone()
    }

    async fn connect(&self, number: usize) -> Result<ChatUser> {
        let (client, saved) = (self.builder.clone().build()?, Arc::clone(&self.sessions[number]));
        let session = saved.lock().expect(NO_PANIC).clone();
        let user = self.computer.resume(&client, &Recipient::User(number).to_string(), session).await?;
        Ok(ChatUser { user, saved, group: self.group })
    }
}

pub(super) struct ChatUser {
    user: headless::User,
    /// This user's entry in [`Chat::sessions`].
    saved: Arc<Mutex<SavedSession>>,
    group: u64,
}

impl User for ChatUser {
    async fn send(&mut self, to: Recipient, text: String) -> Result<()> {
        let post = match to {
            Recipient::User(_) => Post { to: to.to_string(), text, ..Post::default() },
            Recipient::Group => Post { conversation: self.group, text, ..Post::default() },
        };
        self.user.execute(Action::Post(post)).await.map(drop)
    }

    /// The feed has the messages of all the user's conversations.
    async fn listen(&mut self, _: Recipient, _: bool) -> Result<()> {
        self.user.listen().await
    }

    async fn receive(&mut self, until: Option<Instant>) -> Result<Vec<String>> {
        let texts = async { Ok(self.user.receive().await?.into_iter().map(|message| message.text).collect()) };
        receive_until(until, texts).await
    }

    async fn mark(&mut self) -> Result<()> {
        self.user.mark().await
    }
}

impl Drop for ChatUser {
    fn drop(&mut self) {
        *self.saved.lock().expect(NO_PANIC) = self.user.saved();
    }
}
