//! Reads requests, and writes responses.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::body::to_bytes;
use axum::extract::Request;
use axum::http::header::{CONTENT_TYPE, WWW_AUTHENTICATE};
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::model::{ApiError, ErrorCode};

/// The maximum size of a request body, and how long it may take to arrive.
const BODY_BYTES_MAX: usize = 64 << 10;
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

const VALUES_MAX: usize = 3 << 20;

pub(crate) const JSON: &str = "application/json";
pub(crate) const JSON_LINES: &str = "application/x-ndjson";

pub(crate) type HttpResult = Result<Response, ApiError>;

/// Returns the values of the query parameters `names`. An empty value counts as absent. Other
/// parameters are an error.
pub(crate) fn parameters<const N: usize>(
    uri: &Uri,
    names: [&str; N],
) -> Result<[Option<String>; N], ApiError> {
    let query = form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes());
    let mut given: BTreeMap<String, String> = query.into_owned().collect();
    let values = names.map(|name| given.remove(name).filter(|value| !value.is_empty()));
    match given.keys().next() {
        Some(other) => {
            Err(bad_request(format!("unknown parameter {other:?}; known are {}", names.join(", "))))
        }
        None => Ok(values),
    }
}

/// Returns all values of a parameter that can be repeated.
pub(crate) fn repeated_parameter(uri: &Uri, name: &str) -> Vec<String> {
    let query = form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes());
    query.filter(|(own, _)| own == name).map(|(_, value)| value.into_owned()).collect()
}

pub(crate) fn has_empty_parameter(uri: &Uri) -> bool {
    let query = uri.query().unwrap_or_default().as_bytes();
    form_urlencoded::parse(query).any(|(_, value)| value.is_empty())
}

/// Reads a parameter that is `false` by default.
pub(crate) fn flag_of(given: Option<String>, name: &str) -> Result<bool, ApiError> {
    let flag = given.map_or(Ok(false), |text| text.parse());
    flag.map_err(|_| bad_request(format!("{name} must be true or false")))
}

pub(crate) fn limit_of(
    given: Option<String>,
    default: usize,
    max: usize,
) -> Result<usize, ApiError> {
    let limit = given.map_or(Some(default), |limit| limit.parse().ok());
    let limit = limit.filter(|limit| (1..=max).contains(limit));
    limit.ok_or_else(|| bad_request(format!("limit must be from 1 to {max}")))
}

/// This also stops cross-site requests, because an HTML form cannot send these content types.
pub(crate) fn check_content_type(request: &Request, expected: &str) -> Result<(), ApiError> {
    let content_type = request.headers().get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let media_type = content_type.and_then(|value| value.split(';').next()).unwrap_or_default();
    if media_type.trim().eq_ignore_ascii_case(expected) {
        return Ok(());
    }
    Err(bad_request(format!("the content type must be {expected}")))
}

pub(crate) async fn body<T: DeserializeOwned>(request: Request) -> Result<T, ApiError> {
    body_within(request, BODY_BYTES_MAX).await
}

pub(crate) async fn body_within<T: DeserializeOwned>(
    request: Request,
    bytes_max: usize,
) -> Result<T, ApiError> {
    check_content_type(&request, JSON)?;
    let bytes = tokio::time::timeout(BODY_TIMEOUT, to_bytes(request.into_body(), bytes_max));
    let bytes = bytes.await.map_err(|_| bad_request("the body did not arrive in time"))?;
    let bytes = bytes.map_err(|_| {
        let message = format!("the body is incomplete, or exceeds {bytes_max} bytes");
        ApiError::new(ErrorCode::TooLarge, message)
    })?;
    parse(&bytes).map_err(|error| bad_request(format!("invalid body: {error}")))
}

/// A parsed value takes many times the memory of its text, so this counts the values first.
pub(crate) fn parse<T: DeserializeOwned>(text: &[u8]) -> Result<T, String> {
    if VALUES_MAX < text.iter().filter(|byte| b",[{".contains(byte)).count() {
        return Err("it has more values than an entity holds".to_owned());
    }
    serde_json::from_slice(text).map_err(|error| error.to_string())
}

pub(crate) fn bad_request(message: impl ToString) -> ApiError {
    ApiError::new(ErrorCode::BadRequest, message)
}

pub(crate) fn json(value: &impl Serialize) -> Response {
    let body = serde_json::to_vec(value).expect("all keys of the model are strings");
    ([(CONTENT_TYPE, JSON)], body).into_response()
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.code.status()).expect("the statuses are valid");
        let challenge = self.code == ErrorCode::Unauthorized;
        (status, challenge.then_some([(WWW_AUTHENTICATE, "Bearer")]), json(&self)).into_response()
    }
}
