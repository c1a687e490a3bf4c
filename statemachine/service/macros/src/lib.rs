//! The attribute `#[service]`, which turns an `impl` block into a service. The crate `service` documents its meaning;
//! this crate only generates the code.

mod arguments;
mod calls;
mod methods;
mod node_calls;
mod privacy;
mod routes;
mod setup;
mod tables;
mod web;

use proc_macro::TokenStream;
use proc_macro2::TokenStream as Tokens;
use quote::{format_ident, quote};
use syn::{Ident, ItemImpl, Result, Type, parse_macro_input};

use crate::{
    arguments::Arguments,
    methods::{Kind, Method, methods},
};

/// Turns an `impl` block into a service. The crate `service` documents the arguments and the methods' attributes.
#[proc_macro_attribute]
pub fn service(arguments: TokenStream, item: TokenStream) -> TokenStream {
    let (arguments, mut item) = (parse_macro_input!(arguments as Arguments), parse_macro_input!(item as ItemImpl));
    match expand(&arguments, &mut item) {
        Ok(service) => quote!(#item #service).into(),
        Err(error) => {
            let error = error.into_compile_error();
            quote!(#item #error).into()
        }
    }
}

fn expand(arguments: &Arguments, item: &mut ItemImpl) -> Result<Tokens> {
    let (methods, state) = (methods(item)?, &*item.self_ty);
    let Arguments { app, schema, migrations, events, web, accounts, has_numbered_users, tables, routes, .. } =
        arguments;
    privacy::check_topics(events, &methods)?;
    let check_arguments = privacy::check_arguments(&methods, &arguments.fit_for_log)?;
    let web = web.as_ref().map(web::section).transpose()?;
    let user_ids = accounts.as_ref().map(|_| if *has_numbered_users { quote!(Numbered) } else { quote!(Named) });
    let definition = tables.as_ref().map(|folder| tables::definition(folder, user_ids.as_ref()));
    let (tables, has_steps) = definition.transpose()?.unzip();
    let table_exports = tables.is_some().then(|| tables::exports(state));
    let arm = |method| arm(method, tables.is_some());
    let mut accepted: Vec<u32> = migrations.iter().map(|(schema, _)| *schema).collect();
    accepted.sort_unstable();
    let restored = migrations.iter().map(|(schema, from)| quote!(#schema => state.read::<#from>().map(Self::from)));
    // Clients may also call the `#[topics]` query.
    let is_of = |method: &Method, kind| method.kind == kind || (method.kind, kind) == (Kind::Topics, Kind::Query);
    let of = |kind: Kind| methods.iter().filter(move |method| is_of(method, kind));
    let names = |kind| of(kind).filter(|method| !method.is_internal).map(Method::text).collect::<Vec<_>>();
    let (requests, queries) = (names(Kind::Request), names(Kind::Query));
    let known = [&requests[..], &queries].concat();
    let [request, query, timer] =
        [Kind::Request, Kind::Query, Kind::Timer].map(|kind| of(kind).map(arm).collect::<Vec<_>>());
    let [connected, disconnected] =
        [Kind::Connected, Kind::Disconnected].map(|kind| of(kind).map(plain_call).collect::<Vec<_>>());
    let (timers, ticks) = (timers(&methods), !timer.is_empty());
    let timer_methods = of(Kind::Timer).map(|method| {
        let (text, arguments) = (method.text(), method.arguments.iter().map(|(name, _)| methods::unraw(name)));
        quote!((#text, &[#(#arguments),*]))
    });
    let needs_ticks = ticks || has_steps == Some(true);
    let convert_timer = ticks.then(|| {
        quote! {
            fn convert_timer(call: &str) -> ::core::option::Option<::std::string::String> {
                ::service::__private::convert_timer::<Timer>(call)
            }
        }
    });
    let begin = setup::begin(&methods, state);
    let (configure, schedules) = (setup::configure(&methods), setup::schedules(&methods));
    let event_names = events.iter().filter_map(|event| event.segments.last().map(|last| last.ident.to_string()));
    let described = methods.iter().filter_map(described);
    let topics = names(Kind::Topics).into_iter().map(|name| quote!(interface.topics(#name);));
    let [change_account, query_account] = [(quote!(execute), quote!(refuse)), (quote!(answer), quote!(fail))]
        .map(|(call, refuse)| accounts.as_ref().map(|field| account_arm(field, &call, &refuse)));
    let account_functions = accounts.as_ref().map(|field| {
        let (schemas, types): (Vec<u32>, Vec<&Type>) = migrations.iter().map(|(schema, from)| (*schema, from)).unzip();
        quote! {
            fn decode_saved(
                schema: u32, state: ::service::Saved,
            ) -> ::core::result::Result<::service::__private::Conversion<Self>, ::std::string::String> {
                match schema {
                    #(#schemas => ::service::__private::decode_as::<#types, Self>(state),)*
                    _ => ::service::__private::decode_as::<Self, Self>(state),
                }
            }

            fn user_of(&self, caller: ::service::User) -> ::core::option::Option<::service::User> {
                self.#field.user_of(caller)
            }
        }
    });
    let [node_call, node_described] =
        [node_calls::arm, node_calls::described].map(|generate| methods.iter().filter_map(generate));
    let (routes, route_calls) = routes::expand(routes.as_deref(), &methods, state)?.unzip();
    let calls = calls::calls(&methods, state);
    let plain = quote!(
        #[allow(unused_imports)]
        use ::service::__private::Plain as _;
    );
    Ok(quote! {
        #timers
        #calls
        #route_calls
        #(impl ::service::Event for #events { const NAME: &'static str = #event_names; })*

        impl ::service::Service for #state {
            const APP: &'static str = #app;
            const VERSION: &'static str = ::core::env!("CARGO_PKG_VERSION");
            const SCHEMA: u32 = #schema;
            const MIGRATES_FROM: &'static [u32] = &[#(#accepted),*];
            const TIMERS: bool = #needs_ticks;
            const TIMER_METHODS: ::core::option::Option<&'static [(&'static str, &'static [&'static str])]> =
                ::core::option::Option::Some(&[#(#timer_methods),*]);

            #tables
            #configure
            #schedules
            #convert_timer
            #check_arguments
            #routes

            fn begin(config: &[u8]) -> ::core::result::Result<Self, ::std::string::String> {
                #plain
                ::service::__private::prepare_bytes::<Self>();
                #begin
            }

            fn request<'de, __A: ::service::__private::MapAccess<'de>>(
                &mut self, cx: &mut ::service::Context, method: &str, mut arguments: __A,
            ) -> ::core::result::Result<(), __A::Error> {
                #plain
                match method {
                    #(#request)*
                    #(#node_call)*
                    #change_account
                    _ => ::service::Service::query(self, cx, method, arguments),
                }
            }

            fn query<'de, __A: ::service::__private::MapAccess<'de>>(
                &self, cx: &mut ::service::Context, method: &str, mut arguments: __A,
            ) -> ::core::result::Result<(), __A::Error> {
                #plain
                match method {
                    #(#query)*
                    #query_account
                    _ if [#(#requests),*].contains(&method) => ::core::result::Result::Err(::service::__private::no_query(method)),
                    _ => ::core::result::Result::Err(::service::__private::no_method(method, &[#(#known),*])),
                }
            }

            fn timer<'de, __A: ::service::__private::MapAccess<'de>>(
                &mut self, cx: &mut ::service::Context, method: &str, mut arguments: __A,
            ) -> ::core::result::Result<(), __A::Error> {
                #plain
                match method {
                    #(#timer)*
                    _ => ::core::result::Result::Err(::service::__private::no_method(method, &[])),
                }
            }

            #account_functions

            fn connected(&mut self, cx: &mut ::service::Context) { #(#connected)* }

            fn disconnected(&mut self, cx: &mut ::service::Context) { #(#disconnected)* }

            fn restored(schema: u32, state: ::service::Saved) -> ::core::result::Result<Self, ::std::string::String> {
                match schema {
                    #(#restored,)*
                    _ => state.read::<Self>(),
                }
            }

            fn describe(interface: &mut ::service::Interface) {
                #plain
                #(#described)*
                #(#topics)*
                #(#node_described)*
                #(interface.event::<#events>();)*
            }
        }

        ::service::__private::export!(::service::Hosted<#state>, piped);
        #table_exports
        #web
    })
}

/// Generates the match arm that deserialises a method's arguments, calls the method, and handles its result.
fn arm(method: &Method, has_tables: bool) -> Tokens {
    let (text, name, cx) = (method.text(), &method.name, method.context());
    let (names, types): (Vec<_>, Vec<_>) = method.arguments.iter().map(|(name, kind)| (name, kind)).unzip();
    // `#[serde(default)]` lets callers omit `Option` arguments even when they pass the arguments as an array.
    let defaults = types.iter().map(|kind| methods::is(kind, "Option").then(|| quote!(#[serde(default)])));
    let values: Vec<_> = (0..names.len()).map(|i| format_ident!("value_{i}")).collect();
    let call = quote!(self.#name(#cx #(#values),*));
    let refuse = if method.kind == Kind::Request { quote!(refuse) } else { quote!(fail) };
    let answer =
        method.takes_answer.then(|| quote!(let answer = ::service::Answer::read(cx.fetched().unwrap_or_default());));
    // A query that can't read the state's fields depends only on the SQL tables that it reads.
    let uses_self = method.uses_self;
    let follow = (has_tables && matches!(method.kind, Kind::Query | Kind::Topics)).then(|| {
        quote! {
            let _read_only = ::service::sql::ReadOnly::begin();
            if !#uses_self || ::core::mem::size_of::<Self>() == 0 { ::service::sql::follow_tables(); }
        }
    });
    // Without fields and tables, a permission depends only on its user and the time, so other writes don't delay events.
    let follow = follow
        .or_else(|| (method.kind == Kind::Topics && !uses_self).then(|| quote!(::service::depends_on("$topics");)));
    let answered = match method.kind {
        // A timer has no caller, so its result is discarded. An error rolls back the timer's changes.
        Kind::Timer => quote! {
            #answer
            if let ::core::result::Result::Err(error) = ::service::__private::Returned(#call).result() {
                cx.refuse(&error);
            }
        },
        _ => quote! {
            match ::service::__private::Returned(#call).result() {
                ::core::result::Result::Ok(value) => cx.reply(&value),
                ::core::result::Result::Err(error) => cx.#refuse(&error),
            }
        },
    };
    let guard = method.is_internal.then(|| quote!(if cx.is_from_handler()));
    quote! {
        #text #guard => {
            #[derive(::service::__private::serde::Deserialize)]
            #[serde(crate = "::service::__private::serde", deny_unknown_fields, expecting = "an object with the arguments")]
            struct __Arguments { #(#defaults #names: #types),* }
            let __Arguments { #(#names: #values),* } = arguments.next_value()?;
            #follow
            #answered
            ::core::result::Result::Ok(())
        }
    }
}

/// Generates the match arm for calls from the browser library `accounts.js`. The name `$account` can't clash with a
/// method, as it isn't a Rust identifier.
fn account_arm(field: &Ident, call: &Tokens, refuse: &Tokens) -> Tokens {
    quote! {
        "$account" => {
            match self.#field.#call(cx, arguments.next_value()?) {
                ::core::result::Result::Ok(value) => cx.reply(&value),
                ::core::result::Result::Err(error) => cx.#refuse(&error),
            }
            ::core::result::Result::Ok(())
        }
    }
}

fn plain_call(method: &Method) -> Tokens {
    let (name, cx) = (&method.name, method.context());
    quote!(self.#name(#cx);)
}

/// Generates the enum `Timer`, with a variant for each `#[timer]` method, to be passed to `Context::after`.
fn timers(methods: &[Method]) -> Option<Tokens> {
    let timers: Vec<_> = methods.iter().filter(|method| method.kind == Kind::Timer).collect();
    let variants = timers.iter().map(|method| {
        let (variant, text) = (format_ident!("{}", camel(&method.text())), method.text());
        let (names, types): (Vec<_>, Vec<_>) = method.arguments.iter().map(|(name, kind)| (name, kind)).unzip();
        let (doc, docs) = (&method.doc, names.iter().map(|name| format!("The argument `{name}`.")));
        quote!(#[doc = #doc] #[serde(rename = #text)] #variant { #(#[doc = #docs] #names: #types),* })
    });
    (!timers.is_empty()).then(|| {
        quote! {
            /// A timer, which [`Context::after`](::service::Context::after) calls later.
            #[derive(::service::__private::serde::Serialize, ::service::__private::serde::Deserialize)]
            #[serde(crate = "::service::__private::serde")]
            #[allow(dead_code)]
            pub enum Timer { #(#variants),* }

            impl ::service::Later for Timer {}
        }
    })
}

fn camel(name: &str) -> String {
    let capital =
        |part: &str| part.chars().take(1).flat_map(char::to_uppercase).chain(part.chars().skip(1)).collect::<String>();
    name.split('_').map(capital).collect()
}

/// Generates the code that adds a request or query to the service's `Interface`. None for other kinds of methods.
fn described(method: &Method) -> Option<Tokens> {
    let (text, doc) = (method.text(), &method.doc);
    let kind = match method.kind {
        _ if method.is_internal => return None,
        Kind::Request => "request",
        Kind::Query | Kind::Topics => "query",
        _ => return None,
    };
    let arguments = method.arguments.iter().map(|(name, kind)| {
        let (name, required) = (methods::unraw(name), !methods::is(kind, "Option"));
        quote!(.argument::<#kind>(#name, #required))
    });
    let returns = &method.returns;
    Some(
        quote!(::service::__private::Returned::<#returns>::describe(interface.method(#kind, #text, #doc) #(#arguments)*);),
    )
}
