//! States once that a large shared type is `Send` and `Sync`, to shorten builds.
//!
//! The compiler derives both traits by walking every field, recursively, and repeats that walk for each future that
//! holds the type. For a group, whose fields reach all of openraft, this was about half of a rebuild of the client API.

/// Implements `Send` and `Sync` for a struct, and checks at compile time that each field has both.
///
/// The list must name every field. Otherwise the build fails.
#[macro_export]
macro_rules! thread_safe {
    ($type:ident { $($field:ident),+ $(,)? }) => {
        // SAFETY: every field is `Send`, as checked below. So this is what the compiler would derive.
        unsafe impl Send for $type {}
        // SAFETY: every field is `Sync`, as checked below.
        unsafe impl Sync for $type {}

        const _: fn(&$type) = |$type { $($field),+ }| {
            fn check<T: Send + Sync>(_: &T) {}
            $(check($field);)+
        };
    };
}
