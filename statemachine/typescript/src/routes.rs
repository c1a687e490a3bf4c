//! The native side of `runtime/routes.js`: converts requests and responses, and answers what a handler awaits.
//!
//! A handler's calls are lazy, like futures in Rust: each is a [`Question`], which is queued when it is awaited. Questions
//! are answered one at a time, whenever the handler has no job left. So a query never runs amid the handler's jobs, and
//! each run of the handler takes its steps in the same order.

use std::{cell::RefCell, collections::VecDeque, rc::Rc};

use service::{
    HttpRequest, Response,
    http::{Run, form, hash_token, wire::ResponseHead},
};
use statemachine::abi;

use crate::{
    binding::{Arguments, add_functions},
    call::{self, Phase},
    decode,
    definition::{self, Function, Role},
    encode,
    js::{Kind, Result, Thrown, Value},
    runtime,
    script::Script,
    types::Path,
};

enum Question {
    /// A query, with its call in JSON.
    Query(&'static Function, String),
    /// A request, with its call in MessagePack.
    Request(&'static Function, Vec<u8>),
    /// A password to hash, or to check against a hash.
    Password(String, Option<String>),
}

/// The handler that is running.
struct Handler {
    run: Rc<Run>,
    /// The questions by their numbers. None once a question is awaited.
    asked: Vec<Option<Question>>,
    /// The awaited questions, each with the functions that take its result and its refusal.
    awaited: VecDeque<(Question, [Value; 2])>,
}

thread_local! {
    static HANDLER: RefCell<Option<Handler>> = const { RefCell::new(None) };
}

pub(crate) fn install(native: &Value) {
    add_functions(
        native,
        &[
            (c"askMethod", ask_method),
            (c"askPassword", |arguments| {
                let hash = (arguments.all.len() > 1).then(|| arguments.text(1)).transpose()?;
                ask(Question::Password(arguments.text(0)?.into(), hash.map(Into::into)))
            }),
            (c"awaitAnswer", await_answer),
            (c"setScope", |arguments| {
                let scope = arguments.text(0)?;
                with_handler(|handler| handler.run.set_scope(&scope).unwrap_or_else(|why| abi::trap(why)))?;
                Ok(Value::UNDEFINED)
            }),
            (c"newToken", |_| {
                let (token, hash) = with_handler(|handler| handler.run.new_token())?;
                Ok(Value::array(vec![token.as_str().into(), hash.as_str().into()]))
            }),
            (c"hashToken", |arguments| Ok(hash_token(&arguments.text(0)?).as_str().into())),
            (c"address", |_| with_handler(|handler| handler.run.address().into())),
            (c"parseMultipart", parse_multipart),
        ],
    );
}

/// Whether a handler's own code is running, and not a method that it has called.
pub(crate) fn is_in_handler() -> bool {
    HANDLER.with_borrow(Option::is_some)
}

fn with_handler<T>(run: impl FnOnce(&mut Handler) -> T) -> Result<T> {
    let result = HANDLER.with_borrow_mut(|handler| handler.as_mut().map(run));
    result.ok_or_else(|| Thrown::type_error("only a route's handler can do this, and no method"))
}

/// Implements `askMethod(name, args)`.
fn ask_method(arguments: &Arguments<'_>) -> Result<Value> {
    with_handler(|_| ())?; // During the build, there is no definition yet.
    let function = definition::get().find(&arguments.text(0)?, &[Role::Request, Role::Query]);
    let function = function.ok_or_else(|| Thrown::type_error("the method must be among the `methods` of `routes`"))?;
    let (Function { name, arguments: kind, .. }, given) = (function, arguments.get(1));
    ask(match function.role {
        Role::Query => Question::Query(function, format!("{{\"{name}\":{}}}", encode::to_json(kind, given, name)?)),
        _ => Question::Request(function, encode::to_packed_call(kind, given, name)?),
    })
}

/// Returns the number of `question`, for `awaitAnswer`.
fn ask(question: Question) -> Result<Value> {
    with_handler(|handler| {
        handler.asked.push(Some(question));
        ((handler.asked.len() - 1) as f64).into()
    })
}

/// Implements `awaitAnswer(number, resolve, refuse)`.
fn await_answer(arguments: &Arguments<'_>) -> Result<Value> {
    let (number, settlers) = (arguments.number(0)? as usize, [1, 2].map(|at| arguments.get(at).clone()));
    with_handler(|handler| {
        let question = handler.asked.get_mut(number).and_then(Option::take);
        handler.awaited.extend(question.map(|question| (question, settlers)));
        Value::UNDEFINED
    })
}

/// Calls `begin`, which starts the handler, and answers its questions. Returns the handler's result, or undefined if it
/// still waits. A breach of the rules for handlers traps, so that no handler can hide it from its author.
pub(crate) fn drive(script: &Script, run: &Rc<Run>, begin: impl FnOnce() -> Result<Value>) -> Result<Value> {
    HANDLER.set(Some(Handler { run: run.clone(), asked: Vec::new(), awaited: VecDeque::new() }));
    let result = begin()?;
    loop {
        runtime::run_jobs().map_err(Thrown::new)?;
        // A query runs without the handler, so that it can ask nothing.
        let mut handler = HANDLER.take().expect("the handler is running");
        let Some((question, settlers)) = handler.awaited.pop_front() else {
            return Ok(if runtime::is_pending(&result) { Value::UNDEFINED } else { handler.after_all_awaited(result) });
        };
        // The other call may be the check that should prevent the request.
        let is_request = |question: &Question| matches!(question, Question::Request(..));
        if handler.awaited.iter().any(|(other, _)| is_request(other) || is_request(&question)) {
            abi::trap("the handler awaits its request together with another call: await each check before the request");
        }
        let answer = handler.answer(script, question).unwrap_or_else(|why| abi::trap(&why));
        HANDLER.set(Some(handler));
        call::begin(Phase::Query, run.time_us());
        if let Some((is_refused, value)) = answer {
            settlers[usize::from(is_refused)].call(&[value])?;
        }
    }
}

impl Handler {
    /// Returns whether `question` is refused, and its result or refusal. None if the handler must wait.
    fn answer(&self, script: &Script, question: Question) -> std::result::Result<Option<(bool, Value)>, String> {
        let (function, reply) = match question {
            Question::Query(function, call) => (function, self.run.query(script, call)?),
            Question::Request(function, call) => {
                (function, self.after_all_awaited(self.run.request(&function.name, &call)?))
            }
            Question::Password(password, hash) => {
                return Ok(self.run.hash(&password, hash.as_deref()).map(|result| match hash {
                    Some(_) => (false, result.is_some().into()),
                    None => (false, result.as_deref().into()),
                }));
            }
        };
        let Some(reply) = reply else { return Ok(None) };
        let (outcome, json) = reply.strip_suffix('}').and_then(|reply| reply.split_once(':')).unwrap_or_default();
        let is_refused = outcome != r#"{"ok""#;
        let kind = if is_refused { &function.fails } else { &function.returns };
        Ok(Some((is_refused, decode::from_json(kind, json, Path::Root(&function.name))?)))
    }

    /// Returns `result`, or traps if the handler has forgotten an `await`. A promise is truthy, so
    /// `if (!cx.checkPassword(…))` would admit everybody.
    fn after_all_awaited<T>(&self, result: T) -> T {
        let name = match self.asked.iter().flatten().next() {
            None => return result,
            Some(Question::Query(function, _) | Question::Request(function, ..)) => format!("call({})", function.name),
            Some(Question::Password(_, Some(_))) => "checkPassword()".to_owned(),
            Some(Question::Password(_, None)) => "hashPassword()".to_owned(),
        };
        abi::trap(&format!("the handler hasn't awaited cx.{name}: add `await`"))
    }
}

/// Returns `[verb, url, headers, body]`. The headers are lines, which the script parses only if it reads them.
pub(crate) fn request(request: &HttpRequest) -> Value {
    let lines: String = request.headers().flat_map(|(name, value)| ["\n", name, ":", value]).skip(1).collect();
    let body = Some(request.body()).filter(|body| !body.is_empty());
    Value::array(vec![request.verb().into(), request.url().as_str().into(), lines.as_str().into(), body.into()])
}

/// Converts `[status, headers, body]`. The headers are lines, and the body is a string, bytes or null.
pub(crate) fn response(given: &Value) -> Result<Response> {
    let [status, lines, body] = &given.elements()?[..] else { return Err(Thrown::type_error("no response")) };
    let lines = lines.to_text()?;
    let headers = lines.split('\n').filter_map(|line| line.split_once(':'));
    let head = ResponseHead {
        status: status.as_number().unwrap_or_default() as u16,
        headers: headers.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
        ..ResponseHead::default()
    };
    let body = match body.kind() {
        Kind::String => body.to_text()?.into_owned().into_bytes(),
        _ => body.as_bytes().unwrap_or_default(),
    };
    Ok(Response::of(head, body))
}

/// Implements `parseMultipart(contentType, body)`. Returns `[name, fileName, type, bytes]` for each part.
fn parse_multipart(arguments: &Arguments<'_>) -> Result<Value> {
    let body = arguments.bytes(1)?;
    let part = |form::Part { name, file_name, media_type, content }| {
        let (file_name, media_type) = (file_name.as_deref().into(), media_type.as_deref().into());
        Value::array(vec![name.as_str().into(), file_name, media_type, body[content].into()])
    };
    Ok(Value::array(
        form::parts(&arguments.text(0)?, &body).map_err(Thrown::type_error)?.into_iter().map(part).collect(),
    ))
}
