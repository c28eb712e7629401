//! The HTTP client, and the errors of all commands.

use std::io::{self, Read};

use minreq::ResponseLazy;
use ordu_console::model::{Action, ApiError, ErrorCode, Imported, Line, Outcome};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// How long a request may take, in seconds. The console ends each operation within 10 s.
const TIMEOUT: u64 = 30;
/// The maximum size of a response, which is enough for a million children.
const RESPONSE_BYTES_MAX: u64 = 512 << 20;
const HEAD_BYTES_MAX: usize = 64 << 10;

/// The parameters of a route. Those without a value are left out.
pub(crate) type Query<'a> = [(&'a str, Option<&'a str>)];

#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// The cluster is not in the wanted state.
    #[error("{0}")]
    Unmet(String),
    #[error("{0}")]
    Usage(String),
    #[error("no console answers at {url}: {reason}; check --url or ORDU_URL")]
    Unreachable { url: String, reason: String },
    #[error("the console needs its token; set ORDU_TOKEN to it")]
    NoToken,
    #[error("the console does not accept the token in ORDU_TOKEN; correct it")]
    WrongToken,
    #[error(transparent)]
    Api(#[from] ApiError),
    #[error("cannot write the output: {0}")]
    Output(#[from] io::Error),
}

impl Failure {
    /// Returns whether the node has not responded, so that a later attempt can succeed.
    pub(crate) fn is_temporary(&self) -> bool {
        let codes = [ErrorCode::Unavailable, ErrorCode::TimedOut];
        matches!(self, Self::Unreachable { .. })
            || matches!(self, Self::Api(error) if codes.contains(&error.code))
    }

    /// Returns whether the token is at fault.
    pub(crate) fn is_denied(&self) -> bool {
        matches!(self, Self::NoToken | Self::WrongToken)
            || matches!(self, Self::Api(error) if error.code == ErrorCode::Forbidden)
    }

    pub(crate) fn exit_status(&self) -> u8 {
        match self {
            Self::Api(error) if error.code == ErrorCode::NotFound => 4,
            Self::Api(error) if error.code == ErrorCode::Forbidden => 3,
            Self::Api(error) if error.code == ErrorCode::BadRequest => 2,
            Self::Unreachable { .. } | Self::NoToken | Self::WrongToken => 3,
            Self::Usage(_) => 2,
            Self::Unmet(_) | Self::Api(_) | Self::Output(_) => 1,
        }
    }
}

pub(crate) struct Client {
    /// The URL of the console, without a slash at its end.
    url: String,
    token: Option<String>,
}

impl Client {
    pub(crate) fn new(url: &str, token: Option<String>) -> Result<Self, Failure> {
        // The URL of the page also works. Its fragment can contain the token, so no error shows it.
        let url = url.split('#').next().unwrap_or_default();
        let url = url.trim_end_matches("index.html").trim_end_matches('/');
        if !url.starts_with("http://") {
            let message = format!("the URL {url:?} must begin with http://; for TLS, use a tunnel");
            return Err(Failure::Usage(message));
        }
        let token = token.map(|token| token.trim().to_owned()).filter(|token| !token.is_empty());
        if token.as_ref().is_some_and(|token| !token.bytes().all(|byte| byte.is_ascii_graphic())) {
            return Err(Failure::Usage("ORDU_TOKEN must be visible ASCII characters".to_owned()));
        }
        Ok(Self { url: url.to_owned(), token })
    }

    /// Reads a route of the API.
    pub(crate) fn get<T: DeserializeOwned>(
        &self,
        route: &str,
        query: &Query,
    ) -> Result<T, Failure> {
        self.read(self.send(minreq::get(self.url_of(route, query)).with_timeout(TIMEOUT))?)
    }

    pub(crate) fn post<T: DeserializeOwned>(
        &self,
        route: &str,
        query: &Query,
        body: &impl Serialize,
    ) -> Result<T, Failure> {
        self.read(self.send(self.with_json(route, query, body).with_timeout(TIMEOUT))?)
    }

    pub(crate) fn act(&self, action: &Action) -> Result<Outcome, Failure> {
        self.post("action", &[], action)
    }

    /// A large entity takes long, so this has no timeout.
    pub(crate) fn import(&self, query: &Query, lines: Vec<u8>) -> Result<Imported, Failure> {
        let request = minreq::post(self.url_of("import", query)).with_body(lines);
        self.read(self.send(request.with_header("Content-Type", "application/x-ndjson"))?)
    }

    /// Passes each line of a response to `take`, with its text. With a `body`, the request is a
    /// POST. Fails unless the lines have their end.
    pub(crate) fn stream(
        &self,
        route: &str,
        query: &Query,
        body: Option<&serde_json::Value>,
        mut take: impl FnMut(&Line, &[u8]) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let request = match body {
            Some(body) => self.with_json(route, query, body),
            None => minreq::get(self.url_of(route, query)),
        };
        let mut text = Vec::new();
        // A larger read would wait until its buffer is full. The library has a buffer of its own.
        #[allow(clippy::unbuffered_bytes)]
        for byte in Read::bytes(self.send(request)?) {
            text.push(byte.map_err(|error| self.unreachable(error))?);
            if text.last() != Some(&b'\n') {
                continue;
            }
            if 1 < text.len() {
                match serde_json::from_slice(&text).map_err(|error| self.unreachable(error))? {
                    Line::Error(error) => return Err(error.into()),
                    line @ Line::End { .. } => return take(&line, &text),
                    line @ (Line::Select(_)
                    | Line::Export { .. }
                    | Line::Entity(_)
                    | Line::Entry(_)
                    | Line::Item { .. }
                    | Line::Failure { .. }
                    | Line::Progress { .. }) => take(&line, &text)?,
                }
            }
            text.clear();
        }
        Err(self.unreachable("its response is cut off"))
    }

    fn url_of(&self, route: &str, query: &Query) -> String {
        let given = query.iter().filter_map(|(name, value)| Some((name, (*value)?)));
        let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(given).finish();
        format!("{}/api/{route}?{query}", self.url)
    }

    fn with_json(&self, route: &str, query: &Query, body: &impl Serialize) -> minreq::Request {
        let body = serde_json::to_vec(body).expect("all keys of the model are strings");
        let request = minreq::post(self.url_of(route, query)).with_body(body);
        request.with_header("Content-Type", "application/json")
    }

    fn send(&self, mut request: minreq::Request) -> Result<ResponseLazy, Failure> {
        if let Some(token) = &self.token {
            request = request.with_header("Authorization", format!("Bearer {token}"));
        }
        // A redirect could send the token to another host.
        let request = request.with_follow_redirects(false).with_max_headers_size(HEAD_BYTES_MAX);
        let response = request.with_max_status_line_length(HEAD_BYTES_MAX).send_lazy();
        let response = response.map_err(|error| self.unreachable(error))?;
        match response.status_code {
            // 422 is an import that names its failures.
            200 | 422 => Ok(response),
            401 if self.token.is_some() => Err(Failure::WrongToken),
            401 => Err(Failure::NoToken),
            // minreq reports a response without a status line as a 503 without headers.
            503 if response.headers.is_empty() => {
                Err(self.unreachable("the port sends no HTTP, so it may be the one for peers"))
            }
            _ => Err(Failure::Api(self.read(response)?)),
        }
    }

    fn read<T: DeserializeOwned>(&self, response: ResponseLazy) -> Result<T, Failure> {
        let status = response.status_code;
        let mut body = Vec::new();
        let read = Read::take(response, RESPONSE_BYTES_MAX).read_to_end(&mut body);
        read.map_err(|error| self.unreachable(error))?;
        let invalid = |_| self.unreachable(format!("unexpected response with status {status}"));
        serde_json::from_slice(&body).map_err(invalid)
    }

    fn unreachable(&self, reason: impl ToString) -> Failure {
        Failure::Unreachable { url: self.url.clone(), reason: reason.to_string() }
    }
}
