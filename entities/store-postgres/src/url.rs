//! The parameters of a URL, as libpq reads them.
//!
//! The parser of `tokio-postgres` refuses most TLS parameters, and adds a `host` in the query to
//! the others instead of replacing them. The `url` crate supports only one host.
//!
//! `tests/postgres_server/urls.rs` compares the results with those of `psql`.

use std::collections::BTreeMap;
use std::str::FromStr;

use ordu::store::StoreError;
use percent_encoding::percent_decode_str;

/// The environment variables that supply what a URL leaves out. The last few are unsupported, and
/// are listed so that they can be rejected: ignoring them could skip a check or connect to the
/// wrong server.
const VARIABLES: &[(&str, &str)] = &[
    ("PGHOST", "host"),
    ("PGHOSTADDR", "hostaddr"),
    ("PGPORT", "port"),
    ("PGDATABASE", "dbname"),
    ("PGUSER", "user"),
    ("PGPASSWORD", "password"),
    ("PGOPTIONS", "options"),
    ("PGAPPNAME", "application_name"),
    ("PGCONNECT_TIMEOUT", "connect_timeout"),
    ("PGTARGETSESSIONATTRS", "target_session_attrs"),
    ("PGLOADBALANCEHOSTS", "load_balance_hosts"),
    ("PGCHANNELBINDING", "channel_binding"),
    ("PGGSSENCMODE", "gssencmode"),
    ("PGSSLMODE", "sslmode"),
    ("PGSSLNEGOTIATION", "sslnegotiation"),
    ("PGSSLROOTCERT", "sslrootcert"),
    ("PGSSLCERT", "sslcert"),
    ("PGSSLKEY", "sslkey"),
    ("PGSSLCERTMODE", "sslcertmode"),
    ("PGSSLSNI", "sslsni"),
    ("PGSSLMINPROTOCOLVERSION", "ssl_min_protocol_version"),
    ("PGSSLMAXPROTOCOLVERSION", "ssl_max_protocol_version"),
    ("PGREQUIREAUTH", "require_auth"),
    ("PGREQUIREPEER", "requirepeer"),
    ("PGREQUIRESSL", "requiressl"),
    ("PGSERVICE", "service"),
    ("PGSSLCRL", "sslcrl"),
    ("PGSSLCRLDIR", "sslcrldir"),
];

/// The URL parameters that have not been consumed yet. Errors never quote their values.
#[derive(Default)]
pub(crate) struct Parameters {
    values: BTreeMap<String, String>,
    /// The text before a stray `@`. Errors must not quote it, because it may be part of a password
    /// that was not percent-encoded.
    doubtful: String,
}

impl Parameters {
    /// `environment` returns the value of a variable.
    pub(crate) fn parse(
        url: &str,
        environment: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, StoreError> {
        let mut parameters = Self::default();
        for (variable, name) in VARIABLES {
            if let Some(value) = environment(variable).filter(|value| !value.is_empty()) {
                parameters.values.insert((*name).into(), value);
            }
        }
        // A URL from a file of secrets often ends with a line break.
        parameters.read_url(url.trim()).ok_or_else(malformed)?;
        Ok(parameters)
    }

    fn read_url(&mut self, url: &str) -> Option<()> {
        let mut rest = url.strip_prefix("postgres://").or(url.strip_prefix("postgresql://"))?;
        if let Some((login, after)) = rest.split_once('@').filter(|(login, _)| !login.contains('/'))
        {
            let (user, password) = split(login, ':');
            self.set_unless_empty("user", user)?;
            self.set_unless_empty("password", password)?;
            rest = after;
        }
        if let Some((before, _)) = rest.rsplit_once('@') {
            self.doubtful = decode(before)?;
        }
        let (location, query) = split(rest, '?');
        let (addresses, database) = split(location, '/');
        self.read_addresses(addresses)?;
        self.set_unless_empty("dbname", database)?;
        for pair in query.split_terminator('&') {
            // libpq also takes this form from JDBC.
            let pair = if pair == "ssl=true" { "sslmode=require" } else { pair };
            let (name, value) = pair.split_once('=').filter(|(_, value)| !value.contains('='))?;
            self.values.insert(decode(name)?, decode(value)?);
        }
        Some(())
    }

    fn read_addresses(&mut self, addresses: &str) -> Option<()> {
        if addresses.contains('@') {
            return None;
        }
        let mut hosts = Vec::new();
        let mut ports = Vec::new();
        for address in addresses.split(',') {
            let (host, port) = match address.strip_prefix('[') {
                Some(ipv6) => {
                    ipv6.split_once("]:").or_else(|| Some((ipv6.strip_suffix(']')?, "")))?
                }
                None => split(address, ':'),
            };
            hosts.push(host);
            ports.push(port);
        }
        self.set_unless_empty("host", &hosts.join(","))?;
        self.set_unless_empty("port", &ports.join(","))
    }

    fn set_unless_empty(&mut self, name: &str, encoded: &str) -> Option<()> {
        if !encoded.is_empty() {
            self.values.insert(name.into(), decode(encoded)?);
        }
        Some(())
    }

    /// An empty value counts as none.
    pub(crate) fn take(&mut self, name: &str) -> Option<String> {
        self.values.remove(name).filter(|value| !value.is_empty())
    }

    /// Returns the values between commas, with `None` for each empty one.
    pub(crate) fn take_list<T: FromStr>(
        &mut self,
        name: &str,
    ) -> Result<Vec<Option<T>>, StoreError> {
        let Some(list) = self.take(name) else { return Ok(Vec::new()) };
        let parse = |item: &str| (!item.is_empty()).then(|| item.parse()).transpose();
        let items = list.split(',').map(parse).collect::<Result<_, _>>();
        items.map_err(|_| invalid(name, "correct it, and percent-encode the password"))
    }

    /// Returns `None` for a number below 1, which stands for the default.
    pub(crate) fn take_positive(&mut self, name: &str) -> Result<Option<u32>, StoreError> {
        let Some(value) = self.values.remove(name) else { return Ok(None) };
        let number = value.trim().parse::<i32>().map_err(|_| invalid(name, "write an integer"))?;
        Ok((0 < number).then_some(number.unsigned_abs()))
    }

    pub(crate) fn take_choice<T: Copy>(
        &mut self,
        name: &str,
        choices: &[(&str, T)],
    ) -> Result<Option<T>, StoreError> {
        let Some(value) = self.values.remove(name) else { return Ok(None) };
        if let Some((_, choice)) = choices.iter().find(|(word, _)| *word == value) {
            return Ok(Some(*choice));
        }
        let words = Vec::from_iter(choices.iter().map(|(word, _)| *word));
        Err(invalid(name, &format!("choose from: {}", words.join(", "))))
    }

    /// Fails if a parameter is left.
    pub(crate) fn finish(self) -> Result<(), StoreError> {
        let Some(name) = self.values.keys().next() else { return Ok(()) };
        if self.doubtful.contains(name) {
            return Err(malformed());
        }
        Err(StoreError::new(format!("{} is not supported; remove it", describe(name))))
    }
}

pub(crate) fn invalid(name: &str, advice: &str) -> StoreError {
    StoreError::new(format!("{} has an unsupported value; {advice}", describe(name)))
}

fn describe(name: &str) -> String {
    match VARIABLES.iter().find(|(_, parameter)| *parameter == name) {
        Some((variable, _)) => format!("the parameter `{name}` of its URL (or {variable})"),
        None => format!("the parameter `{name}` of its URL"),
    }
}

fn malformed() -> StoreError {
    StoreError::new(
        "its URL is invalid; write postgres://user:password@host:port/database?name=value, and \
         percent-encode the password and the values",
    )
}

fn split(text: &str, separator: char) -> (&str, &str) {
    text.split_once(separator).unwrap_or((text, ""))
}

fn decode(encoded: &str) -> Option<String> {
    let decoded = percent_decode_str(encoded).decode_utf8().ok()?;
    // The decoder keeps a `%` that lacks its two digits.
    let is_complete = decoded.len() + 2 * encoded.matches('%').count() == encoded.len();
    (is_complete && !decoded.contains('\0')).then(|| decoded.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_overrides_the_rest_of_the_url_and_that_overrides_the_environment() {
        let environment = |variable: &str| {
            ["PGUSER", "PGPASSWORD", "PGDATABASE"].contains(&variable).then(|| "outer".into())
        };
        let url = "postgres://a+%40@[::1]:7,b,[::2]/first?dbname=second";
        let values = Parameters::parse(url, environment).unwrap().values;
        let pairs = Vec::from_iter(values.iter().map(|(name, value)| format!("{name}={value}")));
        assert_eq!(
            pairs.join(" "),
            "dbname=second host=::1,b,::2 password=outer port=7,, user=a+@"
        );
    }
}
