//! Finds the primary among the hosts of a URL, and logs in.

use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::num::NonZeroU16;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use ordu::internal::hosts::lookup;
use ordu::store::StoreError;
use tokio::time::timeout;
use tokio_postgres::config::{ChannelBinding, SslMode, TargetSessionAttrs};
use tokio_postgres::error::SqlState;
use tokio_postgres::{Config, Error, NoTls};

use crate::connection::{Connection, explain, is_from_tls};
use crate::race::{combine, race};
use crate::tls::Tls;
use crate::url::{Parameters, invalid};

const DEFAULT_PORT: u16 = 5432;

pub(crate) type PasswordSource =
    Arc<dyn Fn() -> BoxFuture<'static, Result<String, StoreError>> + Send + Sync>;

#[derive(Clone)]
pub(crate) struct Connector {
    /// What all hosts have in common.
    config: Config,
    hosts: Vec<Host>,
    /// The index of the host of the latest connection.
    latest: Arc<AtomicUsize>,
    is_random: bool,
    /// The timeout for one address, including the login, which the timeout in `Config` doesn't
    /// cover.
    timeout: Duration,
    tls: Tls,
    password: Option<PasswordSource>,
    is_citus: bool,
}

#[derive(Clone)]
struct Host {
    /// A name, an address, or the directory of a socket.
    name: String,
    /// If set, this address is used instead of resolving the name.
    address: Option<IpAddr>,
    port: u16,
}

impl Connector {
    pub(crate) fn new(url: &str) -> Result<Self, StoreError> {
        let mut parameters = Parameters::parse(url, |variable| std::env::var(variable).ok())?;
        let mut config = Config::new();
        take_login(&mut parameters, &mut config)?;
        take_keepalives(&mut parameters, &mut config)?;
        let hosts = take_hosts(&mut parameters)?;
        let targets = [("any", false), ("read-write", true), ("primary", true)];
        let must_write = parameters.take_choice("target_session_attrs", &targets)?;
        if must_write == Some(true) || 1 < hosts.len() {
            config.target_session_attrs(TargetSessionAttrs::ReadWrite);
        }
        let orders = [("disable", false), ("random", true)];
        let connector = Self {
            config,
            hosts,
            latest: Arc::default(),
            is_random: parameters.take_choice("load_balance_hosts", &orders)?.unwrap_or(false),
            timeout: parameters.take_positive("connect_timeout")?.map_or(Duration::MAX, seconds),
            tls: Tls::new(&mut parameters)?,
            password: None,
            is_citus: parameters
                .take_choice("citus", &[("off", false), ("on", true)])?
                .unwrap_or(false),
        };
        parameters.finish()?;
        Ok(connector)
    }

    pub(crate) fn is_citus(&self) -> bool {
        self.is_citus
    }

    /// Returns a connector for another server, with the same login and the same TLS settings.
    pub(crate) fn for_host(&self, name: &str, port: u16) -> Self {
        let hosts = vec![Host { name: name.into(), address: None, port }];
        Self { hosts, latest: Arc::default(), ..self.clone() }
    }

    pub(crate) fn trust(&mut self, pem: &[u8]) -> Result<(), StoreError> {
        self.tls.trust(pem)
    }

    pub(crate) fn set_password(&mut self, source: PasswordSource) {
        self.password = Some(source);
    }

    pub(crate) async fn connect(&self) -> Result<Connection, StoreError> {
        let mut config = self.config.clone();
        if let Some(source) = &self.password {
            config.password(source().await?);
        }
        let count = self.hosts.len();
        let first = match self.is_random {
            true => RandomState::new().hash_one(count) as usize % count,
            false => self.latest.load(Ordering::Relaxed),
        };
        let attempt = |place| {
            let index: usize = (first + place) % count;
            let attempt = self.connect_to_host(&self.hosts[index], config.clone());
            async move {
                let connection = attempt.await.map_err(|error| match count {
                    1 => error,
                    _ => {
                        StoreError::with_kind(error.kind(), format!("host {}: {error}", index + 1))
                    }
                })?;
                self.latest.store(index, Ordering::Relaxed);
                Ok(connection)
            }
        };
        race(count, attempt).await
    }

    async fn connect_to_host(
        &self,
        host: &Host,
        mut config: Config,
    ) -> Result<Connection, StoreError> {
        config.host(&host.name).port(host.port);
        let addresses = match host.address {
            Some(address) => vec![address],
            None if host.name.starts_with('/') => {
                return self.log_in_with_timeout(config, &[SslMode::Disable]).await;
            }
            None => resolve(host).await?,
        };
        if 1 < addresses.len() {
            config.target_session_attrs(TargetSessionAttrs::ReadWrite);
        }
        let attempt = |index: usize| {
            let mut config = config.clone();
            config.hostaddr(addresses[index]).ssl_negotiation(self.tls.negotiation());
            self.log_in_with_timeout(config, self.tls.attempts())
        };
        race(addresses.len(), attempt).await
    }

    async fn log_in_with_timeout(
        &self,
        config: Config,
        modes: &[SslMode],
    ) -> Result<Connection, StoreError> {
        let advice = "no answer within `connect_timeout`; check the URL, and that PostgreSQL runs";
        let result = timeout(self.timeout, self.log_in(config, modes)).await;
        result.map_err(|_| StoreError::unavailable(advice))?
    }

    async fn log_in(
        &self,
        mut config: Config,
        modes: &[SslMode],
    ) -> Result<Connection, StoreError> {
        let mut errors = Vec::new();
        for mode in modes {
            config.ssl_mode(*mode);
            let result = if *mode == SslMode::Disable {
                config.connect(NoTls).await.map(Connection::new)
            } else {
                config.connect(self.tls.load()?).await.map(Connection::new)
            };
            let error = match result {
                Ok(connection) => return Ok(connection),
                Err(error) => error,
            };
            let is_final = !can_depend_on_tls(&error, *mode);
            errors.push(explain(error));
            if is_final {
                break;
            }
        }
        Err(combine(errors))
    }
}

/// Returns whether a failed login is worth retrying in the other TLS mode. A wrong password is
/// never sent again without encryption.
fn can_depend_on_tls(error: &Error, mode: SslMode) -> bool {
    if let Some(refusal) = error.as_db_error().filter(|_| mode != SslMode::Disable) {
        // This routine enforces pg_hba.conf. The SQLSTATE would also match a failed LDAP login.
        return refusal.routine() == Some("ClientAuthentication");
    }
    if let Some(code) = error.code() {
        // pg_hba.conf causes the first, and PgBouncer reports the second.
        let refusals =
            [SqlState::INVALID_AUTHORIZATION_SPECIFICATION, SqlState::PROTOCOL_VIOLATION];
        return refusals.contains(code);
    }
    is_from_tls(error)
}

async fn resolve(host: &Host) -> Result<Vec<IpAddr>, StoreError> {
    match lookup(&host.name, host.port).await {
        Ok(addresses) => Ok(addresses.iter().map(|address| address.ip()).collect()),
        Err(error) => Err(StoreError::unavailable(format!("{error}; check the host in the URL"))
            .with_source(error)),
    }
}

fn take_hosts(parameters: &mut Parameters) -> Result<Vec<Host>, StoreError> {
    let names = parameters.take_list::<String>("host")?;
    let addresses = parameters.take_list::<IpAddr>("hostaddr")?;
    let ports = parameters.take_list::<NonZeroU16>("port")?;
    let count = names.len().max(addresses.len()).max(1);
    if !names.is_empty() && !addresses.is_empty() && names.len() != addresses.len() {
        return Err(invalid("hostaddr", "give one for each host"));
    }
    if 1 < ports.len() && ports.len() != count {
        return Err(invalid("port", "give one for all hosts, or one for each"));
    }
    let host = |index: usize| {
        let address = addresses.get(index).copied().flatten();
        let name = names.get(index).cloned().flatten().or_else(|| Some(address?.to_string()));
        let port = ports.get(index).or(ports.first()).copied().flatten();
        Host {
            name: name.unwrap_or_else(|| default_host().into()),
            address,
            port: port.map_or(DEFAULT_PORT, NonZeroU16::get),
        }
    };
    Ok((0..count).map(host).collect())
}

/// Most builds of libpq for Linux have the first directory, and the others the second.
fn default_host() -> &'static str {
    let mut directories = ["/var/run/postgresql", "/tmp"].into_iter();
    directories.find(|path| cfg!(unix) && Path::new(path).exists()).unwrap_or("localhost")
}

fn take_login(parameters: &mut Parameters, config: &mut Config) -> Result<(), StoreError> {
    if let Some(user) = parameters.take("user") {
        config.user(user);
    }
    if let Some(password) = parameters.take("password") {
        config.password(password);
    }
    if let Some(database) = parameters.take("dbname") {
        config.dbname(database);
    }
    if let Some(options) = parameters.take("options") {
        config.options(options);
    }
    let fallback = parameters.take("fallback_application_name").unwrap_or_else(|| "ordu".into());
    config.application_name(parameters.take("application_name").unwrap_or(fallback));
    let bindings = [
        ("disable", ChannelBinding::Disable),
        ("prefer", ChannelBinding::Prefer),
        ("require", ChannelBinding::Require),
    ];
    if let Some(binding) = parameters.take_choice("channel_binding", &bindings)? {
        config.channel_binding(binding);
    }
    // A libpq without GSSAPI accepts the same values.
    parameters.take_choice("gssencmode", &[("disable", ()), ("prefer", ())])?;
    // The texts of this client are always UTF-8, and the server converts them.
    parameters.take("client_encoding");
    Ok(())
}

fn take_keepalives(parameters: &mut Parameters, config: &mut Config) -> Result<(), StoreError> {
    if let Some(is_on) = parameters.take_choice("keepalives", &[("0", false), ("1", true)])? {
        config.keepalives(is_on);
    }
    if let Some(idle) = parameters.take_positive("keepalives_idle")? {
        config.keepalives_idle(seconds(idle));
    }
    if let Some(interval) = parameters.take_positive("keepalives_interval")? {
        config.keepalives_interval(seconds(interval));
    }
    if let Some(count) = parameters.take_positive("keepalives_count")? {
        config.keepalives_retries(count);
    }
    if let Some(millis) = parameters.take_positive("tcp_user_timeout")? {
        config.tcp_user_timeout(Duration::from_millis(millis.into()));
    }
    Ok(())
}

fn seconds(number: u32) -> Duration {
    Duration::from_secs(number.into())
}
