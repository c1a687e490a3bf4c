//! Converts requests, responses, events and snapshot records to JSON, for the console and for `replicator`'s commands
//! `log requests`, `module diff` and `export`. Omits keys, signatures, secrets, session ids and file contents.

use prost::Message as _;
use replicator_proto::chat::v1::{
    ChatPush, ChatRequest, ChatResponse, Conversation, GroupNotice, Message, Setting, chat_push::Event,
    chat_request::Action, chat_response::Result as Response,
};
use serde_json::{Map, Value, json};
use statemachine::Shown;

use crate::{message::StoredMessage, messages::Segment, records::Fields, snapshot as kind};

/// Creates a JSON object from the listed fields of a protobuf message.
macro_rules! fields {
    ($message:ident: $($field:ident),*) => {
        json!({ $(stringify!($field): $message.$field),* })
    };
}

pub(crate) fn show(shown: Shown<'_>) -> Option<Value> {
    let (name, value) = match shown {
        Shown::Request(bytes) => request(ChatRequest::decode(bytes).ok()?.action?),
        Shown::Answer { answer: bytes, .. } => match ChatResponse::decode(bytes).ok()?.result? {
            Response::LoggedIn(it) => return Some(json!({ "ok": fields!(it: account, unread), "caller": it.account })),
            result => answer(result)?,
        },
        Shown::Event(bytes) => event(ChatPush::decode(bytes).ok()?.event?),
        Shown::Record(bytes) => return record(bytes).ok(),
        _ => return None,
    };
    Some(json!({ name: value }))
}

fn request(action: Action) -> (&'static str, Value) {
    match action {
        Action::Register(it) => ("register", fields!(it: account)),
        Action::Login(it) => ("login", fields!(it: account)),
        Action::Logout(_) => ("logout", json!({})),
        Action::Send(it) => ("send", fields!(it: to, text)),
        Action::ReadNext(it) => ("read_next", fields!(it: limit)),
        Action::MarkRead(it) => ("mark_read", fields!(it: message_ids)),
        Action::DeleteMessages(it) => ("delete_messages", fields!(it: message_ids)),
        Action::DeleteAccount(_) => ("delete_account", json!({})),
        Action::React(it) => ("react", fields!(it: message_id, reaction)),
        Action::Edit(it) => ("edit", without_defaults(fields!(it: to, message_id, text))),
        Action::Post(it) => {
            let mut post = fields!(it: conversation, to, text, reply_to);
            post["file"] = it.file.map(|file| file.name).into();
            ("post", without_defaults(post))
        }
        Action::Unsend(it) => ("unsend", fields!(it: message_id)),
        Action::ReadUpTo(it) => ("read_up_to", fields!(it: conversation, message_id)),
        Action::ReadMany(it) => {
            let marks = it.conversations.iter().map(|it| fields!(it: conversation, message_id));
            (
                "read_many",
                without_defaults(json!({ "conversations": Value::from_iter(marks), "all_up_to": it.all_up_to })),
            )
        }
        Action::CreateGroup(it) => ("create_group", fields!(it: name, members)),
        Action::Invite(it) => ("invite", fields!(it: conversation, accounts)),
        Action::LeaveGroup(it) => ("leave_group", fields!(it: conversation)),
        Action::RenameGroup(it) => ("rename_group", fields!(it: conversation, name)),
        Action::Upload(it) => ("upload", json!({ "offset": it.offset, "bytes": it.data.len() })),
        Action::ChangePassword(it) => ("change_password", fields!(it: account)),
        Action::SetRecoveryKey(it) => ("set_recovery_key", without_defaults(fields!(it: account))),
        Action::AddDevice(it) => ("add_device", fields!(it: name)),
        Action::DeviceLogin(it) => ("device_login", fields!(it: account, login_id)),
        Action::EndLogin(it) => ("end_login", fields!(it: login_id)),
        Action::EraseAccount(_) => ("erase_account", json!({})),
        Action::RemoveMember(it) => ("remove_member", fields!(it: conversation, account)),
        Action::Mute(it) => ("mute", fields!(it: conversation, is_muted)),
        Action::SetAdmin(it) => ("set_admin", fields!(it: conversation, account, is_admin)),
        Action::ChangeSettings(it) => ("change_settings", settings(it.settings)),
        Action::SetWebPush(it) => ("set_web_push", json!({ "is_on": !it.endpoint.is_empty() })),
        Action::RegisterInvited(it) => ("register_invited", json!({ "account": it.register.map(|new| new.account) })),
        Action::SetInvitation(it) => ("set_invitation", fields!(it: uses, valid_s)),
        Action::Block(it) => ("block", fields!(it: account, is_blocked)),
    }
}

/// Converts a response to JSON, labelled "ok" or "error". Returns `None` for responses that only queries produce.
fn answer(answer: Response) -> Option<(&'static str, Value)> {
    let value = match answer {
        Response::Error(error) => return Some(("error", error.message.into())),
        Response::Registered(_)
        | Response::LoggedOut(_)
        | Response::Reacted(_)
        | Response::Edited(_)
        | Response::Done(_) => Value::Null,
        Response::Sent(it) => fields!(it: message_id, conversation, pushed_to),
        Response::Messages(it) => it.messages.into_iter().map(message).collect(),
        Response::Marked(it) => fields!(it: count),
        Response::Deleted(it) => fields!(it: count),
        Response::AccountDeleted(it) => fields!(it: messages, unread),
        Response::Conversation(it) => conversation(it),
        Response::Uploaded(it) => fields!(it: bytes),
        Response::DeviceAdded(it) => fields!(it: login_id),
        Response::Settings(it) => settings(it.settings),
        _ => return None,
    };
    Some(("ok", value))
}

fn event(event: Event) -> (&'static str, Value) {
    match event {
        Event::Message(it) => ("message", message(it)),
        Event::Edited(it) => ("edited", message(it)),
        Event::Updated(it) => ("updated", message(it)),
        Event::AccountDeleted(_) => ("account_deleted", json!({})),
        Event::LoggedOut(_) => ("logged_out", json!({})),
        Event::Typing(it) => ("typing", fields!(it: from, conversation)),
        Event::Presence(it) => ("presence", fields!(it: account, presence)),
        Event::Reaction(it) => ("reaction", fields!(it: message_id, from, reaction)),
        Event::Unsent(it) => ("unsent", fields!(it: conversation, message_id)),
        Event::ConversationChanged(it) => ("conversation_changed", fields!(it: conversation)),
    }
}

/// Converts a message to JSON: its id, sender and text, and every other non-default field except `time_us`.
fn message(message: Message) -> Value {
    let mut others = fields!(message: conversation, unread, from_deleted, edited_us, mentions, reaction);
    others["reply_to"] = message.reply_to.map(|it| fields!(it: message_id, from, text)).into();
    others["file"] = message.file.map(|it| fields!(it: name, media_type, bytes)).into();
    others["reactions"] = message.reactions.into_iter().map(|it| fields!(it: from, reaction)).collect();
    others["notice"] = message.notice.map(|it| fields!(it: change, accounts, name)).into();
    with_set_fields(fields!(message: id, from, text), others)
}

fn conversation(conversation: Conversation) -> Value {
    let mut others = fields!(conversation: is_deleted, unread, read_up_to, mentions, is_muted);
    others["last"] = conversation.last.map(message).into();
    with_set_fields(fields!(conversation: id, name, members), others)
}

/// Copies the non-default fields of `others` into `object`.
fn with_set_fields(mut object: Value, others: Value) -> Value {
    if let (Value::Object(fields), Value::Object(others)) = (&mut object, without_defaults(others)) {
        fields.extend(others);
    }
    object
}

fn settings(settings: Vec<Setting>) -> Value {
    settings.into_iter().map(|setting| (setting.key, setting.value)).collect()
}

/// Removes the fields that are null, zero, false or empty.
fn without_defaults(mut object: Value) -> Value {
    if let Value::Object(fields) = &mut object {
        let defaults = [json!(null), json!(0), json!(false), json!(""), json!([])];
        fields.retain(|_, value| !defaults.contains(value));
    }
    object
}

/// How to decode a field of a snapshot record, and its key in the JSON output.
#[derive(Clone, Copy)]
enum Field {
    Number(&'static str),
    Time(&'static str),
    /// A string with a one-byte length prefix.
    Name(&'static str),
    /// A text up to the end of the record.
    Text(&'static str),
    /// Numbers up to the end of the record.
    Numbers(&'static str),
    /// The rest of the record, of which only the size is shown.
    Content,
    /// A `GroupNotice` up to the end of the record.
    Notice,
    /// A number of bytes to skip.
    Hidden(usize),
}

/// Returns the collection name and the leading fields for the record kind `kind`. `snapshot.rs` specifies the layouts.
fn layout(kind: u8) -> Option<(&'static str, &'static [Field])> {
    use Field::{Content, Hidden, Name, Notice, Number, Numbers, Text, Time};
    Some(match kind {
        kind::COUNTERS => ("counters", &[Number("next_account_or_group"), Number("next_message")]),
        kind::ACCOUNT => ("accounts", &[Number("id"), Hidden(32), Text("name")]),
        kind::LOGIN => ("logins", &[Hidden(16), Number("account")]),
        kind::RECEIVED | kind::OTHER_MESSAGE => (
            "messages",
            &[Number("to"), Number("id"), Hidden(1), Time("time_us"), Hidden(8), Name("from"), Text("text")],
        ),
        kind::EDIT => ("edits", &[Hidden(8), Number("message"), Time("time_us")]),
        kind::GROUP => ("groups", &[Number("id"), Hidden(16), Text("name")]),
        kind::SEAT => ("members", &[Number("account"), Number("conversation"), Hidden(8), Number("read_up_to")]),
        kind::REPLY => ("replies", &[Number("message"), Number("reply_to")]),
        kind::REACTION => ("reactions", &[Number("message"), Hidden(8), Name("from"), Text("reaction")]),
        kind::FILE => ("files", &[Number("message"), Number("bytes"), Name("name"), Text("media_type")]),
        kind::FILE_CONTENT => ("file_contents", &[Number("message"), Content]),
        kind::UPLOAD => ("uploads", &[Hidden(16), Content]),
        kind::RECOVERY_KEY => ("recovery_keys", &[Number("account")]),
        kind::DEVICE => (
            "devices",
            &[Number("account"), Number("login"), Hidden(32), Time("since_us"), Time("used_us"), Text("name")],
        ),
        kind::LOGIN_DETAILS => ("login_details", &[Hidden(16), Number("login"), Time("since_us"), Number("device")]),
        kind::CLEANING => ("cleaning", &[Number("next_message"), Number("end_message")]),
        kind::ERASED => ("erased_accounts", &[Number("account")]),
        kind::MENTIONS => ("mentions", &[Number("message"), Numbers("accounts")]),
        kind::NOTICE => ("group_notices", &[Number("message"), Notice]),
        kind::MUTED => ("muted_conversations", &[Number("account"), Number("conversation")]),
        kind::RESERVED => ("reserved_names", &[Hidden(32), Time("until_us"), Text("name")]),
        kind::ADMIN => ("admins", &[Number("group"), Number("account")]),
        kind::SETTING => ("settings", &[Name("key"), Text("value")]),
        kind::WEB_PUSH_KEY => ("web_push_keys", &[]),
        kind::SUBSCRIPTION => ("web_push_subscriptions", &[Number("account"), Number("device")]),
        kind::NOTIFICATION => ("notifications", &[Time("due_us"), Number("account"), Number("conversation")]),
        kind::INVITATION => ("invitations", &[Number("uses"), Time("until_us")]),
        kind::BLOCKED => ("blocked_accounts", &[Number("account")]),
        _ => return None,
    })
}

/// Converts a record to a row, `{"COLLECTION": {…}}`, or to an array of rows.
fn record(record: &[u8]) -> Result<Value, String> {
    let mut fields = Fields(record);
    let [kind] = fields.array()?;
    match kind {
        kind::SEGMENT => {
            let (number, segment) = (fields.number()?, Segment::from_bytes(fields.0)?);
            return Ok(segment.messages(number, 0).flat_map(|(id, message)| message_rows(id, message)).collect());
        }
        // These records say nothing that people would look for.
        kind::ID_SET | kind::STORED_BYTES | kind::LINEAGE => return Ok(json!([])),
        _ => {}
    }
    let (collection, layout) = layout(kind).ok_or("unknown kind of record")?;
    let mut row = Map::new();
    for field in layout {
        let (name, value): (&str, Value) = match *field {
            Field::Number(name) => (name, fields.number()?.into()),
            Field::Time(name) => (name, fields.time()?.into()),
            Field::Name(name) => (name, fields.short()?.into()),
            Field::Text(name) => (name, fields.rest()?.into()),
            Field::Numbers(name) => (name, std::iter::from_fn(|| fields.number().ok()).collect()),
            Field::Content => ("bytes", fields.0.len().into()),
            Field::Notice => ("accounts", GroupNotice::decode(fields.0).unwrap_or_default().accounts.into()),
            Field::Hidden(bytes) => {
                fields.bytes(bytes)?;
                continue;
            }
        };
        row.insert(name.to_owned(), value);
    }
    Ok(json!({ collection: row }))
}

/// Converts a message to the same rows as its records in schema 4, so that `activate` can compare their numbers.
fn message_rows(id: u64, message: StoredMessage<'_>) -> Vec<Value> {
    let StoredMessage { from_name, to, time_us, text, extras, .. } = message;
    let mut rows =
        vec![json!({ "messages": { "to": to, "id": id, "time_us": time_us, "from": from_name, "text": text } })];
    let mut add = |collection: &str, mut row: Value| {
        row["message"] = id.into();
        rows.push(json!({ collection: row }));
    };
    if extras.edited_us != 0 {
        add("edits", json!({ "time_us": extras.edited_us }));
    }
    if extras.reply_to != 0 {
        add("replies", fields!(extras: reply_to));
    }
    for it in extras.reactions {
        add("reactions", json!({ "from": it.from_name, "reaction": it.reaction }));
    }
    if let Some(file) = extras.file {
        add("files", fields!(file: bytes, name, media_type));
    }
    if !extras.mentions.is_empty() {
        add("mentions", json!({ "accounts": extras.mentions }));
    }
    if let Some(notice) = extras.notice {
        add("group_notices", fields!(notice: accounts));
    }
    rows
}
