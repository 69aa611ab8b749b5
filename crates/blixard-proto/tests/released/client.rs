//! A client that names every released item. If it stops compiling, so do users' programs.
//!
//! `_` stands for a type of the core, which is internal, or for an `impl Trait`.

#![allow(
    warnings,
    clippy::all,
    clippy::pedantic,
    clippy::restriction,
    reason = "no lint may require an edit"
)]

/// Builds a struct from exactly these fields.
macro_rules! literal {
    ($($name:ident)::+ { $($field:ident: $type:ty),* }) => {
        let _ = |$($field: $type),*| $($name)::+ { $($field),* };
    };
}

/// Reads the public fields of a struct that has no literal outside its crate.
macro_rules! readable {
    ($name:path { $($field:ident: $type:ty),* }) => {
        let _ = |value: $name| { $(let _: $type = value.$field;)* };
    };
}

/// Matches exactly these variants, and builds each from exactly these fields.
macro_rules! variants {
    ($name:path { $($variant:ident $({ $($field:tt: $type:ty),* })?),* }) => {{
        use $name as Enum;
        let _ = |value: Enum| match value {
            $(Enum::$variant { .. } => Enum::$variant { $($($field: None::<$type>.unwrap()),*)? },)*
        };
    }};
}

macro_rules! implements {
    ($type:ty: $($bound:path),*) => {{
        fn check<T: $($bound +)*>() {}
        check::<$type>();
    }};
}

mod proto;
mod spec;
mod types;
