//! Programs that were written against the Rust API of a release keep compiling.
//!
//! These files use each promised item as an outside program would. The compiler makes the checks:
//! the closures in `const _` never run. If a line stops compiling, restore the item in the library
//! and leave the line as it is. New items and new variants of enums are allowed.

/// Reads every field of each struct with its type, and builds the struct from these fields.
macro_rules! structs {
    ($($name:ident { $($field:tt: $type:ty),+ $(,)? })+) => {$(
        const _: fn($name) = |value| {
            let _ = $name { $($field: std::convert::identity::<$type>(value.$field)),+ };
        };
    )+};
}

/// Builds each listed variant from its payload. The enum may have further variants.
macro_rules! enums {
    ($($name:ident {
        $($variant:ident $(($($part:ty),+))? $({ $($field:ident: $type:ty),+ })?),+ $(,)?
    })+) => {$(
        const _: fn() = || {$(
            let _: $name = $name::$variant
                $(($(super::any::<$part>()),+))?
                $({ $($field: super::any::<$type>()),+ })?;
        )+};
    )+};
}

/// Requires that each type has the traits in the brackets, and also `Send` and `Sync`.
macro_rules! implements {
    ($([$($bounds:tt)+] { $($type:ty),+ $(,)? })+) => {$(
        const _: () = {
            const fn check<T: $($bounds)+ + Send + Sync>() {}
            $(check::<$type>();)+
        };
    )+};
}

/// Requires that the constants on the right have the type on the left.
macro_rules! constants {
    ($($type:ty = $($name:path),+;)+) => {$($(
        const _: $type = $name;
    )+)+};
}

/// Requires that each function has this signature. A method's first argument is its receiver.
macro_rules! functions {
    ($($($path:ident)::+ ($($argument:ty),*) $(-> $result:ty)?;)+) => {$(
        const _: fn($($argument),*) $(-> $result)? = $($path)::+;
    )+};
}

/// Requires that each name means the same type in the submodule and in `request`.
macro_rules! reexports {
    ($($module:ident { $($name:ident),+ })+) => {$($(
        const _: fn(request::$module::$name) -> $name = |value| value;
    )+)+};
}

mod added_in_0_3;
mod added_in_0_4;
mod added_in_0_5;
mod added_in_0_6;
mod binary;
mod client;
mod paths_of_0_7;
mod request;
mod server;
mod without_server;

/// Stands for a value of any type in code that is only compiled.
fn any<T>() -> T {
    unreachable!("a closure in an unnamed constant can't be called")
}

/// Requires that a future has this output and can move to another thread.
fn resolves_to<T>(_: impl Future<Output = T> + Send) {}
