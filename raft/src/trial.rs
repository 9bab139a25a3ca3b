//! Temporary switches for paired measurements.

/// Returns whether `QL_OLD` selects the old code of the change with this name.
#[macro_export]
macro_rules! trial {
    ($name:literal) => {{
        static OLD: std::sync::LazyLock<bool> = std::sync::LazyLock::new(|| {
            let names = std::env::var("QL_OLD").unwrap_or_default();
            names.split(',').any(|name| name == $name || name == "all")
        });
        *OLD
    }};
}
