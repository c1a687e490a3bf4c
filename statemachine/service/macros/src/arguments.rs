//! Parses the arguments of `#[service(…)]`.

use std::collections::BTreeSet;

use syn::{
    Error, ExprArray, Ident, LitInt, LitStr, Path, Result, Token, Type, bracketed, parenthesized,
    parse::{Parse, ParseStream},
};

use crate::routes::UPGRADE_STEP;

pub(crate) struct Arguments {
    pub(crate) app: LitStr,
    pub(crate) schema: u32,
    /// The `migrate_from` entries: each other schema version, with the state's type in that version.
    pub(crate) migrations: Vec<(u32, Type)>,
    pub(crate) events: Vec<Path>,
    /// The folder with the built files of the service's web page.
    pub(crate) web: Option<LitStr>,
    /// The state's field of type `Accounts`, if the application manages its own accounts.
    pub(crate) accounts: Option<Ident>,
    /// Whether new accounts get users such as `account:#17`.
    pub(crate) has_numbered_users: bool,
    /// The folder with the service's SQL migration files.
    pub(crate) tables: Option<LitStr>,
    /// The lists in `routes(paths = […], …)`, by name.
    pub(crate) routes: Option<Vec<(Ident, ExprArray)>>,
    /// The arguments and fields that are no secrets although they are called like passwords, each as `METHOD.NAME`.
    pub(crate) fit_for_log: Vec<String>,
}

impl Parse for Arguments {
    fn parse(input: ParseStream<'_>) -> Result<Self> {
        let (mut app, mut schema, mut migrations, mut events) = (None, 1, Vec::new(), Vec::new());
        let (mut web, mut accounts, mut has_numbered_users, mut tables) = (None, None, false, None);
        let (mut routes, mut fit_for_log, span) = (None, Vec::new(), input.span());
        while !input.is_empty() {
            let key: Ident = input.parse()?;
            match key.to_string().as_str() {
                "app" => {
                    input.parse::<Token![=]>()?;
                    app = Some(input.parse()?);
                }
                "schema" => {
                    input.parse::<Token![=]>()?;
                    schema = input.parse::<LitInt>()?.base10_parse()?;
                }
                "migrate_from" => {
                    let inner;
                    parenthesized!(inner in input);
                    let parse_entry = |input: ParseStream<'_>| {
                        let schema = input.parse::<LitInt>()?.base10_parse()?;
                        input.parse::<Token![=]>()?;
                        Ok((schema, input.parse()?))
                    };
                    migrations.extend(inner.parse_terminated(parse_entry, Token![,])?);
                }
                "events" => {
                    let inner;
                    parenthesized!(inner in input);
                    events.extend(inner.parse_terminated(Path::parse, Token![,])?);
                }
                "web" => {
                    input.parse::<Token![=]>()?;
                    web = Some(input.parse()?);
                }
                "accounts" => {
                    input.parse::<Token![=]>()?;
                    accounts = Some(input.parse()?);
                }
                "numbered_users" => has_numbered_users = true,
                "tables" => {
                    input.parse::<Token![=]>()?;
                    tables = Some(input.parse()?);
                }
                "routes" => {
                    let inner;
                    parenthesized!(inner in input);
                    routes = Some(inner.parse_terminated(parse_route_setting, Token![,])?.into_iter().collect());
                }
                "fit_for_log" => {
                    input.parse::<Token![=]>()?;
                    let inner;
                    bracketed!(inner in input);
                    let names = inner.parse_terminated(<LitStr as Parse>::parse, Token![,])?;
                    fit_for_log.extend(names.iter().map(LitStr::value));
                }
                other => {
                    let known = "app, schema, migrate_from, events, web, accounts, numbered_users, tables, routes and fit_for_log";
                    return Err(Error::new(key.span(), format!("`{other}` is none of {known}")));
                }
            }
            if !input.is_empty() {
                input.parse::<Token![,]>()?;
            }
        }
        let app = app.ok_or_else(|| Error::new(span, "name the application: #[service(app = \"…\")]"))?;
        let schemas: BTreeSet<u32> = migrations.iter().map(|(schema, _)| *schema).chain([schema]).collect();
        if schemas.len() <= migrations.len() {
            return Err(Error::new(span, "migrate_from names each other schema once, and not the service's own"));
        }
        if has_numbered_users && (accounts.is_none() || tables.is_none()) {
            return Err(Error::new(span, "numbered_users needs accounts and tables"));
        }
        Ok(Self { app, schema, migrations, events, web, accounts, has_numbered_users, tables, routes, fit_for_log })
    }
}

fn parse_route_setting(input: ParseStream<'_>) -> Result<(Ident, ExprArray)> {
    let key: Ident = input.parse()?;
    if key != "paths" && key != "signed" {
        return Err(Error::new(key.span(), format!("routes take paths and signed, but no `{key}`. {UPGRADE_STEP}")));
    }
    input.parse::<Token![=]>()?;
    Ok((key, input.parse()?))
}
