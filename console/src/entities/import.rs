//! Creates entities from JSON lines, as fast as the cluster takes them.

use std::collections::BTreeSet;
use std::time::Duration;

use axum::Extension;
use axum::body::{BodyDataStream, Bytes};
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::IntoResponse;
use futures_util::StreamExt;
use ordu::WallTime;
use ordu::admin::{EntityAdmin, EntityAdminError, MethodCall};
use ordu::internal::admin::{EntityImport, EntryKey, PublicMethod, StoredTimer};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::access::Granted;
use crate::convert::text::parse_key;
use crate::entities::VALUE_BYTES_MAX;
use crate::entities::export::FORMAT;
use crate::entities::gateway::SharedGateway;
use crate::hex::from_hex;
use crate::http::{
    HttpResult, JSON_LINES, bad_request, check_content_type, json, parameters, parse,
};
use crate::model::{ApiError, Entry, ErrorCode, ExportedEntity, Imported, Line, Timer};

/// How many entities wait for their last commit at once.
const CREATIONS_AT_ONCE: usize = 128;

/// Long enough for a turn to wait out a failover.
const TURN_TIMEOUT: Duration = Duration::from_secs(30);

const SILENCE_MAX: Duration = Duration::from_secs(60);

/// How many entities the result names, and the length of each text. If the client has selected the
/// entities, the result names every one that has failed.
const LISTED_MAX: usize = 100;
const TEXT_CHARS_MAX: usize = 2_000;

pub(super) async fn import(
    State(gateway): SharedGateway,
    Extension(holder): Granted,
    request: Request,
) -> HttpResult {
    let [kind, first_line] = parameters(request.uri(), ["kind", "first_line"])?;
    let change = gateway.change(&holder, kind)?;
    change.check_in_use()?;
    check_content_type(&request, JSON_LINES)?;
    let first_line = first_line.map_or(Ok(1), |number| number.parse::<u32>());
    let first_line = first_line.map_err(|_| bad_request("first_line must be a number"))?;
    let lines = LineReader {
        body: request.into_body().into_data_stream(),
        chunk: Bytes::new(),
        number: first_line.saturating_sub(1).into(),
    };
    let run = |admin| run(admin, lines, gateway.allows_private_timers());
    let (_, imported) = change.run("import", None, run).await?;
    let status =
        if imported.is_complete() { StatusCode::OK } else { StatusCode::UNPROCESSABLE_ENTITY };
    Ok((status, json(&imported)).into_response())
}

async fn run(
    admin: EntityAdmin,
    lines: LineReader,
    allows_private_timers: bool,
) -> Result<(String, Imported), ApiError> {
    let mut import = Import {
        timer_methods: (!allows_private_timers).then_some(admin.methods()?),
        awaited: None,
        admin: admin.timeout(TURN_TIMEOUT),
        current: Current::None,
        finishing: JoinSet::new(),
        tally: Imported::default(),
    };
    let mut result = import.read(lines).await;
    while !import.finishing.is_empty() {
        result = result.and(import.count_next().await);
    }
    let mut tally = import.tally;
    let done = format!("imported {} entities", tally.created);
    result.map_err(|ApiError { code, message }| {
        let advice = "remove the cause, and retry the import";
        ApiError::new(code, format!("{message}; before that, this request {done}; {advice}"))
    })?;
    tally.missing.extend(import.awaited.into_iter().flatten());
    Ok((format!("{done} of"), tally))
}

struct Import {
    admin: EntityAdmin,
    /// The methods that a timer may run; `None` stands for all.
    timer_methods: Option<Vec<PublicMethod>>,
    /// The selected keys that have not appeared yet; `None` if the import takes all entities.
    awaited: Option<BTreeSet<String>>,
    current: Current,
    /// Each task returns the key of its entity, and whether it has created that.
    finishing: JoinSet<(String, Result<bool, ApiError>)>,
    tally: Imported,
}

/// The entity to which the next entries belong.
enum Current {
    None,
    Open(String, Box<EntityImport>),
    /// It has failed, or is not selected.
    Skipped,
}

impl Import {
    async fn read(&mut self, mut lines: LineReader) -> Result<(), ApiError> {
        // Counts the entities between the first and the last line of an export.
        let mut exported = None;
        let mut next = self.read_selection(&mut lines).await?;
        while let Some(line) = next {
            if !matches!(line, Line::Entry(_)) {
                self.finish_current().await?;
            }
            match line {
                Line::Export { format, .. } if format != FORMAT => {
                    let reason =
                        format!("the export has the unknown format {format}; upgrade Ordu");
                    return Err(lines.error(reason));
                }
                Line::Export { kind, .. } if kind != self.admin.kind() => {
                    return Err(lines.error(format!("this is an export of the kind {kind:?}")));
                }
                Line::Export { .. } if exported.is_none() => exported = Some(0),
                Line::Entity(entity) => {
                    exported = exported.map(|count| count + 1);
                    if self.selects(&entity.key) {
                        self.open(shortened(&entity.key), self.begin(entity))?;
                    } else {
                        self.current = Current::Skipped;
                    }
                }
                Line::Entry(entry) => {
                    match std::mem::replace(&mut self.current, Current::Skipped) {
                        Current::None => return Err(lines.error("an entry must follow its entity")),
                        Current::Open(key, import) => self.open(key, add(*import, entry).await)?,
                        Current::Skipped => (),
                    }
                }
                Line::Failure { key, reason } => {
                    if self.selects(&key) {
                        self.count_failure(&key, &format!("the export lacks it: {reason}"));
                    }
                }
                Line::End { entities, .. } => {
                    if exported.take().is_some_and(|count| count < entities) {
                        let advice = "to import a part, remove the lines `export` and `end`";
                        return Err(lines.error(format!("entities are missing; {advice}")));
                    }
                }
                Line::Export { .. }
                | Line::Item { .. }
                | Line::Progress { .. }
                | Line::Error(_) => {
                    return Err(lines.error("the export was interrupted here"));
                }
                Line::Select(_) => return Err(lines.error("only the first line can select keys")),
            }
            next = lines.next().await?;
        }
        if exported.is_some() {
            return Err(lines.error("the export is cut off; it lacks its line `end`"));
        }
        self.finish_current().await
    }

    /// Takes the selection if the body begins with one, and returns the first line of the export.
    async fn read_selection(&mut self, lines: &mut LineReader) -> Result<Option<Line>, ApiError> {
        match lines.next().await? {
            Some(Line::Select(keys)) => {
                self.awaited = Some(keys.into_iter().collect());
                // The client has put this line in front of its file.
                lines.number -= 1;
                lines.next().await
            }
            first => Ok(first),
        }
    }

    fn selects(&mut self, key: &str) -> bool {
        self.awaited.as_mut().is_none_or(|awaited| awaited.remove(key))
    }

    fn begin(&self, entity: ExportedEntity) -> Result<EntityImport, ApiError> {
        self.check_timers(&entity)?;
        begin_creation(&self.admin, entity)
    }

    fn check_timers(&self, entity: &ExportedEntity) -> Result<(), ApiError> {
        let Some(public) = &self.timer_methods else { return Ok(()) };
        let is_private = |timer: &&Timer| public.iter().all(|method| method.name() != timer.method);
        let Some(Timer { name, .. }) = entity.timers.iter().find(is_private) else { return Ok(()) };
        let advice = "see `Console::allow_private_timers`";
        Err(bad_request(format!("its timer {name:?} runs no public method; {advice}")))
    }

    fn open(
        &mut self,
        key: String,
        import: Result<EntityImport, ApiError>,
    ) -> Result<(), ApiError> {
        self.current = match import {
            Ok(import) => Current::Open(key, Box::new(import)),
            Err(error) => self.count(key, Err(error)).map(|()| Current::Skipped)?,
        };
        Ok(())
    }

    async fn finish_current(&mut self) -> Result<(), ApiError> {
        if let Current::Open(key, import) = std::mem::replace(&mut self.current, Current::None) {
            self.finishing.spawn(async move {
                let refusal = refusal_of(&import);
                (key, import.finish().await.map_err(refusal))
            });
        }
        if self.finishing.len() < CREATIONS_AT_ONCE { Ok(()) } else { self.count_next().await }
    }

    async fn count_next(&mut self) -> Result<(), ApiError> {
        let ended = self.finishing.join_next().await.expect("an entity is finishing");
        let (key, result) = ended.map_err(|error| ApiError::new(ErrorCode::Unavailable, error))?;
        self.count(key, result)
    }

    /// Fails if the cluster is at fault, so that the next entities would fail too.
    fn count(&mut self, key: String, result: Result<bool, ApiError>) -> Result<(), ApiError> {
        match result {
            Ok(true) => self.tally.created += 1,
            Ok(false) => {
                self.tally.existing += 1;
                if self.tally.existing_keys.len() < LISTED_MAX {
                    self.tally.existing_keys.push(key);
                }
            }
            Err(ApiError {
                code: code @ (ErrorCode::Unavailable | ErrorCode::TimedOut),
                message,
            }) => {
                return Err(ApiError::new(code, format!("at the key {key}: {message}")));
            }
            Err(error) => self.count_failure(&key, &error.message),
        }
        Ok(())
    }

    fn count_failure(&mut self, key: &str, reason: &str) {
        self.tally.failed += 1;
        if self.awaited.is_some() || self.tally.failures.len() < LISTED_MAX {
            self.tally.failures.push((shortened(key), shortened(reason)));
        }
    }
}

fn shortened(text: &str) -> String {
    text.chars().take(TEXT_CHARS_MAX).collect()
}

fn begin_creation(admin: &EntityAdmin, entity: ExportedEntity) -> Result<EntityImport, ApiError> {
    if !entity.calls.is_empty() {
        return Err(bad_request(
            "an import cannot continue its jobs, messages and asks; export it once they have \
             ended, or remove its field `calls`",
        ));
    }
    let timer = |timer: Timer| {
        let call = MethodCall { method: timer.method, arguments: timer.arguments.to_stored() };
        let mut stored = StoredTimer::new(timer.name, call, WallTime::from_millis(timer.due_ms));
        stored.period = timer.period_ms.map(Duration::from_millis);
        stored.schedule = timer.schedule;
        stored.ignores_error = timer.ignores_error;
        stored
    };
    let timers = entity.timers.into_iter().map(timer).collect();
    Ok(admin.import(parse_key(&entity.key)?, entity.version, entity.state.to_stored(), timers)?)
}

async fn add(import: EntityImport, entry: Entry) -> Result<EntityImport, ApiError> {
    let key = match entry.raw_key.as_deref().map(from_hex) {
        None => EntryKey::Value(entry.key.to_stored()),
        Some(Some(bytes)) => EntryKey::Raw(bytes.into()),
        Some(None) => return Err(bad_request("a raw key has pairs of hexadecimal digits")),
    };
    let refusal = refusal_of(&import);
    import.add(&entry.path, key, entry.value.to_stored()).await.map_err(refusal)
}

/// Returns the function that words an error of the next step of `import`.
fn refusal_of(import: &EntityImport) -> impl FnOnce(EntityAdminError) -> ApiError + use<> {
    let has_begun = import.has_begun();
    move |error| {
        let mut error = ApiError::from(error);
        if has_begun {
            error.message += "; it refuses its calls until it is imported or deleted";
        }
        error
    }
}

struct LineReader {
    body: BodyDataStream,
    /// What has arrived after the last line.
    chunk: Bytes,
    /// The number of the last line.
    number: u64,
}

impl LineReader {
    async fn next(&mut self) -> Result<Option<Line>, ApiError> {
        loop {
            self.number += 1;
            let text = self.read().await?;
            if text.is_empty() {
                return Ok(None);
            }
            if !text.trim_ascii().is_empty() {
                let line = parse(text.trim_ascii_end()).map(Some);
                return line.map_err(|error| self.error(error.replace(" line 1", "")));
            }
        }
    }

    /// Returns a line with its end, or nothing after the last one.
    async fn read(&mut self) -> Result<Vec<u8>, ApiError> {
        let mut line = Vec::new();
        loop {
            let end = self.chunk.iter().position(|byte| *byte == b'\n');
            line.extend_from_slice(&self.chunk.split_to(end.map_or(self.chunk.len(), |at| at + 1)));
            if VALUE_BYTES_MAX < line.len() {
                return Err(self.error(format!("it exceeds {VALUE_BYTES_MAX} bytes")));
            }
            if end.is_some() {
                return Ok(line);
            }
            match timeout(SILENCE_MAX, self.body.next()).await {
                Ok(Some(Ok(chunk))) => self.chunk = chunk,
                Ok(None) => return Ok(line),
                Ok(Some(Err(_))) | Err(_) => return Err(self.error("the request is cut off")),
            }
        }
    }

    fn error(&self, reason: impl std::fmt::Display) -> ApiError {
        bad_request(format!("line {}: {reason}", self.number))
    }
}
