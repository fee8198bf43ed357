//! The commands that need Lua. The text of a `RuntimeError` is their error reply.
//!
//! The hidden collections say which script sources exist. Compiled functions are only a cache by
//! digest, because the entry of a script's execution may never be committed.

use std::rc::Rc;

use bytes::Bytes;
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use mlua::{BString, Error, RegistryKey, Result, Table};

use super::host::{Host, Mode, Oom};
use super::natives::sha1;
use super::sandbox::{Sandbox, SourceKind};
use crate::request::syntax::{NOT_AN_INTEGER, OUT_OF_MEMORY};
use crate::request::{Call, Value};
use crate::types::base::limit_errors::{LIBRARIES_TOO_LARGE, SOURCE_TOO_LONG};
use crate::types::hidden::functions::{self, ALLOW_OOM, DESCRIBED, NO_WRITES, NOT_FOUND};
use crate::types::hidden::scripts::{Digest, NO_SCRIPT, key_count, parse_digest};
use crate::types::hidden::shebang;
use crate::types::{Args, Flags, Script};

/// The maximum length of a script source. It also keeps the lexer from overflowing
/// (CVE-2025-46819).
const MAX_SOURCE_BYTES: usize = 1 << 20;

/// The digests of recent sources are kept until the sources take this much memory.
const MAX_DIGESTED_BYTES: usize = 1 << 20;

/// The memory that a source takes there besides its bytes.
const DIGESTED_OVERHEAD_BYTES: usize = 128;

/// The digests of recent sources. Clients of EVAL send the same source again and again, and
/// comparing it takes a tenth of the time of hashing it.
#[derive(Default)]
struct Digests {
    by_source: HashMap<Box<[u8]>, Digest, FixedState>,
    memory_bytes: usize,
}

impl Digests {
    fn insert(&mut self, source: &[u8], digest: Digest) {
        let bytes = source.len() + DIGESTED_OVERHEAD_BYTES;
        if self.memory_bytes + bytes > MAX_DIGESTED_BYTES {
            *self = Self::default();
        }
        self.memory_bytes += bytes;
        self.by_source.insert(source.into(), digest);
    }
}

/// A script, or a function of a library.
struct Compiled {
    function: RegistryKey,
    /// `None` for a script without a shebang.
    flags: Option<u8>,
    /// The last reply of `_FINDSCRIPT` for this script.
    seen_sources: Option<Value>,
    /// A version of the stored sources that has this script.
    found_in: Option<u64>,
}

impl Compiled {
    fn new(function: RegistryKey, flags: Option<u8>) -> Self {
        Self { function, flags, seen_sources: None, found_in: None }
    }
}

/// Scripts by their digest, and functions by that of their library and their name in lower case.
type Cache = HashMap<Vec<u8>, Compiled, FixedState>;

/// Libraries that are compiled, but not yet stored.
#[derive(Default)]
struct Loaded {
    cache: Cache,
    /// The arguments for `_putlibraries`, and their total length.
    args: Vec<Vec<u8>>,
    size_bytes: usize,
}

/// A sandbox with the sources that it has compiled.
pub struct Interpreter {
    cache: Cache,
    digests: Digests,
    pub sandbox: Sandbox,
}

fn refuse<T>(message: impl std::fmt::Display) -> Result<T> {
    Err(Error::runtime(message))
}

fn count_keys(args: &Args, not_a_number: &str) -> Result<usize> {
    let named = args.integer(2).or_else(|_| refuse(not_a_number))?;
    key_count(named, args.len()).or_else(|error| refuse(error.0))
}

impl Interpreter {
    pub fn new(host: &Rc<dyn Host>) -> Result<Self> {
        let sandbox = Sandbox::new(host)?;
        Ok(Self { cache: Cache::default(), digests: Digests::default(), sandbox })
    }

    pub fn run(&mut self, call: &Call) -> Result<Value> {
        let args = call.args();
        match call.definition().script().expect("the call needs Lua") {
            Script::Eval => self.eval(call, Some(&args[1])),
            Script::EvalSha if args[1].len() != size_of::<Digest>() => refuse(NO_SCRIPT),
            Script::EvalSha => self.eval(call, None),
            Script::Fcall => self.fcall(call),
            Script::LoadSource => {
                let digest = self.digest(&args[2])?;
                self.compile_script(&digest, Some(&args[2]))?;
                self.own(&[b"_putscript", &digest, &args[2], b"load"])?;
                Ok(Value::Bytes(Bytes::copy_from_slice(&digest)))
            }
            Script::LoadLibrary => self.load(args),
            Script::RestoreLibraries => self.restore(args),
            Script::Keys => unreachable!("`calls.rs` lists keys without the interpreter"),
        }
    }

    /// Runs an internal call on the hidden collections.
    fn own(&self, args: &[&[u8]]) -> Result<Value> {
        match self.sandbox.resources().ask(|host| host.own(Args::of(args.iter().copied())))? {
            Value::Error(message) => refuse(message),
            reply => Ok(reply),
        }
    }

    fn stores_sources(&self) -> Result<bool> {
        self.sandbox.resources().ask(|host| Ok(host.stores_sources()))
    }

    fn check_memory(&self) -> Result<()> {
        if self.sandbox.resources().ask(|host| Ok(host.is_full()))? {
            return refuse(OUT_OF_MEMORY);
        }
        Ok(())
    }

    fn digest(&self, source: &[u8]) -> Result<Digest> {
        if source.len() > MAX_SOURCE_BYTES {
            return refuse(SOURCE_TOO_LONG);
        }
        sha1(self.sandbox.resources(), source).as_bytes().try_into().or_else(refuse)
    }

    fn recent_digest(&mut self, source: &[u8]) -> Result<Digest> {
        if let Some(&digest) = self.digests.by_source.get(source) {
            return Ok(digest);
        }
        let digest = self.digest(source)?;
        self.digests.insert(source, digest);
        Ok(digest)
    }

    fn eval(&mut self, call: &Call, source: Option<&[u8]>) -> Result<Value> {
        let keys = count_keys(call.args(), &NOT_AN_INTEGER.0)?;
        let digest = match source {
            Some(source) => self.recent_digest(source)?,
            None => parse_digest(&call.args()[1]).map_or_else(|| refuse(NO_SCRIPT), Ok)?,
        };
        self.compile_script(&digest, source)?;

        if !self.keep_stored(&digest)? {
            let Some(source) = source else { return refuse(NO_SCRIPT) };
            if self.stores_sources()? {
                self.own(&[b"_putscript", &digest, source, b"eval"])?;
            }
        }
        self.invoke(call, &digest, (SourceKind::Script, &digest), keys)
    }

    /// Returns whether the source of a compiled script is stored, and keeps it from being evicted.
    /// Its age needs a check only if other sources have been stored since the last one.
    fn keep_stored(&mut self, digest: &Digest) -> Result<bool> {
        // The lookup costs as much as a command of the script, and the sources seldom change.
        let version = self.sandbox.resources().ask(|host| Ok(host.sources_version()))?;
        if version.is_some() && self.cache[&digest[..]].found_in == version {
            return Ok(true);
        }

        let sources = self.own(&[b"_findscript", digest])?;
        if sources == Value::Null {
            return Ok(false);
        }

        let compiled = self.cache.get_mut(&digest[..]).expect("the script is compiled");
        compiled.found_in = version;
        let previous = compiled.seen_sources.replace(sources.clone());
        if previous != Some(sources) && self.stores_sources()? {
            self.own(&[b"_renewscript", digest])?;
        }
        Ok(true)
    }

    /// Brings a script into the cache. Without a source, it takes the stored one.
    fn compile_script(&mut self, digest: &[u8], source: Option<&[u8]>) -> Result<()> {
        if self.cache.contains_key(digest) {
            return Ok(());
        }

        let stored =
            if source.is_none() { self.own(&[b"_getscript", digest])? } else { Value::Null };
        let source = source.or(stored.text()).unwrap_or_default();
        let (flags, code) = shebang::of_script(source).or_else(refuse)?;

        let function = self.sandbox.compile(code, SourceKind::Script)?;
        let function = self.sandbox.state.lua.create_registry_value(function)?;
        self.cache.insert(digest.to_vec(), Compiled::new(function, flags));
        Ok(())
    }

    fn fcall(&mut self, call: &Call) -> Result<Value> {
        let name = call.args()[1].to_ascii_lowercase();
        let digest = self.own(&[b"_getlibrary", &name, b"digest"])?;
        let keys = count_keys(call.args(), "ERR Bad number of keys provided")?;
        let id = [digest.text().unwrap_or_default(), &name].concat();

        if !self.cache.contains_key(&id) {
            let source = self.own(&[b"_getlibrary", &name, b"text"])?;
            let mut loaded = Loaded::default();
            self.compile_library(source.text().unwrap_or_default(), &mut loaded)?;
            self.cache.extend(loaded.cache);
        }
        self.invoke(call, &id, (SourceKind::Library, &call.args()[1]), keys)
    }

    fn invoke(
        &self,
        call: &Call,
        id: &[u8],
        name: (SourceKind, &[u8]),
        keys: usize,
    ) -> Result<Value> {
        let Some(Compiled { function, flags, .. }) = self.cache.get(id) else {
            return refuse(NOT_FOUND);
        };

        let has = |flag| flags.is_some_and(|flags| flags & flag != 0);
        let only_reads = call.definition().has(Flags::READ_ONLY);
        if flags.is_some() && !has(NO_WRITES | ALLOW_OOM) {
            self.check_memory()?;
        }
        if flags.is_some() && !has(NO_WRITES) && only_reads {
            return refuse("ERR Can not execute a script with write flag using *_ro command.");
        }

        let oom = if has(ALLOW_OOM) { Oom::Allow } else { Oom::Refuse };
        let may_write = !only_reads && !has(NO_WRITES);
        self.sandbox.resources().mode.set(Mode { resp3: false, may_write, oom });
        self.sandbox.call(function, name, call.args(), keys)
    }

    /// Runs the source of a library, and returns its name. It adds the compiled functions to `loaded`,
    /// with the arguments that would store them. Nothing is stored yet.
    fn compile_library(&self, source: &[u8], loaded: &mut Loaded) -> Result<String> {
        let digest = self.digest(source)?;
        let (library, code) = shebang::of_library(source).or_else(refuse)?;
        let registered = self.sandbox.load_library(code)?;
        if registered.is_empty() {
            return refuse("ERR No functions registered");
        }

        // `_putlibraries` takes four arguments for the library, and four for each of its functions.
        let mut add = |args: [&[u8]; 4]| {
            loaded.args.extend(args.map(<[u8]>::to_vec));
            loaded.size_bytes += args.iter().map(|arg| arg.len()).sum::<usize>();
        };
        add([b"library", library.as_bytes(), &digest, source]);
        for fields in registered.sequence_values() {
            let fields: Table = fields?;
            let name: BString = fields.get("function_name")?;
            let description: Option<BString> = fields.get("description")?;
            let mut flags: u8 = fields.get("flags")?;
            if description.is_some() {
                flags |= DESCRIBED;
            }

            add([b"function", &name, &[flags], &description.unwrap_or_default()]);
            let compiled = Compiled::new(fields.get("callback")?, Some(flags));
            loaded.cache.insert([&digest[..], &name.to_ascii_lowercase()].concat(), compiled);
        }

        if loaded.size_bytes > functions::MAX_BYTES {
            return refuse(LIBRARIES_TOO_LARGE);
        }
        Ok(library)
    }

    fn store(&mut self, policy: &[u8], loaded: Loaded) -> Result<Value> {
        let mut args = vec![b"_putlibraries", policy];
        args.extend(loaded.args.iter().map(Vec::as_slice));
        let reply = self.own(&args)?;
        self.cache.extend(loaded.cache);
        Ok(reply)
    }

    fn load(&mut self, args: &Args) -> Result<Value> {
        self.check_memory()?;
        let last = args.len() - 1;
        if let Some(i) = (2..last).find(|&i| !args.is(i, "replace")) {
            return refuse(format!("ERR Unknown option given: {}", args.shown(i)));
        }

        let mut loaded = Loaded::default();
        let name = self.compile_library(&args[last], &mut loaded)?;
        self.store(if last > 2 { b"replace" } else { b"load" }, loaded)?;
        Ok(Value::Bytes(name.into()))
    }

    fn restore(&mut self, args: &Args) -> Result<Value> {
        self.check_memory()?;
        if args.len() > 4 {
            return refuse(args.bad_options());
        }
        let policies = ["flush", "append", "replace"];
        if args.len() == 4 && !policies.iter().any(|policy| args.is(3, policy)) {
            return refuse(
                "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
            );
        }

        let mut loaded = Loaded::default();
        for source in functions::from_payload(&args[2]).or_else(refuse)? {
            self.compile_library(&source.or_else(refuse)?, &mut loaded)?;
        }
        self.store(args.get(3).unwrap_or(b"append"), loaded)
    }
}
