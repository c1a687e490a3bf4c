//! Generates what a new instance of a service runs before any call: `#[init]`, `#[configure]`, and the schedules of timers.

use proc_macro2::TokenStream as Tokens;
use quote::{quote, quote_spanned};
use syn::{Attribute, Error, Meta, MetaNameValue, Result, Type, spanned::Spanned as _};

use crate::methods::{Kind, Method};

/// Generates the code that creates the initial state.
pub(crate) fn begin(methods: &[Method], state: &Type) -> Tokens {
    let init = methods.iter().find(|method| method.kind == Kind::Init);
    let configuration = init.and_then(configuration);
    let is_taken = configuration.is_some() || methods.iter().any(|method| method.kind == Kind::Configure);
    let checked = (!is_taken).then(|| quote!(::service::__private::without_configuration(config)?;));
    let Some(Method { name, .. }) = init else {
        return quote! {
            let _ = config;
            #checked
            ::core::result::Result::Ok(<#state as ::core::default::Default>::default())
        };
    };
    quote! {
        let _ = config;
        #checked
        let made = ::service::__private::Returned(Self::#name(#configuration)).result();
        made.map_err(|error| ::std::string::ToString::to_string(&error))
    }
}

/// Generates `Service::CONFIGURE`, if the service has a `#[configure]` method.
pub(crate) fn configure(methods: &[Method]) -> Option<Tokens> {
    let method = methods.iter().find(|method| method.kind == Kind::Configure)?;
    let (name, configuration) = (&method.name, configuration(method));
    Some(quote! {
        const CONFIGURE: ::core::option::Option<::service::__private::Configure<Self>> =
            ::core::option::Option::Some(|state, config| {
                #[allow(unused_imports)]
                use ::service::__private::Plain as _;
                let done = ::service::__private::Returned(state.#name(#configuration)).result();
                done.map_err(|error| ::std::string::ToString::to_string(&error))
            });
    })
}

/// Generates the argument that `method` takes the configuration in, if it has one.
fn configuration(method: &Method) -> Option<Tokens> {
    let (_, kind) = method.arguments.first()?;
    Some(quote!(::service::__private::configuration::<#kind>(config)?))
}

/// Generates `Service::schedules`, if a timer has a schedule.
pub(crate) fn schedules(methods: &[Method]) -> Option<Tokens> {
    let scheduled = methods.iter().filter_map(|method| {
        let (text, schedule) = (method.text(), method.schedule.as_ref()?);
        Some(quote!((#text, #schedule)))
    });
    let scheduled: Vec<_> = scheduled.collect();
    (!scheduled.is_empty()).then(|| {
        quote! {
            fn schedules() -> ::std::vec::Vec<(&'static str, ::service::__private::Schedule)> {
                ::std::vec![#(#scheduled),*]
            }
        }
    })
}

/// Parses a method's `#[timer(at = …)]` or `#[timer(every = …)]` into the expression of its `Schedule`.
pub(crate) fn parse_schedule(attributes: &[Attribute]) -> Result<Option<Tokens>> {
    let mut timers = attributes.iter().filter(|attribute| attribute.path().is_ident("timer"));
    let (first, second) = (timers.next(), timers.next());
    if let Some(second) = second {
        return Err(Error::new(second.span(), "a timer has one schedule; let a second timer call the same code"));
    }
    let Some(timer) = first.filter(|timer| !matches!(timer.meta, Meta::Path(_))) else { return Ok(None) };
    match timer.parse_args() {
        Ok(MetaNameValue { path, value, .. }) if path.is_ident("at") => {
            Ok(Some(quote_spanned!(value.span()=> ::service::__private::calendar_schedule(#value))))
        }
        Ok(MetaNameValue { path, value, .. }) if path.is_ident("every") => {
            Ok(Some(quote!(::service::__private::Schedule::Every(#value))))
        }
        _ => Err(Error::new(
            timer.span(),
            r#"write #[timer], #[timer(at = "02:00 UTC")] or #[timer(every = Duration::from_mins(5))]"#,
        )),
    }
}
