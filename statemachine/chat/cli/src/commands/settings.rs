//! The commands for operators of the cluster: settings, invitations and blocked accounts.

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use prost::Message as _;
use replicator_client::Client;
use replicator_proto::{
    chat::v1::{
        Block, ChangeSettings, ChatQuery, ChatRequest, ListBlocked, ListSettings, Register, SetInvitation, Setting,
        chat_query::Action as Query, chat_request::Action,
    },
    replicator::v1::{ExecuteAsRequest, QueryAsRequest},
};
use serde_json::{Map, json};

use crate::{
    account::{Reply, answer, client_of_last, find, unexpected},
    args::Global,
    forms,
    keys::new_recovery_code,
    output::{self, print, visible},
    state::Store,
};

/// The user name that the chat module requires for these requests. Only a cluster operator can choose a user name.
const OPERATOR: &str = "operator";

enum Call {
    Request(Action),
    Query(Query),
}

pub(super) async fn settings(global: &Global, changes: Vec<(String, String)>) -> Result<()> {
    let settings: Vec<_> = changes.into_iter().map(|(key, value)| Setting { key, value, used: None }).collect();
    let call = match settings.is_empty() {
        true => Call::Query(Query::ListSettings(ListSettings {})),
        false => Call::Request(Action::ChangeSettings(ChangeSettings { settings })),
    };
    let Reply::Settings(now) = operate(global, call).await? else { return Err(unexpected()) };
    let json = |setting: &Setting| (setting.key.clone(), json!({ "value": setting.value, "used": setting.used }));
    print(global, now.settings.iter().map(json).collect::<Map<_, _>>().into(), || output::settings(&now.settings))
}

pub(super) async fn invite(global: &Global, uses: u32, valid: Duration) -> Result<()> {
    let (code, valid_s) = (new_recovery_code()?, u32::try_from(valid.as_secs()).unwrap_or(u32::MAX));
    operate(global, Call::Request(Action::SetInvitation(SetInvitation { code: code.clone(), uses, valid_s }))).await?;
    print(global, json!({ "code": code, "uses": uses, "valid_s": valid_s }), || code.clone())
}

pub(super) async fn withdraw_invitation(global: &Global, code: String) -> Result<()> {
    let withdrawn = SetInvitation { code: code.clone(), uses: 0, valid_s: 0 };
    operate(global, Call::Request(Action::SetInvitation(withdrawn))).await?;
    print(global, json!({ "code": code, "uses": 0, "valid_s": 0 }), || "withdrew the invitation".to_owned())
}

pub(super) async fn block(global: &Global, typed: &str, is_blocked: bool) -> Result<()> {
    let client = client_of_last(global, &Store::open(global.state_dir.as_deref())?)?;
    let account = find(global, &client, None, typed).await?.unwrap_or_else(|| forms::name(typed));
    operate(global, Call::Request(Action::Block(Block { account: account.clone(), is_blocked }))).await?;
    let done = if is_blocked { "blocked" } else { "unblocked" };
    print(global, json!({ "account": account, "is_blocked": is_blocked }), || format!("{done} {}", visible(&account)))
}

pub(super) async fn list_blocked(global: &Global) -> Result<()> {
    let Reply::Accounts(blocked) = operate(global, Call::Query(Query::ListBlocked(ListBlocked {}))).await? else {
        return Err(unexpected());
    };
    print(global, json!({ "accounts": blocked.accounts }), || match blocked.accounts.is_empty() {
        true => "no account is blocked".to_owned(),
        false => output::accounts(&blocked.accounts),
    })
}

/// Creates an account as an operator of the cluster, who needs no invitation by default.
pub(super) async fn register(global: &Global, register: Register) -> Result<Reply> {
    let name = register.account.clone();
    answer(&send(global, Call::Request(Action::Register(register))).await?, &name)
}

async fn operate(global: &Global, call: Call) -> Result<Reply> {
    answer(&send(global, call).await?, OPERATOR)
}

/// Sends `call` through the admin API as [`OPERATOR`], trying each endpoint until one accepts it. Returns the chat
/// module's response.
async fn send(global: &Global, call: Call) -> Result<Vec<u8>> {
    let client = client_of_last(global, &Store::open(global.state_dir.as_deref())?)?;
    let mut response = None;
    for endpoint in client.endpoints() {
        response = Some(ask(&client, &endpoint, &call).await);
        if matches!(response, Some(Ok(_))) {
            break;
        }
    }
    response
        .context("no server is known")?
        .context("no server has taken this. Only operators of the cluster may do it, with their certificate in --tls")
}

/// Sends a call to a server. Returns the chat module's response.
async fn ask(client: &Client, endpoint: &str, call: &Call) -> Result<Vec<u8>> {
    let (mut admin, user) = (client.admin(endpoint).await?, OPERATOR.to_owned());
    let response = match call {
        Call::Query(query) => {
            let request = ChatQuery { action: Some(query.clone()) }.encode_to_vec().into();
            admin.query_as(QueryAsRequest { user, request }).await.map(|done| done.into_inner().response)
        }
        Call::Request(action) => {
            let request = ChatRequest { action: Some(action.clone()) }.encode_to_vec().into();
            admin.execute_as(ExecuteAsRequest { user, request }).await.map(|done| done.into_inner().response)
        }
    };
    response.map(Into::into).map_err(|status| anyhow!("{}", status.message()))
}
