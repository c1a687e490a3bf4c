//! Parses the methods of the `impl` block.

use syn::{
    Attribute, Error, Expr, ExprLit, FnArg, Ident, ImplItem, ImplItemFn, ItemImpl, Lifetime, Lit, Meta, Pat, Result,
    ReturnType, Type, ext::IdentExt as _, parse_quote, spanned::Spanned as _, visit_mut::VisitMut,
};

use quote::quote;

/// The purpose of a service's method.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// `&mut self`: a request of a client, executed by all replicas.
    Request,
    /// `&self`: a client's read-only query, served by one replica.
    Query,
    /// `#[topics]`: a query that decides whether a user may subscribe to a topic.
    Topics,
    Timer,
    Init,
    /// `#[configure]`: gets the cluster's configuration in each new instance of the module.
    Configure,
    Connected,
    Disconnected,
    /// `#[webhook]`: handles an HTTP request from another service. `#[webhook(unsigned)]` also accepts requests without
    /// a verified signature.
    Webhook {
        unsigned: bool,
    },
    /// `#[logged_in]`: receives the profile of a user who logs in with an OpenID Connect provider.
    LoggedIn,
    /// `#[routes]`: an async function that handles the HTTP requests below the service's paths.
    Routes,
}

/// The attributes that mark methods with a special purpose.
const MARKS: [(&str, Kind); 9] = [
    ("topics", Kind::Topics),
    ("timer", Kind::Timer),
    ("init", Kind::Init),
    ("configure", Kind::Configure),
    ("connected", Kind::Connected),
    ("disconnected", Kind::Disconnected),
    ("webhook", Kind::Webhook { unsigned: false }),
    ("logged_in", Kind::LoggedIn),
    ("routes", Kind::Routes),
];

pub(crate) struct Method {
    pub(crate) kind: Kind,
    /// Whether the method is a request or a query that only the routes' handler can call.
    pub(crate) is_internal: bool,
    pub(crate) name: Ident,
    pub(crate) doc: String,
    takes_context: bool,
    /// Whether the method is a timer that takes `&Answer`, the response to an outgoing HTTP request.
    pub(crate) takes_answer: bool,
    pub(crate) arguments: Vec<(Ident, Type)>,
    pub(crate) returns: Type,
    /// Whether the method's body may use the state's fields.
    pub(crate) uses_self: bool,
    /// The expression of a timer's schedule, if its attribute has one.
    pub(crate) schedule: Option<proc_macro2::TokenStream>,
}

impl Method {
    /// Returns the method's name for clients.
    pub(crate) fn text(&self) -> String {
        unraw(&self.name)
    }

    /// Returns the leading call arguments that the framework supplies: `cx,` and `&answer,`, if the method takes them.
    pub(crate) fn context(&self) -> proc_macro2::TokenStream {
        let (context, answer) = (self.takes_context.then(|| quote!(cx,)), self.takes_answer.then(|| quote!(&answer,)));
        quote!(#context #answer)
    }
}

/// Returns the name without a raw prefix: `type` for `r#type`.
pub(crate) fn unraw(name: &Ident) -> String {
    name.unraw().to_string()
}

/// Parses the methods of `item`, and strips the marker attributes (`#[timer]` etc.) from them.
pub(crate) fn methods(item: &mut ItemImpl) -> Result<Vec<Method>> {
    if !item.generics.params.is_empty() || item.trait_.is_some() {
        return Err(Error::new(item.span(), "a service is a type without parameters, and its methods are its own"));
    }
    let state = &item.self_ty;
    let functions = item.items.iter_mut().filter_map(|item| match item {
        ImplItem::Fn(function) => Some(function),
        _ => None,
    });
    let methods: Vec<Method> = functions.map(|function| method(function, state)).collect::<Result<_>>()?;
    for (kind, why) in [
        (Kind::Configure, "only one method can be #[configure]"),
        (Kind::LoggedIn, "only one method can be #[logged_in]"),
        (Kind::Routes, "only one function can be #[routes]"),
    ] {
        if let Some(second) = methods.iter().filter(|method| method.kind == kind).nth(1) {
            return Err(Error::new(second.name.span(), why));
        }
    }
    Ok(methods)
}

fn method(function: &mut ImplItemFn, state: &Type) -> Result<Method> {
    let ImplItemFn { attrs: attributes, sig: signature, block, .. } = function;
    let fault = |what: &str| Err(Error::new(signature.ident.span(), what));
    let mark =
        |attribute: &Attribute| MARKS.iter().find(|(name, _)| attribute.path().is_ident(name)).map(|(_, kind)| *kind);
    let marked = match attributes.iter().find_map(|attribute| Some((mark(attribute)?, &attribute.meta))) {
        Some((Kind::Webhook { .. }, Meta::List(list))) if list.tokens.to_string() == "unsigned" => {
            Ok(Some(Kind::Webhook { unsigned: true }))
        }
        Some((Kind::Webhook { .. }, Meta::List(_) | Meta::NameValue(_))) => {
            Err(Error::new(signature.ident.span(), "write #[webhook] or #[webhook(unsigned)]"))
        }
        marked => Ok(marked.map(|(kind, _)| kind)),
    };
    let schedule = crate::setup::parse_schedule(attributes);
    let is_internal = attributes.iter().any(|attribute| attribute.path().is_ident("internal"));
    attributes.retain(|attribute| mark(attribute).is_none() && !attribute.path().is_ident("internal"));
    let schedule = schedule?;
    let receiver = signature.receiver().map(|receiver| match receiver.kind {
        syn::ReceiverKind::Reference(_, _, mutability) => (true, mutability.is_some()),
        _ => (false, receiver.mutability.is_some()),
    });
    let kind = match (marked?, receiver) {
        (Some(_), _) if is_internal => return fault("only a request or a query can be #[internal]"),
        (Some(Kind::Routes), None) if signature.asyncness.is_some() && signature.inputs.len() == 2 => Kind::Routes,
        (Some(Kind::Routes), _) => {
            let form = "write `#[routes] async fn routes(cx: &Route<Self>, request: HttpRequest)`";
            return fault(&format!("{form}. {}", crate::routes::UPGRADE_STEP));
        }
        (Some(Kind::Init), None) => Kind::Init,
        (Some(Kind::Init), _) => return fault("#[init] makes the state, so it takes no self"),
        (None, None) => {
            return fault(
                "this has no self: put it into another impl block, or mark what makes the state with #[init]",
            );
        }
        (_, None | Some((false, _))) => return fault("a method takes &mut self or &self"),
        (Some(Kind::Topics), Some((true, false))) => Kind::Topics,
        (Some(Kind::Topics), _) => return fault("#[topics] only reads, so it takes &self"),
        (Some(kind), Some((true, true))) => kind,
        (Some(_), _) => return fault("this one changes the state, so it takes &mut self"),
        (None, Some((true, true))) => Kind::Request,
        (None, _) => Kind::Query,
    };
    if (signature.asyncness.is_some() && kind != Kind::Routes) || !signature.generics.params.is_empty() {
        return fault("a method of a service is neither async nor generic");
    }
    let (mut takes_context, mut takes_answer, mut arguments) = (false, false, Vec::new());
    for input in signature.inputs.iter().filter(|_| kind != Kind::Routes) {
        let FnArg::Typed(input) = input else { continue };
        match (&*input.ty, &*input.pat) {
            (Type::Reference(reference), _) if is(&reference.elem, "Context") && arguments.is_empty() => {
                takes_context = true
            }
            // Ordinary arguments can't be references, so this can't be the author's own type named `Answer`.
            (Type::Reference(reference), _)
                if kind == Kind::Timer && is(&reference.elem, "Answer") && arguments.is_empty() =>
            {
                takes_answer = true
            }
            (Type::Reference(reference), _) => {
                return Err(Error::new(
                    reference.span(),
                    "arguments are owned: String and not &str, Vec and not a slice",
                ));
            }
            (config, _) if matches!(kind, Kind::Init | Kind::Configure) => {
                arguments.push((parse_quote!(config), config.clone()))
            }
            (kind, Pat::Ident(name)) => {
                let mut kind = kind.clone();
                Named(state).visit_type_mut(&mut kind);
                arguments.push((name.ident.clone(), kind));
            }
            (_, pattern) => return Err(Error::new(pattern.span(), "an argument needs a name")),
        }
    }
    let returns_nothing = matches!(signature.output, ReturnType::Default);
    match kind {
        Kind::Connected | Kind::Disconnected if !(arguments.is_empty() && returns_nothing) => {
            return fault("this one takes the context alone, and returns nothing");
        }
        Kind::Topics if arguments.len() != 1 => {
            return fault("#[topics] takes the topic, and returns whether cx.user() may follow it");
        }
        Kind::Webhook { .. } if arguments.len() != 1 => return fault("#[webhook] takes one argument, a Webhook"),
        Kind::LoggedIn if arguments.len() != 1 => return fault("#[logged_in] takes one argument, a Profile"),
        Kind::Timer if schedule.is_some() && (takes_answer || !arguments.is_empty()) => {
            return fault("a timer with a schedule takes the context alone");
        }
        Kind::Configure if takes_context || arguments.len() != 1 => {
            return fault("#[configure] takes the configuration and nothing else");
        }
        Kind::Init if takes_context || arguments.len() > 1 => {
            return fault("#[init] takes the configuration and nothing else");
        }
        _ => {}
    }
    let (name, doc, returns) = (signature.ident.clone(), doc(attributes), returns(&signature.output));
    let uses_self = crate::tables::mentions_self(quote!(#block));
    Ok(Method { kind, is_internal, name, doc, takes_context, takes_answer, arguments, returns, uses_self, schedule })
}

/// Whether the last segment of the type's path is `name`.
pub(crate) fn is(kind: &Type, name: &str) -> bool {
    matches!(kind, Type::Path(path) if path.path.segments.last().is_some_and(|last| last.ident == name))
}

/// Returns the doc comment of a method.
fn doc(attributes: &[Attribute]) -> String {
    let line = |attribute: &Attribute| match &attribute.meta {
        Meta::NameValue(given) if given.path.is_ident("doc") => match &given.value {
            Expr::Lit(ExprLit { lit: Lit::Str(text), .. }) => Some(text.value().trim().to_owned()),
            _ => None,
        },
        _ => None,
    };
    attributes.iter().filter_map(line).collect::<Vec<_>>().join("\n").trim().to_owned()
}

fn returns(output: &ReturnType) -> Type {
    let ReturnType::Type(_, kind) = output else { return parse_quote!(()) };
    let mut kind = (**kind).clone();
    Static.visit_type_mut(&mut kind);
    kind
}

/// Replaces `Self` by the state's type, for generated code in which `Self` means another type.
pub(crate) struct Named<'a>(pub(crate) &'a Type);

impl VisitMut for Named<'_> {
    fn visit_type_mut(&mut self, kind: &mut Type) {
        match kind {
            Type::Path(path) if path.path.is_ident("Self") => *kind = self.0.clone(),
            _ => syn::visit_mut::visit_type_mut(self, kind),
        }
    }
}

/// Sets all lifetimes to `'static`, because lifetimes can't be elided outside of a function signature.
struct Static;

impl VisitMut for Static {
    fn visit_type_reference_mut(&mut self, reference: &mut syn::TypeReference) {
        reference.lifetime = Some(parse_quote!('static));
        syn::visit_mut::visit_type_reference_mut(self, reference);
    }

    fn visit_lifetime_mut(&mut self, lifetime: &mut Lifetime) {
        *lifetime = parse_quote!('static);
    }
}
