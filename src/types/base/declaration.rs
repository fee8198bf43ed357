//! The facts about a command that are known without running it: name, arity, keys and categories.
//!
//! Each command has one [`Declaration`], beside its code. The terms are those of Redis' COMMAND and
//! ACL, and `tests/compatibility/differential` compares all declarations with those of a
//! `redis-server`.

/// The description of a command, or of a subcommand such as CLIENT ID.
#[derive(Debug, Clone, Copy)]
pub struct Declaration {
    /// In lower case. The name of a subcommand begins with that of its command: `client|id`.
    pub name: &'static str,
    /// The number of arguments, including the command's name. A negative number is a minimum.
    pub arity: i32,
    /// The ACL categories, without those that follow from others; see [`Declaration::is_in`].
    pub categories: &'static [Category],
    /// The positions of the keys, in the order of the arguments.
    pub keys: &'static [KeySpec],
    /// One sentence for help texts.
    pub summary: &'static str,
}

/// Each name is declared only once.
impl PartialEq for Declaration {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Eq for Declaration {}

impl Declaration {
    /// Whether a call can have this many arguments.
    pub fn fits(&self, args: usize) -> bool {
        let arity = self.arity.unsigned_abs() as usize;
        if self.arity < 0 { args >= arity } else { args == arity }
    }

    /// Whether the command belongs to an ACL category.
    pub fn is_in(&self, category: Category) -> bool {
        match category {
            Category::Slow => !self.is_in(Category::Fast),
            Category::Dangerous if self.is_in(Category::Admin) => true,
            _ => self.categories.contains(&category),
        }
    }

    /// Returns the position of each key in a call of `count` arguments, and what the call does to
    /// it. The number of arguments has to [fit](Self::fits).
    pub fn keys_of<'a>(
        &self,
        count: usize,
        arg: impl Fn(usize) -> &'a [u8],
    ) -> impl Iterator<Item = (usize, Access)> {
        self.keys.iter().flat_map(move |spec| {
            let (positions, step) = match spec.extent {
                Extent::Fixed(keys) => (spec.first..count.min(spec.first + keys), 1),
                Extent::Rest { step } => (spec.first..count, step),
                Extent::AllButLast => (spec.first..count - 1, 1),
                Extent::Counted { step } => {
                    let args = leading_number(arg(spec.first)).saturating_mul(step);
                    let end = args.saturating_add(spec.first + 1);
                    // If the number exceeds the arguments that follow it, this spec yields no keys.
                    (spec.first + 1..if end <= count { end } else { 0 }, step)
                }
                // If an option such as STORE is repeated, only its last key counts.
                Extent::After(option) => {
                    let key = find_options(option, spec.first..count, &arg).last();
                    (key.map_or(0..0, |key| key..key + 1), 1)
                }
                Extent::Streams => {
                    let first = find_options("STREAMS", 1..count, &arg).next();
                    // The first half of the arguments after STREAMS are keys, and the rest ids.
                    (first.map_or(0..0, |first| first..first.midpoint(count)), 1)
                }
            };

            // Some commands need less access to a key unless they have one of certain options.
            let is_given = |option: &&str| {
                let mut optional = self.arity.unsigned_abs() as usize..count;
                optional.any(|i| arg(i).eq_ignore_ascii_case(option.as_bytes()))
            };
            let access = match spec.without_options {
                Some((options, access)) if !options.iter().any(is_given) => access,
                _ => spec.access,
            };
            positions.step_by(step).map(move |position| (position, access))
        })
    }

    /// Returns the position of the key and what the call does to it, if the command has one key
    /// whatever its arguments are. Most commands do.
    #[inline]
    pub(crate) fn only_key(&self, count: usize) -> Option<(usize, Access)> {
        let [spec] = self.keys else { return None };
        let is_fixed = matches!(spec.extent, Extent::Fixed(1)) && spec.without_options.is_none();
        (is_fixed && spec.first < count).then_some((spec.first, spec.access))
    }
}

/// Returns the position after each use of an option. The values of other options are skipped,
/// because they can be any text.
fn find_options<'a>(
    option: &str,
    mut positions: std::ops::Range<usize>,
    arg: impl Fn(usize) -> &'a [u8],
) -> impl Iterator<Item = usize> {
    const ARGUMENTS: [(&str, usize); 5] =
        [("BY", 1), ("GET", 1), ("GROUP", 2), ("STORE", 1), ("STOREDIST", 1)];
    std::iter::from_fn(move || {
        loop {
            let i = positions.next().filter(|i| i + 1 < positions.end)?;
            let is = |name: &str| arg(i).eq_ignore_ascii_case(name.as_bytes());
            if let Some(&(_, values)) = ARGUMENTS.iter().find(|(name, _)| is(name)) {
                positions.start += values;
            }
            if is(option) {
                return Some(i + 1);
            }
        }
    })
}

/// Parses the number at the start of an argument as C's `atoi` does. Without a number it returns 0.
fn leading_number(arg: &[u8]) -> usize {
    let text = arg.trim_ascii_start();
    let text = text.strip_prefix(b"+").unwrap_or(text);
    let digits = text.iter().take_while(|byte| byte.is_ascii_digit()).count();
    std::str::from_utf8(&text[..digits]).ok().and_then(|digits| digits.parse().ok()).unwrap_or(0)
}

/// An ACL category of Redis.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Category {
    /// Works on keys of any type, or on a whole database.
    Keyspace,
    /// Reads keys and changes none.
    Read,
    /// Can change keys.
    Write,
    /// Works on strings.
    String,
    /// Is meant for operators. This implies `Dangerous`. A rule for any one category permits a
    /// command, so such a command must not be in a category for data, not even in `Write`.
    Admin,
    /// Takes constant time for each key.
    Fast,
    /// Isn't `Fast`. Declarations leave this out.
    Slow,
    /// Can make its connection wait.
    Blocking,
    /// Can destroy data, stall a node or reveal its internals.
    Dangerous,
    /// Is about connections.
    Connection,
    /// Is MULTI or one of its relatives.
    Transaction,
    /// Is about scripts.
    Scripting,
    /// Works on sets.
    Set,
    /// Works on sorted sets.
    SortedSet,
    /// Works on lists.
    List,
    /// Works on hashes.
    Hash,
    /// Works on bitmaps.
    Bitmap,
    /// Works on HyperLogLogs.
    HyperLogLog,
    /// Works on geospatial indexes.
    Geo,
    /// Works on streams.
    Stream,
    /// Works on channels.
    PubSub,
}

impl Category {
    /// All categories with their names, in the order in which Redis lists them.
    pub const ALL: [(Self, &str); 21] = [
        (Self::Keyspace, "@keyspace"),
        (Self::Read, "@read"),
        (Self::Write, "@write"),
        (Self::Set, "@set"),
        (Self::SortedSet, "@sortedset"),
        (Self::List, "@list"),
        (Self::Hash, "@hash"),
        (Self::String, "@string"),
        (Self::Bitmap, "@bitmap"),
        (Self::HyperLogLog, "@hyperloglog"),
        (Self::Geo, "@geo"),
        (Self::Stream, "@stream"),
        (Self::PubSub, "@pubsub"),
        (Self::Admin, "@admin"),
        (Self::Fast, "@fast"),
        (Self::Slow, "@slow"),
        (Self::Blocking, "@blocking"),
        (Self::Dangerous, "@dangerous"),
        (Self::Connection, "@connection"),
        (Self::Transaction, "@transaction"),
        (Self::Scripting, "@scripting"),
    ];

    /// The name, without `@`.
    pub fn name(self) -> &'static str {
        let listed = Self::ALL.iter().find(|(category, _)| *category == self);
        let &(_, name) = listed.expect("every category is listed");
        &name[1..]
    }

    /// Finds a category by its name without `@`, ignoring case.
    pub fn find(name: &[u8]) -> Option<Self> {
        let is_named = |listed: &str| listed.as_bytes()[1..].eq_ignore_ascii_case(name);
        Self::ALL.iter().find(|(_, listed)| is_named(listed)).map(|&(category, _)| category)
    }
}

/// What a command does to a key, as the flags of a key specification in Redis.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Access(pub &'static [&'static str]);

impl Access {
    /// Tells facts about a key, such as its length, but not its value.
    pub const INSPECT: Self = Self(&["RO"]);
    /// Returns or copies the value or the expiry time.
    pub const READ: Self = Self(&["RO", "access"]);
    /// Changes a key, and reveals its value.
    pub const MODIFY: Self = Self(&["RW", "access", "update"]);
    /// Changes a key without revealing its value.
    pub const UPDATE: Self = Self(&["RW", "update"]);
    /// Adds to a value without revealing it.
    pub const EXTEND: Self = Self(&["RW", "insert"]);
    /// Overwrites a key, whatever it holds.
    pub const REPLACE: Self = Self(&["OW", "update"]);
    /// Writes a key only if it is absent.
    pub const CREATE: Self = Self(&["OW", "insert"]);
    /// Deletes a key, and returns or moves its value.
    pub const TAKE: Self = Self(&["RW", "access", "delete"]);
    /// Deletes a key, whatever it holds.
    pub const DELETE: Self = Self(&["RM", "delete"]);
    /// Deletes a key, depending on its value.
    pub const DELETE_IF: Self = Self(&["RW", "delete"]);
    /// Changes a value and deletes parts of it, without revealing it.
    pub(crate) const UPDATE_AND_DELETE: Self = Self(&["RW", "update", "delete"]);
    /// Names a shard channel, which has a slot like a key.
    pub(crate) const CHANNEL: Self = Self(&["not_key"]);

    /// Whether the command reveals the key's content.
    pub fn reads(self) -> bool {
        self.0.contains(&"access")
    }

    /// Whether the command can change the key.
    pub fn writes(self) -> bool {
        !self.0.contains(&"RO")
    }

    /// Argument `position` is a key.
    pub const fn at(self, position: usize) -> KeySpec {
        self.several(position, 1)
    }

    /// There are `count` keys, from argument `first` on.
    pub const fn several(self, first: usize, count: usize) -> KeySpec {
        KeySpec { first, extent: Extent::Fixed(count), access: self, without_options: None }
    }

    /// There is a key every `step` arguments, from argument `first` to the end.
    pub const fn rest(self, first: usize, step: usize) -> KeySpec {
        KeySpec { extent: Extent::Rest { step }, ..self.at(first) }
    }

    /// The arguments from `first` on are keys, except for the last.
    pub const fn all_but_last(self, first: usize) -> KeySpec {
        KeySpec { extent: Extent::AllButLast, ..self.at(first) }
    }

    /// Argument `counter` is the number of keys. They follow it, one every `step` arguments.
    pub const fn counted(self, counter: usize, step: usize) -> KeySpec {
        KeySpec { extent: Extent::Counted { step }, ..self.at(counter) }
    }

    /// A key follows this option, if one of the arguments from `first` on is the option.
    pub const fn after(self, option: &'static str, first: usize) -> KeySpec {
        KeySpec { extent: Extent::After(option), ..self.at(first) }
    }

    /// The keys follow STREAMS, which is argument `first` or a later one.
    pub const fn streams(self, first: usize) -> KeySpec {
        KeySpec { extent: Extent::Streams, ..self.at(first) }
    }
}

/// The positions of keys that a command treats alike. The methods of [`Access`] make one.
#[derive(Debug, Clone, Copy)]
pub struct KeySpec {
    /// The position of the first key, or of the argument with the number of keys. The name is
    /// argument 0.
    pub first: usize,
    /// The number of keys.
    pub extent: Extent,
    /// The most that a call does to these keys.
    pub access: Access,
    /// Options, and the lesser access of a call that has none of them.
    pub without_options: Option<(&'static [&'static str], Access)>,
}

impl KeySpec {
    /// Gives a lesser access to calls that have none of these options.
    pub const fn without(self, options: &'static [&'static str], access: Access) -> Self {
        Self { without_options: Some((options, access)), ..self }
    }

    /// The number of keys, or `None` if it depends on the call.
    pub fn count(&self) -> Option<usize> {
        if let Extent::Fixed(count) = self.extent { Some(count) } else { None }
    }
}

/// The number of keys in a [`KeySpec`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Extent {
    /// This many adjacent arguments are keys.
    Fixed(usize),
    /// The keys extend to the last argument.
    Rest {
        /// The distance between two keys, in arguments.
        step: usize,
    },
    /// The argument before the keys has their number.
    Counted {
        /// The distance between two keys, in arguments.
        step: usize,
    },
    /// One key follows the last use of this option, such as STORE.
    After(&'static str),
    /// The first half of the arguments after STREAMS are keys.
    Streams,
    /// The keys extend to the argument before the last, which is a timeout.
    AllButLast,
}
