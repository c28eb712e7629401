//! Authenticates requests.

use std::net::IpAddr;

use axum::http::header::{AUTHORIZATION, HOST, ORIGIN};
use axum::http::request::Parts;
use axum::http::uri::Authority;
use subtle::ConstantTimeEq;

use crate::access::{AccessLevel, Holder};
use crate::model::{ApiError, ErrorCode};

/// The rule for all routes that contain data. It has no `Debug`, which would print the token.
pub(crate) enum Guard {
    /// A request must contain one of these tokens. Browsers never add the header by themselves, so
    /// other sites cannot use it.
    Tokens(Vec<(Holder, String)>),
    /// Any client has this `access`, but a browser only from a page of the console. `hosts` are the
    /// names of this host besides `localhost`.
    SameSite { access: AccessLevel, hosts: Vec<String> },
}

impl Guard {
    pub(crate) fn check(&self, request: &Parts) -> Result<Holder, ApiError> {
        match self {
            Self::Tokens(tokens) => check_token(request, tokens),
            Self::SameSite { access, hosts } => check_site(request, hosts)
                .map(|()| Holder { name: "anonymous".into(), access: *access }),
        }
    }
}

fn check_token(request: &Parts, tokens: &[(Holder, String)]) -> Result<Holder, ApiError> {
    let header = request.headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok());
    let given = header.and_then(|header| header.split_once(' '));
    let given = given.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
    let Some((_, given)) = given else {
        let message = "the token is missing; send it in the header `Authorization: Bearer TOKEN`";
        return Err(ApiError::new(ErrorCode::Unauthorized, message));
    };
    // The time of a failed comparison reveals only whether the lengths are equal.
    match tokens.iter().find(|(_, token)| given.as_bytes().ct_eq(token.as_bytes()).into()) {
        Some((holder, _)) => Ok(holder.clone()),
        None => Err(ApiError::new(ErrorCode::Unauthorized, "the token is wrong")),
    }
}

fn check_site(request: &Parts, hosts: &[String]) -> Result<(), ApiError> {
    let forbidden = |message: &str| Err(ApiError::new(ErrorCode::Forbidden, message));
    let is_listed = |name: &str| hosts.iter().any(|host| host.eq_ignore_ascii_case(name));
    let host = match request.headers.get(HOST) {
        Some(host) => Authority::try_from(host.as_bytes()).ok(),
        None => request.uri.authority().cloned(),
    };
    // Another site can point its own name at this address (DNS rebinding), but not these names.
    let is_own = |name: &str| {
        let is_address = name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
        is_address || name.eq_ignore_ascii_case("localhost") || is_listed(name)
    };
    let Some(host) = host.filter(|host| is_own(host.host())) else {
        return forbidden("unknown host; use an IP address, or see `Console::allow_host`");
    };
    // A proxy can replace the host, but leaves the origin.
    let is_same_origin = request.headers.get(ORIGIN).is_none_or(|origin| {
        let origin = origin.to_str().ok().and_then(|origin| origin.split_once("://"));
        let origin = origin.and_then(|(_, authority)| authority.parse::<Authority>().ok());
        origin.is_some_and(|origin| origin == host || is_listed(origin.host()))
    });
    // Browsers send no origin when another site embeds a route as an image or a script.
    let site = request.headers.get("sec-fetch-site");
    if !is_same_origin || site.is_some_and(|site| site != "same-origin" && site != "none") {
        return forbidden("the request comes from another site; open the page of the console");
    }
    Ok(())
}
