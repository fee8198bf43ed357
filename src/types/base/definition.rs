//! A row of the table of calls, and the macro that declares rows.

use super::data::{Data, Outcome};
use super::declaration::Declaration;
use super::words::Words;

/// Declares the commands of a type as `COMMANDS`. After its function, a row may name further
/// fields of its [`Definition`], as in `=> Change(setbit), size: size_after_setbit;`.
macro_rules! commands {
    ($(group $group:literal $(
        #[doc = $summary:literal]
        $name:literal $arity:literal $memory:ident [$($category:ident)*]
        [$($access:ident $(.$method:ident $arguments:tt)+),*]
        => $code:ident($function:expr) $(, $field:ident: $value:expr)*;
    )+)+) => {
        pub static COMMANDS: &[$crate::types::Definition] = &[$($($crate::types::Definition {
            $($field: $value,)*
            group: $group,
            ..$crate::types::Definition::new(
                $crate::types::base::declaration::Declaration {
                    name: $name,
                    arity: $arity,
                    categories: &[$($crate::types::base::declaration::Category::$category),*],
                    keys: &[$($crate::types::base::declaration::Access::$access$(.$method$arguments)+),*],
                    summary: $summary.trim_ascii_start(),
                },
                $crate::types::Memory::$memory,
                $crate::types::Code::$code($function),
            )
        },)+)+];
    };
}
pub(crate) use commands;

/// Says that a call may visit all rows of its keys.
pub const ALL_ROWS: fn(&Words) -> usize = |_| usize::MAX;

/// The function of a command.
#[derive(Debug, Clone, Copy)]
pub enum Code {
    /// It only reads, so any node serves it like GET.
    Query(fn(&Words, &Data) -> Outcome),
    /// It goes through the log.
    Change(fn(&Words, &mut Data) -> Outcome),
    /// The leader runs it in `lua`, and only its effects enter the log.
    Script(()),
}

/// The memory that a command needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(clippy::upper_case_acronyms, reason = "the rows read like those of `protocol::resp`")]
pub enum Memory {
    /// It needs next to none, and also works when memory is full.
    PLAIN,
    /// It adds about as much as its words have.
    GROWS,
    /// It stores a result that may be as large as the keys that it reads.
    STORES,
}

/// The facts by which the router makes a command wait.
#[derive(Debug, Clone, Copy)]
pub struct Blocking {
    /// The timeout of a call, where 0 means for ever; `None` if it doesn't block.
    pub timeout_ms: fn(&Words) -> Option<u64>,
    /// For the words and the keys of a call: a query on each key that it waits for. The reply is
    /// the number of such calls that would no longer reply nil.
    pub queries: fn(&Words, &[&[u8]]) -> Vec<Words>,
}

/// All that is known about a command.
#[derive(Debug, Clone, Copy)]
pub struct Definition {
    pub declaration: Declaration,
    /// The command's group in the documentation of Redis.
    pub group: &'static str,
    pub memory: Memory,
    pub code: Code,
    pub blocking: Option<Blocking>,
    /// The keys of the hidden database on which it works. It then has no other keys.
    pub hidden: &'static [&'static str],
    /// The most that a key can hold afterwards, in bytes, if the words name that size.
    pub size: fn(&Words) -> u64,
    /// Whether a write adds a little while it helps to empty a full cache. It may then use the
    /// reserve above the memory limit.
    pub uses_reserve: bool,
    /// The most rows that a call visits besides its words, or [`ALL_ROWS`]. Rows that it removes
    /// don't count, because each of them was added by a write that has paid for it.
    pub visits: fn(&Words) -> usize,
    /// Whether a call uses [`Data::other`].
    pub reads_other_keys: fn(&Words) -> bool,
    /// Whether a write uses [`Data::random`], whose seed then depends on the data of its keys.
    pub draws: bool,
    /// Whether a call names a deadline by the wall clock.
    pub has_absolute_deadline: fn(&Words) -> bool,
}

impl Definition {
    pub const fn new(declaration: Declaration, memory: Memory, code: Code) -> Self {
        let visits_all = matches!(memory, Memory::STORES) || matches!(code, Code::Query(_));
        Self {
            declaration,
            group: "",
            memory,
            code,
            blocking: None,
            hidden: &[],
            size: |_| 0,
            uses_reserve: false,
            visits: if visits_all { ALL_ROWS } else { |_| 0 },
            reads_other_keys: |_| false,
            draws: false,
            has_absolute_deadline: |_| false,
        }
    }

    /// Whether only nodes call it. It then needs no right.
    pub fn is_internal(&self) -> bool {
        self.declaration.name.starts_with('_')
    }
}

impl PartialEq for Definition {
    fn eq(&self, other: &Self) -> bool {
        self.declaration == other.declaration
    }
}

impl Eq for Definition {}
