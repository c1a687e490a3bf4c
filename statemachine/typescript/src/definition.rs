//! The service definition that the script has declared by calling `service()`.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    time::Duration,
};

use serde::Deserialize;
use serde_json::{Value as Json, json};
use service::{
    __private::Schedule,
    __private::{NO_TOPICS, passwords},
    Context,
    http::wire::RouteSettings,
    sql::UserIds,
};

use crate::{
    binding::{Arguments, add_functions},
    js::{Result, Thrown, Value},
    tables::Tables,
    types::Type,
};

pub(crate) type TimerMethods = &'static [(&'static str, &'static [&'static str])];

/// A service, as `runtime/service.js` passes it.
struct Declared {
    settings: Settings,
    functions: Vec<Function>,
    context: Value,
    refusal: Value,
}

#[derive(Deserialize)]
struct Settings {
    app: String,
    version: String,
    web: Option<String>,
    accounts: Option<UserIds>,
    routes: Option<RouteSettings>,
    /// Describes the methods of the routes, in the form of `interface`.
    route_methods: Json,
    #[serde(default)]
    fit_for_log: Vec<String>,
    schedules: Vec<(String, DeclaredSchedule)>,
    /// The service's interface description, which `rsm_interface` returns after the tables are added.
    interface: Json,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum DeclaredSchedule {
    At(String),
    EveryMs(f64),
}

/// The final definition of the service, fixed at the end of the build.
pub(crate) struct Definition {
    pub(crate) functions: Vec<Function>,
    /// The object `cx`.
    pub(crate) context: Value,
    /// The class `Refusal`.
    pub(crate) refusal: Value,
    pub(crate) accounts: Option<UserIds>,
    pub(crate) routes: Option<RouteSettings>,
    pub(crate) timers: TimerMethods,
    pub(crate) schedules: Vec<(&'static str, Schedule)>,
    pub(crate) tables: Tables,
    description: String,
    interface: String,
}

/// A function of the script that the engine calls.
pub(crate) struct Function {
    pub(crate) name: String,
    pub(crate) role: Role,
    /// Whether only the handler of the routes can call the function.
    pub(crate) is_internal: bool,
    /// File and line of the declaration.
    pub(crate) place: String,
    pub(crate) arguments: Rc<Type>,
    pub(crate) returns: Rc<Type>,
    pub(crate) fails: Rc<Type>,
    pub(crate) run: Value,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Role {
    Request,
    Query,
    Timer,
    Answer,
    Webhook,
    UnsignedWebhook,
    Routes,
    LoggedIn,
    Connected,
    Disconnected,
}

thread_local! {
    static DECLARED: RefCell<Option<Declared>> = const { RefCell::new(None) };
    static DEFINITION: Cell<Option<&'static Definition>> = const { Cell::new(None) };
}

pub(crate) fn install(native: &Value) {
    add_functions(native, &[(c"declare", declare)]);
}

/// Implements `declare(settingsJson, functions, cx, Refusal)`, which `service()` calls.
fn declare(arguments: &Arguments<'_>) -> Result<Value> {
    let invalid = |error: serde_json::Error| Thrown::type_error(format!("the service is invalid: {error}"));
    let function = |function: &Value| {
        let text = |name| Ok(function.get(name)?.to_text()?.into_owned());
        let kind = |name| Type::of(&function.get(name)?);
        Ok(Function {
            name: text("name")?,
            role: serde_json::from_value(text("role")?.into()).map_err(invalid)?,
            is_internal: function.get("isInternal")?.is_true(),
            place: text("place")?,
            arguments: kind("args")?,
            returns: kind("returns")?,
            fails: kind("refusal")?,
            run: function.get("run")?,
        })
    };
    DECLARED.set(Some(Declared {
        settings: serde_json::from_str(&arguments.text(0)?).map_err(invalid)?,
        functions: arguments.get(1).elements()?.iter().map(function).collect::<Result<_>>()?,
        context: arguments.get(2).clone(),
        refusal: arguments.get(3).clone(),
    }));
    Ok(Value::UNDEFINED)
}

/// Installs the declared service as the module's [`Definition`]. Returns `{app, version, web}` for the build tool.
pub(crate) fn finish(tables: Tables) -> std::result::Result<Json, String> {
    let declared = DECLARED.take().ok_or("the script declares no service: call service({ app, methods })")?;
    let Declared { settings, functions, context, refusal } = declared;
    let Settings { app, version, web, accounts, routes, route_methods, fit_for_log, schedules, mut interface } =
        settings;
    let schedules = schedules.into_iter().map(check_schedule).collect::<std::result::Result<_, _>>()?;
    check_arguments(&interface, &["request"], &fit_for_log)?;
    // A handler's queries are logged with its request.
    check_arguments(&route_methods, &["request", "query"], &fit_for_log)?;
    if interface["topics"].is_null() {
        interface["topics"] = NO_TOPICS.into();
    }
    if let Some(routes) = &routes {
        routes.check()?;
        interface["http"] = json!(routes);
    }
    interface["admission"] = true.into();
    interface["uses_visitors"] = (accounts.is_some() || crate::loader::READS_VISITOR.get()).into();
    let tables = tables.without_fragments();
    interface["tables"] = json!({ "migrations": tables.migration_names() });
    let timers = timer_methods(&functions);
    let timer_words = if timers.is_empty() && !tables.has_steps() { "" } else { " timers=1" };
    let has_workflows = functions.iter().any(|function| function.name == "$runs");
    let workflows = if has_workflows { " workflows=1" } else { "" };
    let built_with = format!("sdk={} typescript={}", statemachine::SDK_VERSION, env!("CARGO_PKG_VERSION"));
    let description = format!(
        "app={app} version={version} schema=1 accepts_from=1{timer_words} users=1 sessionless=1{workflows} {built_with}"
    );
    let interface = interface.to_string();
    let definition =
        Definition { functions, context, refusal, accounts, routes, timers, schedules, tables, description, interface };
    DEFINITION.set(Some(Box::leak(Box::new(definition))));
    Ok(json!({ "app": app, "version": version, "web": web }))
}

/// Checks that no method of the `interface` takes a password, if its kind is among the `logged`.
fn check_arguments(interface: &Json, logged: &[&str], fit_for_log: &[String]) -> std::result::Result<(), String> {
    let fit_for_log: Vec<&str> = fit_for_log.iter().map(String::as_str).collect();
    let types = interface["$defs"].as_object().ok_or("the interface has no types")?;
    let is_logged = |method: &&Json| logged.iter().any(|kind| method["kind"] == *kind);
    for request in interface["methods"].as_array().into_iter().flatten().filter(is_logged) {
        for argument in request["arguments"].as_array().into_iter().flatten() {
            let [method, name] = [request, argument].map(|named| named["name"].as_str().unwrap_or_default());
            passwords::check_argument(method, name, &argument["schema"], types, &fit_for_log)?;
        }
    }
    Ok(())
}

fn check_schedule(
    (method, declared): (String, DeclaredSchedule),
) -> std::result::Result<(&'static str, Schedule), String> {
    let schedule = match declared {
        DeclaredSchedule::At(text) => Schedule::At(text),
        DeclaredSchedule::EveryMs(period) => Schedule::Every(Duration::from_micros((period * 1_000.0) as u64)),
    };
    schedule.check(&method)?;
    Ok((method.leak(), schedule))
}

fn timer_methods(functions: &[Function]) -> TimerMethods {
    let leak = |name: &String| &*name.clone().leak();
    let timers = functions.iter().filter(|function| matches!(function.role, Role::Timer | Role::Answer));
    let methods = timers.map(|timer| {
        let fields = if let Type::Object(object) = &*timer.arguments { &object.fields[..] } else { &[] };
        (leak(&timer.name), &*fields.iter().map(|field| leak(&field.name)).collect::<Vec<_>>().leak())
    });
    methods.collect::<Vec<_>>().leak()
}

pub(crate) fn get() -> &'static Definition {
    DEFINITION.get().expect("this is the bare engine: `replicator module build` makes a module of a script")
}

pub(crate) fn description() -> &'static str {
    let bare = concat!("app=typescript-engine version=", env!("CARGO_PKG_VERSION"), " schema=1 accepts_from=1");
    DEFINITION.get().map_or(bare, |definition| &definition.description)
}

pub(crate) fn interface() -> &'static str {
    DEFINITION.get().map_or("", |definition| &definition.interface)
}

impl Definition {
    pub(crate) fn find(&self, name: &str, roles: &[Role]) -> Option<&Function> {
        self.functions.iter().find(|function| function.name == name && roles.contains(&function.role))
    }

    /// Like [`Self::find`], but only if the caller of `cx` may call the function.
    pub(crate) fn find_for(&self, cx: &Context<'_>, name: &str, roles: &[Role]) -> Option<&Function> {
        self.find(name, roles).filter(|function| !function.is_internal || cx.is_from_handler())
    }
}
