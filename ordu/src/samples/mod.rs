//! Samples of the encodings that releases have used.

#[cfg(feature = "entities")]
mod entities;

use std::fmt::{self, Write as _};
use std::path::PathBuf;
use std::{fs, io};

use ordu_core::internal::hash64_seeded;
use ordu_core::{Blob, NodeId, wire};

use crate::builder::sandbox::idle_node;
use crate::call::Call;
use crate::encoding::codec::Codec;
use crate::encoding::loss::{Difference, Loss, Verdict, first};
use crate::encoding::message::Message;
use crate::encoding::parts::digest;
use crate::encoding::{Data, encode};
use crate::node::Node;
use crate::node::decoder::on_node;
use crate::process::state::fields_of;
use crate::process::{Actor, Child};

const BLESS: &str = "ORDU_BLESS";

/// A compatibility test, which checks that the current types of `P` can read everything that
/// earlier releases have written, without dropping any of it. Unlike a running node, it also
/// reports a value that the types [spell differently](Self::allow_spelling), which can hide a loss.
///
/// A file in your repository has a line for each encoding that a sample has ever had. Give a sample
/// of each state, argument, call and reply that differs in its shape, such as one for each variant.
/// If a sample has a new encoding, [`check`](Self::check) fails. With the variable `ORDU_BLESS` it
/// adds the line instead. Blessing never changes or removes a line, so it cannot hide a breaking
/// change. Delete a line by hand once no node and no store can have that encoding.
///
/// For an entity, begin with [`of_entity`](Self::of_entity).
///
/// ```no_run
/// # #[derive(Default, serde::Serialize, serde::Deserialize)]
/// # struct Cart { items: Vec<String> }
/// # #[ordu::child(kind = "cart")]
/// # impl Cart { fn add(&mut self, item: String) -> usize { 1 } }
/// ordu::test::Samples::<Cart>::new("samples/cart.txt")
///     .state(Cart { items: vec!["tea".into()] })
///     .call(|cart| cart.add("tea".into()), &1)
///     .check()?;
/// # Ok::<(), ordu::test::SampleError>(())
/// ```
#[must_use = "nothing is checked before `check`"]
pub struct Samples<P> {
    path: PathBuf,
    node: Node,
    present: Vec<Result<SampleLine, String>>,
    flavor: Flavor<P>,
    /// The fields whose spelling may change.
    respelt: Vec<String>,
}

/// The entries of the maps and logs in a state, by the keys of their rows.
type Entries = Vec<(Blob, Blob)>;

/// A packed state with its entries.
type StateSample = (Blob, Entries);

/// What differs between processes and entities.
struct Flavor<P> {
    /// Whether calls and replies can wait in a store.
    stores_calls: bool,
    jobs: Vec<(&'static str, Codec)>,
    write_state: fn(&Node, &P) -> Result<StateSample, String>,
    read_state: fn(&Node, &StateSample) -> Result<Vec<Difference>, String>,
    /// Returns the samples that the test must still add.
    missing: fn(&Samples<P>, &[&SampleLine]) -> Vec<String>,
}

/// A line of the file.
struct SampleLine {
    /// `state`, `args`, `call`, `reply` or `job`. A call without bytes only records its name.
    sort: String,
    /// The name of the method or the job, or else the version of the kind.
    name: String,
    bytes: Vec<u8>,
}

/// Why [`Samples::check`] fails. `Debug` prints the same text as `Display`.
#[derive(Clone, Eq, PartialEq, thiserror::Error)]
#[error("{}: {reason}", path.display())]
pub struct SampleError {
    path: PathBuf,
    reason: String,
}

impl<P: Actor> Samples<P> {
    /// Checks a process against the file at `path`. In a test, a relative path begins in the folder
    /// of its package.
    pub fn new(path: impl Into<PathBuf>) -> Self
    where
        P: Child,
    {
        let flavor = Flavor {
            stores_calls: false,
            jobs: Vec::new(),
            write_state: |node, state| Ok((pack(node, state)?, Entries::new())),
            read_state: |node, (packed, _)| Ok(unpack::<P>(node, packed)?.1),
            missing: |_, _| Vec::new(),
        };
        Self::with_flavor(path.into(), flavor)
    }

    fn with_flavor(path: PathBuf, flavor: Flavor<P>) -> Self {
        let node = idle_node(&NodeId::new("test").expect("valid name"), None);
        Self { path, node, present: Vec::new(), flavor, respelt: Vec::new() }
    }

    /// Adds a state, as a move passes it on and as a store keeps it. That includes the entries of
    /// its maps and logs, which you can fill with `collect`.
    pub fn state(self, state: P) -> Self {
        let sample = (self.flavor.write_state)(&self.node, &state);
        self.add("state", &format!("v{}", P::VERSION), sample.map(|sample| wire::encode(&sample)))
    }

    /// Adds the arguments of a child, which the cluster keeps until the child ends.
    pub fn args(self, args: &P::Args) -> Self
    where
        P: Child,
    {
        self.add(
            "args",
            &format!("v{}", P::VERSION),
            encode(args).map_err(|error| error.to_string()),
        )
    }

    /// Adds a call to a process, and its reply. Old nodes send both.
    pub fn call<R: Data>(self, call: impl FnOnce(&P::Handle) -> Call<R>, reply: &R) -> Self
    where
        P: Child,
    {
        let handle = self.node.supervisor().get::<P>("sample");
        self.add_call(&call(&handle).into_message(), reply)
    }

    /// Accepts that the present types write the `field` in another way than a kept sample has it.
    ///
    /// A timestamp that changes from `+00:00` to `Z` is harmless, but an `f64` that is read as an
    /// `f32` loses digits. Only you can tell, so [`check`](Self::check) shows both spellings, and
    /// fails until you call this. `field` is the path in that message, such as `"lines.price"`, and
    /// covers all fields below it.
    pub fn allow_spelling(mut self, field: &str) -> Self {
        self.respelt.push(field.into());
        self
    }

    fn add_call(self, message: &Message, reply: &impl Data) -> Self {
        let reply = encode(reply).map_err(|error| error.to_string());
        self.add_arguments("call", message).add("reply", message.method(), reply)
    }

    fn add_arguments(self, sort: &str, message: &Message) -> Self {
        let message = match message.encode() {
            Ok(bytes) => Message::Encoded(bytes),
            Err(error) => return self.add(sort, "", Err(error.to_string())),
        };
        let header = message.header().filter(|((kind, _), _)| *kind == P::KIND);
        let Some(((_, method), offset)) = header else {
            return self.add(sort, "", Err(format!("a {sort} must use the given handle")));
        };
        self.add(sort, method, Ok(message.bytes()[offset..].to_vec()))
    }

    fn add(mut self, sort: &str, name: &str, bytes: Result<Vec<u8>, String>) -> Self {
        let sort = sort.into();
        let name = name.into();
        self.present.push(bytes.map(|bytes| SampleLine { sort, name, bytes }));
        self
    }

    /// Decodes each line of the file by the present types, and looks for new encodings.
    ///
    /// # Errors
    ///
    /// Fails if the present types refuse a line, drop a part of it or spell it differently,
    /// if a sample has no line yet, if an
    /// entity lacks a sample, or on an error of the file. The message says what to add.
    pub fn check(self) -> Result<(), SampleError> {
        let may_add = std::env::var_os(BLESS).is_some();
        self.compare(may_add).map_err(|reason| SampleError { path: self.path, reason })
    }

    fn compare(&self, may_add: bool) -> Result<(), String> {
        let mut text = match fs::read_to_string(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            text => text.map_err(|error| error.to_string())?,
        };
        let mut known = Vec::new();
        // Some editors begin a file with a byte order mark.
        let lines = text.trim_start_matches('\u{feff}').lines();
        for (number, line) in (1..).zip(lines).filter(|(_, line)| !line.trim().is_empty()) {
            let sample = SampleLine::parse(line).ok_or(format!("line {number} is damaged"))?;
            self.read(&sample).map_err(|error| format!("line {number}: {error}"))?;
            known.push(sample.identity());
        }
        let present = self.present.iter().map(|sample| sample.as_ref().map_err(Clone::clone));
        let present = present.collect::<Result<Vec<_>, _>>()?;
        let missing = (self.flavor.missing)(self, &present);
        if !missing.is_empty() {
            return Err(format!(
                "the store can hold more than the samples cover; add {}",
                missing.join(", ")
            ));
        }
        let length = text.len();
        for sample in present {
            self.read(sample)?;
            if known.contains(&sample.identity()) {
                continue;
            }
            let SampleLine { sort, name, bytes } = sample;
            if !may_add {
                let advice = format!("run the test with {BLESS}=1, and commit the file");
                return Err(format!("the {sort} `{name}` has a new encoding; {advice}"));
            }
            known.push(sample.identity());
            text += if text.is_empty() || text.ends_with('\n') { "" } else { "\n" };
            text += &format!("{sort} {name} {}", if bytes.is_empty() { "-" } else { "" });
            bytes.iter().for_each(|byte| _ = write!(text, "{byte:02x}"));
            text.push('\n');
        }
        let write = || {
            self.path.parent().map_or(Ok(()), fs::create_dir_all)?;
            fs::write(&self.path, &text)
        };
        if text.len() == length { Ok(()) } else { write().map_err(|error| error.to_string()) }
    }

    fn read(&self, sample: &SampleLine) -> Result<(), String> {
        let SampleLine { sort, name, bytes } = sample;
        let method = P::METHODS.iter().find(|method| method.name == name);
        let codec = match sort.as_str() {
            "state" => {
                let result =
                    sample.state().and_then(|state| (self.flavor.read_state)(&self.node, &state));
                return self.judge(sample, &result.map_err(|error| sample.unreadable(&error))?);
            }
            "args" => Some(Codec::of::<P::Args>()),
            "call" => method.map(|method| method.arguments),
            "reply" => method.map(|method| method.reply),
            "job" => self.flavor.jobs.iter().find(|(job, _)| job == name).map(|(_, codec)| *codec),
            _ => return Err(format!("`{sort}` is not a known type of sample")),
        };
        let Some(codec) = codec else {
            return Err(format!(
                "the method is gone, but a call may still name `{name}`; keep it, or give its \
                 successor `#[ordu(name = \"{name}\")]`"
            ));
        };
        if bytes.is_empty() {
            return Ok(());
        }
        let is_stored = self.flavor.stores_calls || sort == "args";
        let differences = on_node(&self.node, || codec.compare(bytes))
            .map_err(|error| sample.unreadable(&error.to_string()))?;
        if is_stored { self.judge(sample, &differences) } else { Ok(()) }
    }

    fn judge(&self, sample: &SampleLine, differences: &[Difference]) -> Result<(), String> {
        if let Some(loss) = first(differences, &[Verdict::Lost]) {
            return Err(sample.unreadable(&format!("this release {loss}")));
        }
        let is_allowed = |loss: &Loss| {
            let mut rests = self.respelt.iter().filter_map(|field| loss.field.strip_prefix(field));
            rests.any(|rest| rest.is_empty() || rest.starts_with('.'))
        };
        let respelt = differences.iter().filter(|found| found.verdict == Verdict::Respelt);
        let Some(loss) = respelt.map(Difference::loss).find(|loss| !is_allowed(loss)) else {
            return Ok(());
        };
        Err(format!(
            "in the {} `{}`, this release {loss}; if that loses nothing, add \
             `.allow_spelling({:?})`",
            sample.sort, sample.name, loss.field
        ))
    }
}

fn pack<P: Actor>(node: &Node, state: &P) -> Result<Blob, String> {
    let codec = P::STATE.ok_or("the kind is stateless")?;
    let encoded =
        on_node(node, || codec.encode_checked(state)).map_err(|error| error.to_string())?;
    Ok(codec.pack(node, state, encoded))
}

fn unpack<P: Actor>(node: &Node, packed: &[u8]) -> Result<(P, Vec<Difference>), String> {
    let codec = P::STATE.ok_or("the kind is stateless")?;
    let result = codec.unpack(node, packed);
    let result = result.and_then(|(state, _)| Ok((state, codec.compare(node, packed)?)));
    result.map_err(|error| error.to_string())
}

impl SampleLine {
    fn parse(line: &str) -> Option<Self> {
        let ((sort, name), digits) = line
            .trim()
            .rsplit_once(' ')
            .and_then(|halves| Some((halves.0.split_once(' ')?, halves.1)))?;
        let digits = if digits == "-" { "" } else { digits };
        let byte = |at| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok();
        let bytes = (0..digits.len()).step_by(2).map(byte).collect::<Option<_>>()?;
        Some(Self { sort: sort.into(), name: name.into(), bytes })
    }

    /// Ignores the order within collections, which varies in a hash map. The bytes must be valid.
    fn identity(&self) -> (String, String, u64) {
        let hash = match self.state() {
            Ok((packed, entries)) => {
                let entries = entries.iter().map(|(row, value)| hash64_seeded(row, digest(value)));
                entries.fold(digest(&fields_of(&packed).unwrap_or_default()), u64::wrapping_add)
            }
            Err(_) => digest(&self.bytes),
        };
        (self.sort.clone(), self.name.clone(), hash)
    }

    fn state(&self) -> Result<StateSample, String> {
        wire::decode(&self.bytes)
            .ok()
            .filter(|_| self.sort == "state")
            .ok_or("it is damaged".into())
    }

    fn unreadable(&self, error: &str) -> String {
        let advice = if error.contains("`move_from`") || error.contains("`oldest`") {
            ""
        } else if error.contains("missing field") {
            "; add `#[serde(default)]` to a new field, or `#[serde(rename)]` to a renamed one"
        } else if error.contains("drops the field") {
            "; if it is renamed, keep the old name with `#[serde(rename)]`; if it is obsolete, \
             declare a field as `removed`, or keep a parameter as `_name`"
        } else {
            "; keep old variants and their names, or convert the type with a new `version` and \
             `Upgrade`"
        };
        format!("the present types cannot read the {} `{}`: {error}{advice}", self.sort, self.name)
    }
}

impl<P> fmt::Debug for Samples<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Samples").field("path", &self.path).finish_non_exhaustive()
    }
}

impl fmt::Debug for SampleError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests;
