//! The HTTP client, and the errors of all commands.

use std::io::{self, Read};

use ordu_console::model::{Action, ApiError, ErrorCode, Outcome};
use serde::de::DeserializeOwned;

/// How long a request may take, in seconds. The console ends each operation within 10 s.
const TIMEOUT: u64 = 30;
/// The maximum size of a response, which is enough for a million children.
const RESPONSE_BYTES_MAX: u64 = 512 << 20;
const HEAD_BYTES_MAX: usize = 64 << 10;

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
    /// Returns whether the node has not answered, so that a later attempt can succeed.
    pub(crate) fn is_temporary(&self) -> bool {
        let codes = [ErrorCode::Unavailable, ErrorCode::TimedOut];
        matches!(self, Self::Unreachable { .. })
            || matches!(self, Self::Api(error) if codes.contains(&error.code))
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

    /// Reads a route of the API. Parameters without a value are left out.
    pub(crate) fn get<T: DeserializeOwned>(
        &self,
        route: &str,
        parameters: &[(&str, Option<&str>)],
    ) -> Result<T, Failure> {
        let given = parameters.iter().filter_map(|(name, value)| Some((name, (*value)?)));
        let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(given).finish();
        self.send(minreq::get(format!("{}/api/{route}?{query}", self.url)))
    }

    pub(crate) fn act(&self, action: &Action) -> Result<Outcome, Failure> {
        let body = serde_json::to_vec(action).expect("an action has only strings");
        let request = minreq::post(format!("{}/api/action", self.url)).with_body(body);
        self.send(request.with_header("Content-Type", "application/json"))
    }

    fn send<T: DeserializeOwned>(&self, mut request: minreq::Request) -> Result<T, Failure> {
        let unreachable = |reason: String| Failure::Unreachable { url: self.url.clone(), reason };
        if let Some(token) = &self.token {
            request = request.with_header("Authorization", format!("Bearer {token}"));
        }
        // A redirect could send the token to another host.
        let request = request.with_follow_redirects(false).with_timeout(TIMEOUT);
        let request = request.with_max_headers_size(HEAD_BYTES_MAX);
        let response = request.with_max_status_line_length(HEAD_BYTES_MAX).send_lazy();
        let response = response.map_err(|error| unreachable(error.to_string()))?;
        // minreq reports a response without a status line as a 503 without headers.
        if response.status_code == 503 && response.headers.is_empty() {
            return Err(unreachable(
                "the port sends no HTTP, so it may be the one for peers".into(),
            ));
        }
        let status = response.status_code;
        let mut body = Vec::new();
        let read = Read::take(response, RESPONSE_BYTES_MAX).read_to_end(&mut body);
        read.map_err(|error| unreachable(error.to_string()))?;
        let invalid = |_| unreachable(format!("unexpected response with status {status}"));
        match status {
            200 => serde_json::from_slice(&body).map_err(invalid),
            401 if self.token.is_some() => Err(Failure::WrongToken),
            401 => Err(Failure::NoToken),
            _ => Err(Failure::Api(serde_json::from_slice(&body).map_err(invalid)?)),
        }
    }
}
