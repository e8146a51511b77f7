//! Macros that declare a metric once: its help text, its name, and where its value is kept.
//!
//! The doc comment above a name is the help text of the metric. `by LABEL` names its label.
//!
//! A new metric needs one declaration in `node_metrics.rs`, and a gauge goes into `NodeGauges`. A
//! table that can fill slowly goes into `metrics/tables.rs` and `node/tables.rs`.

use ::metrics::Unit;

/// One value of a metric, as a scrape shows it.
#[derive(Clone, Debug, PartialEq)]
pub struct Sample<T> {
    pub name: &'static str,
    pub unit: Unit,
    pub help: &'static str,
    pub label: Option<(&'static str, String)>,
    pub value: T,
}

/// The values of a metric, each with the value of its label. That is empty without a label.
pub(super) type Rows<T> = Vec<(&'static str, T)>;

/// A metric with its present values.
pub(crate) struct Metric<T> {
    pub(super) name: &'static str,
    pub(super) help: &'static str,
    /// The name of the label, or empty.
    pub(super) label: &'static str,
    pub(super) rows: Rows<T>,
}

impl<T> Metric<T> {
    pub(crate) fn samples(self) -> impl Iterator<Item = Sample<T>> {
        let Self { name, help, label, rows } = self;
        let unit = match name.trim_end_matches("_total").rsplit('_').next() {
            Some("bytes") => Unit::Bytes,
            Some("seconds") => Unit::Seconds,
            _ => Unit::Count,
        };
        rows.into_iter().map(move |(text, value)| {
            let label = (!label.is_empty()).then(|| (label, text.replace(' ', "_")));
            Sample { name, unit, help, label, value }
        })
    }
}

/// Makes a [`Metric`] from a declaration and its rows.
macro_rules! metric {
    ($(#[doc = $help:literal])+ $name:literal $(by $label:ident)? => $rows:expr) => {
        $crate::metrics::declare::Metric {
            name: $name,
            help: concat!($($help),+).trim(),
            label: concat!("" $(, stringify!($label))?),
            rows: $rows,
        }
    };
}

/// Declares counters, and the function `read_counters` that lists them. The braces after a name
/// contain one of these:
///
/// | Content | Count with |
/// | --- | --- |
/// | `pub static SENT;` | `SENT.add(1)` |
/// | `pub static LOST = "lost";` for each value of the label | `LOST.add(1)` |
/// | `pub static LOADS: Loads { loaded, failed = "other_text" }` | `LOADS.failed.add(1)` |
/// | `enum Call { Emit = "emit" }` | `Call::Emit.counter().add(1)` |
/// | `from EXPRESSION`, which returns [`Rows`] | what the expression reads |
macro_rules! declare_counters {
    ($($(#[doc = $help:literal])+ $name:literal $(by $label:ident)? { $($body:tt)+ })+) => {
        $(declare_counters!(@items $($body)+);)+

        pub(super) fn read_counters() -> Vec<$crate::metrics::declare::Metric<u64>> {
            vec![$($crate::metrics::declare::metric!(
                $(#[doc = $help])+ $name $(by $label)? => declare_counters!(@rows $($body)+)
            )),+]
        }
    };

    (@items from $rows:expr) => {};
    (@rows from $rows:expr) => { $rows };

    (@items $(#[$doc:meta])* enum $name:ident { $($variant:ident = $text:literal),+ $(,)? }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum $name {
            $($variant),+
        }

        impl $name {
            pub(crate) const ALL: &[Self] = &[$(Self::$variant),+];

            pub(crate) fn as_str(self) -> &'static str {
                [$($text),+][self as usize]
            }

            pub(crate) fn counter(self) -> &'static Counter {
                static COUNTERS: [Counter; $name::ALL.len()] =
                    [const { Counter::new() }; $name::ALL.len()];
                &COUNTERS[self as usize]
            }
        }
    };
    (@rows $(#[$doc:meta])* enum $name:ident $variants:tt) => {
        $name::ALL.iter().map(|value| (value.as_str(), value.counter().total())).collect()
    };

    (@items $vis:vis static $name:ident: $type:ident {
        $($(#[$doc:meta])* $field:ident $(= $text:literal)?),+ $(,)?
    } $(and $more:expr)?) => {
        $vis static $name: $type = $type::zero();

        $vis struct $type {
            $($(#[$doc])* $vis $field: Counter),+
        }

        impl $type {
            const fn zero() -> Self {
                Self { $($field: Counter::new()),+ }
            }

            fn labelled(&self) -> [(&'static str, &Counter); [$(stringify!($field)),+].len()] {
                [$((declare_counters!(@text $field $($text)?), &self.$field)),+]
            }
        }
    };
    (@rows $vis:vis static $name:ident: $type:ident $fields:tt $(and $more:expr)?) => {
        $name.labelled().into_iter().map(|(text, counter)| (text, counter.total()))
            $(.chain($more))?
            .collect()
    };
    (@text $field:ident) => { stringify!($field) };
    (@text $field:ident $text:literal) => { $text };

    (@items $($(#[$doc:meta])* $vis:vis static $name:ident $(= $text:literal)?;)+) => {
        $($(#[$doc])* $vis static $name: Counter = Counter::new();)+
    };
    (@rows $($(#[$doc:meta])* $vis:vis static $name:ident $(= $text:literal)?;)+) => {
        vec![$((concat!("" $(, $text)?), $name.total())),+]
    };
}

/// Declares histograms, and a function that returns the name, the help text and the values of each.
macro_rules! declare_histograms {
    ($list_vis:vis fn $list:ident;
     $($(#[doc = $help:literal])+ $name:literal { $vis:vis static $delays:ident; })+) => {
        $($(#[doc = $help])+ $vis static $delays: Delays = Delays::new();)+

        $list_vis fn $list() -> [(&'static str, &'static str, &'static Delays); [$($name),+].len()] {
            [$(($name, concat!($($help),+).trim(), &$delays)),+]
        }
    };
}

/// Declares a struct with a field for each gauge, and its method `read`, which returns the name
/// and the metric of each field. The type of each field implements [`GaugeValue`].
macro_rules! declare_gauges {
    ($(#[$attribute:meta])* $vis:vis struct $type:ident {
        $($(#[doc = $help:literal])+ $name:literal $(by $label:ident)? { $field:ident: $kind:ty })+
    }) => {
        $(#[$attribute])*
        $vis struct $type {
            $($(#[doc = $help])+ $vis $field: $kind),+
        }

        impl $type {
            $vis fn read(&self) -> Vec<(&'static str, $crate::metrics::declare::Metric<f64>)> {
                vec![$((stringify!($field), $crate::metrics::declare::metric!(
                    $(#[doc = $help])+ $name $(by $label)?
                        => $crate::metrics::declare::GaugeValue::rows(&self.$field)
                ))),+]
            }
        }
    };
}

pub(super) use {declare_counters, declare_gauges, declare_histograms, metric};

/// A type that a field of [`declare_gauges`] can have.
pub(super) trait GaugeValue {
    fn rows(&self) -> Rows<f64>;
}

impl GaugeValue for u64 {
    fn rows(&self) -> Rows<f64> {
        vec![("", *self as f64)]
    }
}

/// An unknown value has no row.
impl GaugeValue for Option<u64> {
    fn rows(&self) -> Rows<f64> {
        self.iter().flat_map(GaugeValue::rows).collect()
    }
}

impl GaugeValue for f64 {
    fn rows(&self) -> Rows<f64> {
        vec![("", *self)]
    }
}

impl GaugeValue for bool {
    fn rows(&self) -> Rows<f64> {
        vec![("", f64::from(*self))]
    }
}

impl GaugeValue for Rows<f64> {
    fn rows(&self) -> Self {
        self.clone()
    }
}
