//! Users of the chat without a terminal, for load generators that run thousands of them in one process.
//!
//! A [`User`] follows the same feed as `chat listen`, and sends the same requests. It prints nothing, and saves no login.

use std::{collections::BTreeMap, mem, path::Path, time::Duration};

use anyhow::{Result, bail};
use clap::Parser as _;
use replicator_client::{Client, SavedSession, Session};
use replicator_proto::chat::v1::{self as chat, ChangeKind, chat_request::Action};

pub use crate::account::MARK_INTERVAL;
use crate::{
    account::{self, Account, PAGE, Reply, unexpected},
    args::{Cli, Global},
    feed::{Feed, Reader, Update},
    keys::AccountKey,
    state::{Login, Store},
};

/// The default of `chat login --ttl`.
const SESSION_TTL: Duration = Duration::from_secs(3_600);

/// The options and the folder that the users of a process share.
pub struct Computer {
    global: Global,
    store: Store,
}

impl Computer {
    /// `folder` gets a lock file for each account. Calls are retried for `deadline`.
    pub fn new(folder: &Path, deadline: Duration) -> Result<Self> {
        let global = Global { deadline, ..Cli::try_parse_from(["chat"])?.global };
        Ok(Self { global, store: Store::open(Some(folder))? })
    }

    /// Creates the account `name`, and returns a session that is logged in to it. The account's key is fixed and no
    /// secret, because deriving a key from a password would take 20 ms for each user.
    pub async fn register(&self, client: &Client, name: &str) -> Result<SavedSession> {
        let (key, session) = (AccountKey::of_device(name, [0; 32]), client.open_session(Some(SESSION_TTL)).await?);
        let register = chat::Register { account: name.to_owned(), public_key: key.public_key().to_vec() };
        let login = chat::Login { account: name.to_owned(), signature: key.sign_login(session.id()) };
        for action in [Action::Register(register), Action::Login(login)] {
            account::execute(&self.global, &session, action, name).await?;
        }
        Ok(session.saved())
    }

    /// Resumes a `session` that is logged in to the account `name`.
    pub async fn resume(&self, client: &Client, name: &str, session: SavedSession) -> Result<User> {
        let (lock, login) = (self.store.lock(name).await?, Login::new(name, client.endpoints(), session.clone()));
        let mut account =
            Account::logged_in(&self.global, self.store.clone(), lock, login, Session::resume(client, session));
        account.unlock();
        Ok(User { account, feed: None, unmarked: BTreeMap::new() })
    }
}

/// A session that is logged in.
pub struct User {
    account: Account,
    feed: Option<Feed>,
    /// For each conversation with messages that were received and not marked, the id of the last message.
    unmarked: BTreeMap<u64, u64>,
}

impl User {
    /// Returns the session's progress, from which [`Computer::resume`] continues.
    pub fn saved(&self) -> SavedSession {
        self.account.session.saved()
    }

    /// Executes a request. A refusal by the chat is an error.
    pub async fn execute(&self, action: Action) -> Result<Reply> {
        let Account { global, session, name, .. } = &self.account;
        Ok(account::execute(global, session, action, name).await?.0)
    }

    /// Starts the feed at the present. [`User::receive`] gets all messages that are sent after this has returned.
    pub async fn listen(&mut self) -> Result<()> {
        let from_now = chat::ListChanges { page_size: PAGE, ..chat::ListChanges::default() };
        self.feed = Some(Feed::start(&self.account, None, from_now, Reader::Lines));
        self.receive().await.map(drop)
    }

    /// Waits for the feed's next page, and returns its new messages, which may be none. Cancel-safe.
    ///
    /// # Errors
    /// The user doesn't listen, the feed has ended, or no node was reachable until the deadline.
    pub async fn receive(&mut self) -> Result<Vec<chat::Message>> {
        let Some(feed) = &mut self.feed else { bail!("{} doesn't listen", self.account.name) };
        let page = loop {
            match feed.updates.recv().await {
                Some(Update::Changes { page, .. }) => break page,
                Some(Update::Notice(_)) => {}
                Some(Update::Lost(why)) => bail!("no server can be reached: {why}"),
                Some(Update::Ended(error)) => return Err(error),
                Some(Update::Messages(..)) => return Err(unexpected()),
                None => bail!("the feed has ended"),
            }
        };
        let new = page.changes.into_iter().filter(|change| change.kind() == ChangeKind::New);
        let messages = Vec::from_iter(new.filter_map(|change| change.message));
        self.unmarked.extend(messages.iter().map(|message| (message.conversation, message.id)));
        Ok(messages)
    }

    /// Marks all received messages as read, with one request.
    pub async fn mark(&mut self) -> Result<()> {
        let read_up_to = |(conversation, message_id)| chat::ReadUpTo { conversation, message_id };
        let conversations = mem::take(&mut self.unmarked).into_iter().map(read_up_to).collect();
        self.execute(Action::ReadMany(chat::ReadMany { conversations, all_up_to: 0 })).await.map(drop)
    }
}
