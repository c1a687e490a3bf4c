//! The HTTP server for the console's web page and API.

use std::{
    collections::VecDeque,
    convert::Infallible,
    env, io,
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use anyhow::Context as _;
use bytes::Bytes;
use futures::{Stream, StreamExt as _, TryStreamExt as _};
use http_body_util::{BodyExt as _, Full, Limited, StreamBody, combinators::UnsyncBoxBody};
use hyper::{
    Method, Request, Response, StatusCode,
    body::{Frame, Incoming},
    header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, LOCATION, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use replicator_cli::{ClusterArgs, status::Roster};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Value, json};
use tokio::{
    net::TcpListener,
    process::Command,
    sync::{oneshot, watch},
    task::JoinSet,
};

use crate::{
    ConsoleSettings,
    access::{Access, Admission},
    command_output, commands,
    faults::{self, FaultOrder},
    files::Files,
    page,
    tables::Tables,
};

/// Timeout for the headers of a request.
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// Size limit of a request body. It exceeds the size of any wasm module.
const BODY_BYTES_MAX: usize = 64 << 20;
/// The Content Security Policy. It forbids inline scripts and framing, so that displayed user data can't run scripts.
const POLICY: &str = "default-src 'self'; style-src 'self' 'unsafe-inline'; img-src 'self' data: blob:; frame-ancestors 'none'; base-uri 'none'";
/// Interval at which the console looks for the addresses of the cluster's members.
const DISCOVERY_PERIOD: Duration = Duration::from_secs(2);
/// How many ids of [`RunRequest`]s are remembered.
const RUN_IDS_MAX: usize = 1_000;
const JSON: &str = "application/json";

type HttpResponse = Response<UnsyncBoxBody<Bytes, io::Error>>;

/// State shared by all connections of a console.
pub(crate) struct Served {
    settings: ConsoleSettings,
    access: Arc<Access>,
    files: Files,
    tables: Tables,
    /// Path of `replicator`, which runs the commands.
    program: PathBuf,
    /// The addresses that commands get, so that they still reach the cluster when the given nodes are down.
    endpoints: watch::Sender<Vec<String>>,
    /// The ids of the last [`RunRequest`]s, oldest first.
    run_ids: Mutex<VecDeque<String>>,
}

/// The body of `POST api/run`.
#[derive(Deserialize)]
struct RunRequest {
    command: Vec<String>,
    /// A unique id, if the command must not run twice. Browsers resend a request by themselves if its connection
    /// closes before the response begins.
    id: Option<String>,
}

/// Serves connections until the sender of `stopped` is dropped. Then ends the commands that still run.
pub(crate) async fn serve(listener: TcpListener, served: Served, mut stopped: oneshot::Receiver<()>) {
    let served = Arc::new(served);
    let mut connections = JoinSet::new();
    let discovery = tokio::spawn(discover_members(served.clone()));
    loop {
        while connections.try_join_next().is_some() {}
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            _ = &mut stopped => break,
        };
        let Ok((stream, _)) = accepted else {
            tokio::time::sleep(Duration::from_millis(50)).await; // out of file descriptors
            continue;
        };
        let served = served.clone();
        connections.spawn(async move {
            let served = &served;
            let answer = service_fn(move |request| async move { Ok::<_, Infallible>(served.answer(request).await) });
            let mut http = http1::Builder::new();
            http.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT);
            // An error is no problem, because the browser may disconnect at any time.
            let _ = http.serve_connection(TokioIo::new(stream), answer).await;
        });
    }
    discovery.abort();
    let _ = discovery.await;
    connections.shutdown().await;
}

/// Keeps the addresses for commands up to date.
async fn discover_members(served: Arc<Served>) {
    let cluster = ClusterArgs::new(served.settings.endpoints.clone(), served.settings.tls.clone());
    // Each command reports an invalid address or certificate itself.
    let Ok(mut roster) = Roster::new(&cluster) else { return };
    loop {
        roster.survey().await;
        served.endpoints.send_replace(roster.addresses());
        tokio::time::sleep(DISCOVERY_PERIOD).await;
    }
}

impl Served {
    pub(crate) fn new(settings: ConsoleSettings, access: Arc<Access>) -> anyhow::Result<Self> {
        let program = env::current_exe().context("can't tell where this program is")?;
        let (endpoints, run_ids) = (watch::Sender::new(settings.endpoints.clone()), Mutex::default());
        Ok(Self { settings, access, files: Files::new()?, tables: Tables::default(), program, endpoints, run_ids })
    }

    async fn answer(&self, request: Request<Incoming>) -> HttpResponse {
        let path = request.uri().path().to_owned();
        let mut answer = match self.access.admit(request.headers(), &path) {
            Admission::Nothing => whole(StatusCode::FORBIDDEN, "text/plain", Bytes::new()),
            Admission::Redirect(to) => {
                let mut answer = whole(StatusCode::SEE_OTHER, "text/plain", Bytes::new());
                answer.headers_mut().extend(to.parse().map(|to| (LOCATION, to)));
                answer
            }
            Admission::Path(path) => {
                let answered = self.answer_page(path, request).await;
                answered.unwrap_or_else(|error| error_response(StatusCode::BAD_REQUEST, &format!("{error:#}")))
            }
        };
        let headers = [
            (CONTENT_SECURITY_POLICY, POLICY),
            (REFERRER_POLICY, "no-referrer"),
            (X_CONTENT_TYPE_OPTIONS, "nosniff"),
            (CACHE_CONTROL, "no-store"),
        ];
        answer.headers_mut().extend(headers.map(|(name, value)| (name, value.parse().expect("the header is good"))));
        answer
    }

    /// Routes an authorised request. `path` is relative to the session's root.
    async fn answer_page(&self, path: &str, request: Request<Incoming>) -> anyhow::Result<HttpResponse> {
        let method = request.method().clone();
        let is_read = matches!(method, Method::GET | Method::HEAD);
        Ok(match (&method, path) {
            (&Method::POST, "api/run") => {
                let RunRequest { command, id } = parse(&body(request).await?)?;
                match commands::arguments(&command) {
                    Ok(_) if id.is_some_and(|id| !self.remember_run(id)) => {
                        error_response(StatusCode::GONE, "the command has been started, and its response was lost")
                    }
                    Ok(arguments) => self.run(&arguments)?,
                    Err(error) => error_response(StatusCode::FORBIDDEN, &error.to_string()),
                }
            }
            (&Method::POST, "api/state") => {
                let request = parse(&body(request).await?)?;
                json_response(&self.tables.state(request, self.replicator()?, self.files.folder()).await?)
            }
            (&Method::POST, "api/rows") => json_response(&self.tables.page(parse(&body(request).await?)?).await?),
            (&Method::GET, "api/console") => {
                let faults = self.change_faults(FaultOrder::default()).await.ok();
                json_response(&json!({ "faults": faults }))
            }
            (&Method::POST, "api/faults") => match self.change_faults(parse(&body(request).await?)?).await {
                Ok(faults) => json_response(&faults),
                Err(why) => error_response(StatusCode::CONFLICT, &why),
            },
            _ => match path.strip_prefix("api/files/") {
                Some(name) if method == Method::PUT => {
                    self.files.write(name, &body(request).await?)?;
                    json_response(&json!({}))
                }
                Some(name) if method == Method::GET => match self.files.take(name) {
                    Some(pieces) => streamed("application/octet-stream", pieces),
                    None => error_response(StatusCode::NOT_FOUND, &format!("there is no file {name}")),
                },
                _ => match page::file(self.settings.page.as_deref(), path).filter(|_| is_read) {
                    Some((content, media_type)) => whole(StatusCode::OK, media_type, content),
                    None => error_response(StatusCode::NOT_FOUND, &format!("the console has nothing at {path}")),
                },
            },
        })
    }

    /// Remembers the id of a [`RunRequest`]. Returns false if it was known already.
    fn remember_run(&self, id: String) -> bool {
        let mut ids = self.run_ids.lock().unwrap_or_else(PoisonError::into_inner);
        if ids.contains(&id) {
            return false;
        }
        if ids.len() == RUN_IDS_MAX {
            ids.pop_front();
        }
        ids.push_back(id);
        true
    }

    /// Prepares a run of `replicator` for this console's cluster.
    fn replicator(&self) -> io::Result<Command> {
        let mut command = Command::new(&self.program);
        // A command that the page cancels can't delete its temporary files. The console deletes them with its folder.
        command.current_dir(self.files.folder()).env("TMPDIR", self.files.folder());
        command.env("REPLICATOR_ENDPOINTS", self.endpoints.borrow().join(","));
        match &self.settings.tls {
            Some(path) => command.env("REPLICATOR_TLS", std::path::absolute(path)?),
            None => command.env_remove("REPLICATOR_TLS"),
        };
        Ok(command)
    }

    /// Runs `replicator` with these arguments.
    fn run(&self, arguments: &[String]) -> anyhow::Result<HttpResponse> {
        let mut command = self.replicator()?;
        command.args(arguments);
        let lines = command_output::start(command).map_err(|error| {
            let advice = match error.kind() {
                io::ErrorKind::ArgumentListTooLong => {
                    "the text is too long for the console; give a file to `replicator call --file` or `replicator sql`"
                }
                _ => "can't run `replicator` again; if its file was replaced, start the console again",
            };
            anyhow::Error::new(error).context(advice)
        })?;
        Ok(streamed("application/x-ndjson", lines.map(|line| Ok(Bytes::from(line + "\n")))))
    }

    async fn change_faults(&self, order: FaultOrder) -> Result<Value, String> {
        let demo = self.settings.faults.as_ref().ok_or("only `replicator demo` can break its nodes")?;
        Ok(json!(faults::send(demo, order).await?))
    }
}

async fn body(request: Request<Incoming>) -> anyhow::Result<Bytes> {
    let read = Limited::new(request.into_body(), BODY_BYTES_MAX).collect().await;
    Ok(read.map_err(|error| anyhow::anyhow!("can't read the request: {error}"))?.to_bytes())
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> anyhow::Result<T> {
    serde_json::from_slice(body).context("the request isn't what the console expects")
}

fn whole(status: StatusCode, media_type: &'static str, content: Bytes) -> HttpResponse {
    let answer = Response::builder().status(status).header(CONTENT_TYPE, media_type);
    let body = Full::new(content).map_err(|never| match never {}).boxed_unsync();
    answer.body(body).expect("the header is good")
}

fn json_response(value: &Value) -> HttpResponse {
    whole(StatusCode::OK, JSON, value.to_string().into())
}

/// Builds an error response in the same JSON format as the errors of commands.
fn error_response(status: StatusCode, message: &str) -> HttpResponse {
    whole(status, JSON, json!({ "error": { "message": message } }).to_string().into())
}

fn streamed(media_type: &'static str, pieces: impl Stream<Item = io::Result<Bytes>> + Send + 'static) -> HttpResponse {
    let answer = Response::builder().header(CONTENT_TYPE, media_type);
    answer.body(StreamBody::new(pieces.map_ok(Frame::data)).boxed_unsync()).expect("the header is good")
}
