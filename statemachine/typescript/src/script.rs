//! Implements [`Service`] for the script. This is the equivalent of the code that `#[service]` generates in Rust.

use std::{cell::RefCell, collections::BTreeMap, rc::Rc};

use serde::{Deserialize, Serialize, Serializer, de::MapAccess};
use serde_json::value::RawValue;
use service::{
    __private::{Conversion, Schedule, no_method, no_query, prepare_bytes},
    Accounts, Context, HttpRequest, Interface, Profile, Response, Saved, Service, Source, User, Webhook,
    http::{Run, wire},
    sql,
};
use statemachine::abi;

use crate::{
    call::{self, Phase},
    context,
    decode::{self, Decoder},
    definition::{self, Function, Role, TimerMethods},
    effects,
    encode::{self, Typed},
    faults,
    js::{self, Thrown, Value},
    lacks, routes, runtime, statement,
    types::{Path, Type},
    workflows,
};

/// The only user who may query `$variables`, which lists the variables that calls have changed. Only operators can act
/// as this user. The `operator:long:` prefix grants extra fuel in proportion to the module's memory.
const OPERATOR: &str = "operator:long:variables";
const TIMERS: &[Role] = &[Role::Timer, Role::Answer];

/// The service's persistent state, apart from its tables. The script's variables aren't included.
#[derive(Serialize, Deserialize)]
pub(crate) struct Script {
    /// The accounts are in the tables. A stored state of an earlier module may have them in this field instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    accounts: Option<RefCell<Accounts>>,
}

#[derive(Deserialize)]
struct WebhookArguments {
    webhook: Webhook,
}

#[derive(Deserialize)]
struct LoginArguments {
    profile: Profile,
}

/// A function's result or refusal, for serialization. Traps if the value doesn't match the declared type.
struct Returned<'a>(&'a Function, Typed<'a>);

impl Serialize for Returned<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self(Function { place, name, .. }, typed) = self;
        typed.serialize(serializer).map_err(|error| abi::trap(&format!("{place}: in {name}, {error}")))
    }
}

impl Script {
    /// Calls `function` with `cx` and `arguments`. Returns its result, or the `error` of a thrown `Refusal`. Any other
    /// exception traps.
    fn invoke(&self, cx: &mut Context<'_>, function: &Function, arguments: [Value; 2]) -> Result<Value, Value> {
        let [first, second] = arguments;
        self.invoke_by(cx, function, || function.run.call(&[definition::get().context.clone(), first, second]))
    }

    /// Like [`Self::invoke`], but `call` calls the function.
    fn invoke_by(
        &self,
        cx: &mut Context<'_>,
        function: &Function,
        call: impl FnOnce() -> js::Result<Value>,
    ) -> Result<Value, Value> {
        let definition = definition::get();
        let result = call::lend(cx, self.accounts.as_ref(), || {
            let result = run_to_end(call)?;
            lacks::log_delayed();
            Ok(result)
        });
        workflows::take_stretches();
        if let Some(fault) = workflows::take_look_up_fault() {
            abi::trap(&fault);
        }
        result.map_err(|thrown: Thrown| {
            let exception = thrown.take();
            let error = exception.is_instance_of(&definition.refusal).then(|| exception.get("error").ok()).flatten();
            error.unwrap_or_else(|| abi::trap(&faults::describe_at(&exception, Some(&function.place))))
        })
    }

    /// Calls `function` for a log entry, and replies with its result. A thrown `Refusal` rolls the call back.
    fn execute(&self, cx: &mut Context<'_>, function: &Function, arguments: [Value; 2]) {
        call::begin(Phase::Entry, cx.time_us());
        match (function.role, self.invoke(cx, function, arguments)) {
            (Role::Request | Role::LoggedIn, Ok(value)) => {
                cx.reply(&Returned(function, Typed::new(&function.returns, &value, "result")));
            }
            (Role::Webhook | Role::UnsignedWebhook, Ok(value)) => match context::webhook_response(&value) {
                Ok(response) => cx.answer_webhook(response),
                Err(thrown) => abi::trap(&faults::describe_at(&thrown.take(), Some(&function.place))),
            },
            (_, Ok(_)) => {}
            (_, Err(error)) => {
                let error = Returned(function, Typed::new(&function.fails, &error, "refusal"));
                cx.refuse_with_check(&error, effects::is_unchanged);
            }
        }
        effects::end_watch();
        runtime::collect();
    }

    fn answer(&self, cx: &mut Context<'_>, function: &Function, arguments: Value) {
        call::begin(Phase::Query, cx.time_us());
        sql::follow_tables();
        match self.invoke(cx, function, [arguments, Value::UNDEFINED]) {
            Ok(value) => cx.reply(&Returned(function, Typed::new(&function.returns, &value, "result"))),
            Err(error) => cx.fail(&Returned(function, Typed::new(&function.fails, &error, "refusal"))),
        }
    }

    fn notify(&self, cx: &mut Context<'_>, role: Role) {
        if let Some(function) = definition::get().functions.iter().find(|function| function.role == role) {
            self.execute(cx, function, [Value::UNDEFINED; 2]);
        }
    }
}

/// Runs `call` and drains the job queue. Throws if the script has built an SQL write statement but never executed it.
fn run_to_end(call: impl FnOnce() -> js::Result<Value>) -> js::Result<Value> {
    match (runtime::settle(call().and_then(start_thenable)), statement::take_forgotten()) {
        (Ok(_), Some(text)) => Err(Thrown::type_error(format!("sql`{text}` has never run: add .run()"))),
        (result, _) => result,
    }
}

/// Converts a thenable to a promise. For example, a Drizzle query is a thenable that executes only when awaited.
fn start_thenable(result: Value) -> js::Result<Value> {
    let is_thenable =
        result.is_ordinary_object() && result.get("then").map_err(Thrown::take).is_ok_and(|then| then.is_function());
    if is_thenable { runtime::call_hook("toPromise", &[result]) } else { Ok(result) }
}

fn read_arguments<'de, A: MapAccess<'de>>(function: &Function, mut arguments: A) -> Result<Value, A::Error> {
    arguments.next_value_seed(Decoder::of_arguments(&function.arguments, &function.name))
}

impl Service for Script {
    // The module's description and interface come from `definition`.
    const APP: &'static str = "script";
    const VERSION: &'static str = env!("CARGO_PKG_VERSION");
    const SCHEMA: u32 = 1;
    const MIGRATES_FROM: &'static [u32] = &[];
    const TIMERS: bool = true;
    const TABLES: Option<fn() -> sql::Definition> =
        Some(|| definition::get().tables.definition(definition::get().accounts));

    fn describe(_: &mut Interface) {}

    fn client_interface() -> String {
        definition::interface().to_owned()
    }

    fn route_settings() -> Option<wire::RouteSettings> {
        definition::get().routes.clone()
    }

    fn timer_methods() -> Option<TimerMethods> {
        Some(definition::get().timers)
    }

    fn schedules() -> Vec<(&'static str, Schedule)> {
        definition::get().schedules.clone()
    }

    fn begin(config: &[u8]) -> Result<Self, String> {
        let accounts = definition::get().accounts.map(|_| RefCell::default());
        let config = str::from_utf8(config).map_err(|_| "the configuration isn't UTF-8")?;
        prepare_bytes::<Self>();
        call::begin(Phase::Init, 0);
        let begun = run_to_end(|| runtime::call_hook("begin", &[config.into()]));
        let begun = begun.and_then(|_| runtime::call_hook("recordVariables", &[]));
        begun.map_err(|thrown| faults::describe(&thrown.take()))?;
        runtime::fix_heap();
        runtime::renew_arenas();
        Ok(Self { accounts })
    }

    fn restored(_: u32, state: Saved) -> Result<Self, String> {
        let Self { accounts } = state.read()?;
        Ok(Self { accounts: definition::get().accounts.map(|_| accounts.unwrap_or_default()) })
    }

    fn decode_saved(schema: u32, state: Saved) -> Result<Conversion<Self>, String> {
        let script = Self::restored(schema, state)?;
        Ok(Box::new(|| Ok(script)))
    }

    fn request<'de, A: MapAccess<'de>>(
        &mut self,
        cx: &mut Context<'_>,
        method: &str,
        mut arguments: A,
    ) -> Result<(), A::Error> {
        let roles = [Role::Request, Role::Webhook, Role::UnsignedWebhook, Role::LoggedIn];
        let Some(function) = definition::get().find_for(cx, method, &roles) else {
            let Some(accounts) = self.accounts.as_mut().filter(|_| method == "$account") else {
                // This is a query sent as a request. Its memory changes aren't discarded, so collect its garbage.
                return self.query(cx, method, arguments).map(|()| runtime::collect());
            };
            match accounts.get_mut().execute(cx, arguments.next_value()?) {
                Ok(value) => cx.reply(&value),
                Err(error) => cx.refuse(&error),
            }
            return Ok(());
        };
        let argument = match function.role {
            Role::Request => {
                effects::watch();
                Some(read_arguments(function, arguments).inspect_err(|_| effects::end_watch())?)
            }
            Role::LoggedIn => {
                let LoginArguments { profile } = arguments.next_value()?;
                cx.admit_profile(self, profile).map(context::profile)
            }
            role => {
                let WebhookArguments { webhook } = arguments.next_value()?;
                cx.admit_webhook(method, role == Role::UnsignedWebhook, webhook).as_ref().map(context::webhook)
            }
        };
        if let Some(argument) = argument {
            self.execute(cx, function, [argument, Value::UNDEFINED]);
        }
        Ok(())
    }

    fn query<'de, A: MapAccess<'de>>(
        &self,
        cx: &mut Context<'_>,
        method: &str,
        mut arguments: A,
    ) -> Result<(), A::Error> {
        let definition = definition::get();
        match (definition.find_for(cx, method, &[Role::Query]), &self.accounts) {
            (Some(function), _) => self.answer(cx, function, read_arguments(function, arguments)?),
            (_, Some(accounts)) if method == "$account" => {
                match accounts.borrow().answer(cx, arguments.next_value()?) {
                    Ok(value) => cx.reply(&value),
                    Err(error) => cx.fail(&error),
                }
            }
            _ if method == "$variables" && cx.user().is_some_and(|user| user.as_str() == OPERATOR) => {
                arguments.next_value::<serde::de::IgnoredAny>()?;
                match runtime::call_hook("changedVariables", &[]) {
                    Ok(names) => cx.reply(&Typed::new(&Type::Json, &names, "variables")),
                    Err(thrown) => cx.fail(&faults::describe(&thrown.take())),
                }
                // Exempt the hook's retained objects from garbage collection, so that later requests don't pay fuel for
                // them.
                runtime::fix_heap();
            }
            _ if definition.find_for(cx, method, &[Role::Request]).is_some() => return Err(no_query(method)),
            _ => {
                let methods = definition.functions.iter().filter(|known| !known.is_internal);
                let methods = methods.filter(|known| matches!(known.role, Role::Request | Role::Query));
                return Err(no_method(
                    method,
                    &methods.map(|known| known.name.as_str()).filter(|name| !name.starts_with('$')).collect::<Vec<_>>(),
                ));
            }
        }
        Ok(())
    }

    fn route(&self, cx: &mut Context<'_>, run: &Rc<Run>, request: HttpRequest) -> Option<Response> {
        let Some(function) = definition::get().find(wire::METHOD, &[Role::Routes]) else {
            return Some(Response::from("the service has no routes").with_status(404));
        };
        call::begin(Phase::Query, run.time_us());
        let begin = || function.run.call(&[Value::UNDEFINED, routes::request(&request)]);
        let response = match self.invoke_by(cx, function, || routes::drive(self, run, begin)) {
            Ok(response) if response.is_nullish() => return None,
            result => result.and_then(|response| routes::response(&response).map_err(Thrown::take)),
        };
        Some(response.unwrap_or_else(|error| abi::trap(&faults::describe_at(&error, Some(&function.place)))))
    }

    fn timer<'de, A: MapAccess<'de>>(
        &mut self,
        cx: &mut Context<'_>,
        method: &str,
        mut arguments: A,
    ) -> Result<(), A::Error> {
        let function = definition::get().find(method, TIMERS).ok_or_else(|| no_method(method, &[]))?;
        let arguments = arguments.next_value_seed(Decoder::of_timer(&function.arguments, &function.name))?;
        let answer = if function.role == Role::Answer { context::answer(cx) } else { Value::UNDEFINED };
        self.execute(cx, function, [arguments, answer]);
        Ok(())
    }

    fn convert_timer(call: &str) -> Option<String> {
        let (method, arguments) = serde_json::from_str::<BTreeMap<String, &RawValue>>(call).ok()?.pop_first()?;
        let kind = &definition::get().find(&method, TIMERS)?.arguments;
        let arguments = decode::from_json(kind, arguments.get(), Path::Root(&method)).ok()?;
        Some(format!("{{\"{method}\":{}}}", encode::to_json(kind, &arguments, &method).map_err(Thrown::take).ok()?))
    }

    fn user_of(&self, caller: User) -> Option<User> {
        match &self.accounts {
            Some(accounts) => accounts.borrow().user_of(caller),
            None => (caller.source() != Source::Login).then_some(caller),
        }
    }

    fn connected(&mut self, cx: &mut Context<'_>) {
        self.notify(cx, Role::Connected);
    }

    fn disconnected(&mut self, cx: &mut Context<'_>) {
        self.notify(cx, Role::Disconnected);
    }
}
